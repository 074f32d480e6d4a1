//! The `domain rotate` and `domain deliver` commands, which send a domain's new secrets to its members.

use node_host::{human, text};
use node_session::{
    create::tokens,
    error::CliError,
    lookup::{choose, choose::PreviewJson},
    options::args::HomeArgs,
    session::{OperatorSession, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{record::Domain, wire::TokenStatus};
use schemars::JsonSchema;
use serde::Serialize;

/// Replace a domain's secrets after a member or an admin has left.
///
/// A former member or admin can still test whether a file that they guess is stored under the secrets that they knew.
/// Rotation prevents that for new data. Members receive the new secrets when they next connect, and existing snapshots
/// stay readable. Tokens with uses left are revoked.
///
/// Without --yes this only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<DomainRotateReport<'_>>>("\
Example:
  nuthatch domain rotate laptops --yes"))]
pub struct DomainRotateArgs {
    /// The domain's name or id prefix.
    name: String,
    /// Make the change instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct DomainRotationPlan<'a> {
    name: &'a str,
    generation: u32,
    members: usize,
    tokens_ended: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct DomainRotateReport<'a> {
    acted: bool,
    #[serde(flatten)]
    rotation: DomainRotationPlan<'a>,
    left_out: &'a [String],
}

/// The members and tokens that a rotation affects.
pub(crate) struct DomainRotation {
    members: usize,
    /// The members whose program may be too old to receive new secrets.
    older_members: usize,
    /// The tokens that carry the old secrets.
    pub(crate) usable_tokens: Vec<TokenStatus>,
}

impl DomainRotation {
    pub(crate) async fn plan(session: &OperatorSession, domain: &Domain) -> Result<Self, CliError> {
        let now = session.env().clock.now();
        let members = session.domain_members(domain).await?;
        let older_members = members.iter().filter(|member| member.custody.is_none()).count();
        let mut usable_tokens = session.operator.tokens().await?;
        usable_tokens.retain(|token| token.domain == domain.id && tokens::uses_left(token, now) > 0);
        Ok(Self { members: members.len(), older_members, usable_tokens })
    }

    /// The lines of a preview about the backups and the tokens that stop working.
    pub(crate) fn side_effects(&self) -> Vec<String> {
        let mut would = Vec::new();
        if self.older_members > 0 {
            would.push(format!(
                "stop the backups of {} whose version may be too old, until upgraded",
                count_members(self.older_members)
            ));
        }
        for token in &self.usable_tokens {
            would.push(format!("revoke the token {}, which has the old secrets", tokens::name_with_id(token)));
        }
        would
    }

    /// This precedes the rotation, so that every machine that enrolls until then receives the new secrets.
    pub(crate) async fn revoke_tokens(&self, session: &OperatorSession) -> Result<(), CliError> {
        for token in &self.usable_tokens {
            session.operator.revoke_token(token.token, "its domain has new secrets").await?;
        }
        Ok(())
    }
}

fn count_members(members: usize) -> String {
    human::counted(members as u64, "member")
}

pub(super) async fn rotate(args: DomainRotateArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| rotate_secrets(session, &args, output).await).await
}

async fn rotate_secrets(
    session: &OperatorSession,
    args: &DomainRotateArgs,
    output: CommandOutput,
) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let domain = session.find_domain(&args.name).await?;
    let name = text::escape_controls(&domain.name);
    let planned = DomainRotation::plan(session, &domain).await?;
    let members = planned.members;
    let mut would = vec![
        format!(
            "create new secrets for {name} and send them to its {}, but not to revoked clients",
            count_members(members)
        ),
        "keep all stored data readable; the next change to a file uploads that whole file once".into(),
    ];
    would.extend(planned.side_effects());
    let tokens_ended = planned.usable_tokens.iter().map(|token| token.token.to_string()).collect();
    let plan = DomainRotationPlan { name: &domain.name, generation: domain.generation, members, tokens_ended };
    if !choose::proceed_or_preview(output, args.yes, &would, &plan) {
        return Ok(());
    }
    session.domain_secrets(&domain).await?;
    planned.revoke_tokens(session).await?;
    let delivered = session.operator.rotate_domain(&domain.id).await.map_err(resumable_error)?;
    let rotation = DomainRotationPlan { generation: delivered.generation, members: delivered.member_count, ..plan };
    output.result(DomainRotateReport { acted: true, rotation, left_out: &delivered.revoked_members }, || {
        format!(
            "{name} has new secrets. {} will receive them on the next connection.",
            count_members(delivered.member_count)
        )
    });
    if !delivered.revoked_members.is_empty() {
        output.note(&format!(
            "These members were left out: {}.",
            text::escape_controls(&delivered.revoked_members.join(", "))
        ));
    }
    Ok(())
}

/// Send a domain's newest secrets to the members that lack them.
///
/// You need this only if a machine enrolled or got new keys while the domain was being rotated. Until it receives the
/// newest secrets, it backs up with older ones and prints a warning.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DomainDeliverReport<'_>>("\
Example:
  nuthatch domain deliver laptops"))]
pub struct DomainDeliverArgs {
    /// The domain's name or id prefix.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct DomainDeliverReport<'a> {
    name: &'a str,
    generation: u32,
    members: usize,
}

pub(super) async fn deliver(args: DomainDeliverArgs, output: CommandOutput) -> Result<(), CliError> {
    let delivered = OperatorSession::with(&args.home, async |session| {
        let _guard = session.home.lock()?;
        let domain = session.find_domain(&args.name).await?;
        session.domain_secrets(&domain).await?;
        session.operator.deliver_secrets(&domain.id).await.map_err(resumable_error)
    })
    .await?;
    let generation = delivered.generation;
    let members = delivered.member_count;
    output.result(DomainDeliverReport { name: &args.name, generation, members }, || match members {
        0 => format!("All members have the secrets of generation {generation}."),
        count => format!(
            "{} will receive the secrets of generation {generation} on the next connection.",
            human::counted(count as u64, "member")
        ),
    });
    Ok(())
}
