//! `policy history`, `policy diff` and `policy rollback`, which work with past revisions of the policies.

use control::policy::Policies;
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::selectors::SelectorNames,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{ids::PublicKey, time::UnixMillis};
use schemars::JsonSchema;
use serde::Serialize;

use super::amendment::{
    AmendArgs, AmendReport, PendingAmendment, PolicyDifference, compare_policies, differences_text,
};

/// List the policy revisions, with their time, author and message.
///
/// The last 256 revisions are kept. The history starts again after `nuthatch cluster rebuild`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyHistoryReport>("\
Example:
  nuthatch policy history"))]
pub struct PolicyHistoryArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyHistoryReport {
    changes: Vec<PolicyRevisionJson>,
}

/// One entry in the history of the policies.
#[derive(Serialize, JsonSchema)]
pub struct PolicyRevisionJson {
    /// The number that `policy diff` and `policy rollback` take.
    pub number: u64,
    /// The time of the change.
    pub at_ms: u64,
    /// The admin who signed it.
    pub by: String,
    /// The admin's description of it.
    pub message: String,
}

/// Lists the revisions, oldest first.
#[env::boxed]
pub async fn list_revisions(session: &OperatorSession) -> Result<Vec<PolicyRevisionJson>, CliError> {
    let amendments = session.operator.amendments().await?;
    let (_, keyset) = session.operator.keyset().await?;
    let author = |key: PublicKey| match keyset.admins.iter().find(|admin| admin.key == key) {
        Some(admin) => admin.name.clone(),
        None => format!("{} (no admin)", key.short()),
    };
    let changes = amendments.into_iter().map(|(amendment, index)| PolicyRevisionJson {
        number: index.number,
        at_ms: amendment.at.0,
        by: amendment.index.author_name(author(amendment.index.head.author)),
        message: index.message,
    });
    Ok(changes.collect())
}

pub(super) async fn history(args: PolicyHistoryArgs, output: CommandOutput) -> Result<(), CliError> {
    let report = PolicyHistoryReport { changes: OperatorSession::with(&args.home, list_revisions).await? };
    output.result(&report, || {
        if report.changes.is_empty() {
            return "No policy changes are recorded.".into();
        }
        let mut rows = vec![["REVISION", "TIME", "AUTHOR", "MESSAGE"].map(String::from).to_vec()];
        rows.extend(report.changes.iter().map(|PolicyRevisionJson { number, at_ms, by, message }| {
            vec![
                number.to_string(),
                human::time(UnixMillis(*at_ms)),
                text::escape_controls(by).into(),
                text::escape_controls(message).into(),
            ]
        }));
        human::columns(&rows, &[0])
    });
    Ok(())
}

/// Show the differences between two policy revisions.
///
/// Without arguments, this shows the most recent change.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PolicyDiffReport>("\
Examples:
  nuthatch policy diff
  nuthatch policy diff 3 7"))]
pub struct PolicyDiffArgs {
    /// The old revision, from `policy history`. Revision 0 has no policies. Default: the previous revision.
    from: Option<u64>,
    /// The new revision. Default: the current revision.
    to: Option<u64>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PolicyDiffReport {
    from: u64,
    to: u64,
    changes: Vec<PolicyDifference>,
}

pub(super) async fn diff(args: PolicyDiffArgs, output: CommandOutput) -> Result<(), CliError> {
    let report = OperatorSession::with(&args.home, async |session| {
        let (to, after) = match args.to {
            Some(to) => (to, fetch_revision(session, to).await?.0),
            None => session.operator.policies().await?,
        };
        let from = args.from.unwrap_or(to.saturating_sub(1));
        let changes =
            compare_policies(&SelectorNames::new(session), &fetch_revision(session, from).await?.0, &after).await;
        Ok(PolicyDiffReport { from, to, changes })
    })
    .await?;
    let PolicyDiffReport { from, to, changes } = &report;
    output.result(&report, || {
        if changes.is_empty() {
            format!("Revisions {from} and {to} are identical.")
        } else {
            format!("Changes from revision {from} to {to}:\n{}", differences_text(changes))
        }
    });
    Ok(())
}

/// Restore the policies of an earlier revision.
///
/// A rollback creates a new revision, so you can undo it with another rollback.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AmendReport>("\
Example:
  nuthatch policy rollback 3 --dry-run"))]
pub struct PolicyRollbackArgs {
    /// The revision to restore, from `policy history`. Revision 0 has no policies.
    #[arg(value_name = "REVISION")]
    number: u64,
    #[command(flatten)]
    amend: AmendArgs,
}

pub(super) async fn rollback(args: PolicyRollbackArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.amend.home, async |session| {
        let amendment = PendingAmendment::begin(session, &args.amend, output).await?;
        let (policies, author) = fetch_revision(session, args.number).await?;
        let (_, keyset) = session.operator.keyset().await?;
        // Without this check, an orchestrator could forge the policies that an admin is about to sign.
        let has_unknown_author = author.is_some_and(|author| keyset.admins.iter().all(|admin| admin.key != author));
        if has_unknown_author {
            let message = format!("policy revision {} was not signed by a current admin", args.number);
            return Err(CliError::invalid(message).hint(format!(
                "Review it with {}, and repeat its settings with {}.",
                command!("nuthatch policy diff"),
                command!("nuthatch policy set")
            )));
        }
        amendment.replace_all(policies, output).await.map(drop)
    })
    .await
}

/// Returns the policies of a revision, and the key that signed them. Revision 0 has no policies and no key.
#[env::boxed]
pub async fn fetch_revision(session: &OperatorSession, number: u64) -> Result<(Policies, Option<PublicKey>), CliError> {
    match session.operator.amendments().await?.iter().rfind(|(_, index)| index.number == number) {
        Some((amendment, index)) => Ok((session.operator.policies_of(index).await?, Some(amendment.index.head.author))),
        None if number == 0 => Ok((Policies::new(), None)),
        None => Err(CliError::not_found(format!("policy revision {number} is not in the history"))
            .hint(format!("{} lists the available revisions.", command!("nuthatch policy history")))),
    }
}
