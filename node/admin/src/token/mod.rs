//! The `token` command: listing and revoking enrollment and recovery tokens.

mod create;
pub mod recovery;

use node_host::human;
use node_session::{
    command,
    create::tokens::{name_with_id, uses_left},
    error::{CliError, CommandExit},
    lookup::{choose, choose::PreviewJson, domain::domains},
    options::{args::HomeArgs, value_parsers},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{record::Domain, time::UnixMillis, wire::TokenStatus};
use schemars::JsonSchema;
use serde::Serialize;

/// Create, list and revoke enrollment and recovery tokens.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum TokenCommand {
    Create(create::TokenCreateArgs),
    List(TokenListArgs),
    Revoke(TokenRevokeArgs),
}

/// Runs a `token` subcommand.
pub async fn run(command: TokenCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        TokenCommand::Create(args) => create::run(args, output).await?,
        TokenCommand::List(args) => list(args, output).await?,
        TokenCommand::Revoke(args) => {
            OperatorSession::with(&args.home, async |session| revoke(session, &args, output).await).await?
        }
    }
    Ok(CommandExit::Success)
}

/// List the tokens and how often each was used.
///
/// A token's state is `good`, `spent` (no uses are left), `expired` or `revoked`. The column REFUSED counts the
/// machines that tried to enroll with a spent token. A recovery token is spent once its client has new keys.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<TokenListReport<'_>>("\
Example:
  nuthatch token list"))]
pub struct TokenListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct TokenListReport<'a> {
    tokens: Vec<TokenJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct TokenJson<'a> {
    name: &'a str,
    id: String,
    domain: String,
    uses: u32,
    used: u32,
    left: u32,
    expires_ms: u64,
    state: &'static str,
    refused: u64,
    refused_last_ms: Option<u64>,
    refused_last_name: Option<&'a str>,
}

async fn list(args: TokenListArgs, output: CommandOutput) -> Result<(), CliError> {
    let (mut tokens, domains, now) = OperatorSession::with(&args.home, async |session| {
        Ok((session.operator.tokens().await?, domains(session).await?, session.env().clock.now()))
    })
    .await?;
    tokens.sort_by_key(|token| (token.expires, token.token));

    let listed = tokens.iter().map(|token| TokenJson::new(token, &domains, now)).collect();
    output.result(TokenListReport { tokens: listed }, || tokens_table(&tokens, &domains, now));
    warn_of_refusals(&tokens, output);
    Ok(())
}

impl<'a> TokenJson<'a> {
    fn new(token: &'a TokenStatus, domains: &[Domain], now: UnixMillis) -> Self {
        let refused = token.refused.as_ref();
        Self {
            name: &token.name,
            id: token.token.to_string(),
            domain: domain_name(token, domains),
            uses: token.uses,
            used: token.redeemed,
            left: uses_left(token, now),
            expires_ms: token.expires.0,
            state: state_word(token, now),
            refused: refused.map_or(0, |refused| refused.count),
            refused_last_ms: refused.map(|refused| refused.last_at.0),
            refused_last_name: refused.map(|refused| refused.last_name.as_str()),
        }
    }
}

/// The name of a token's domain, or its id if the domain was removed.
fn domain_name(token: &TokenStatus, domains: &[Domain]) -> String {
    match domains.iter().find(|domain| domain.id == token.domain) {
        Some(domain) => domain.name.clone(),
        None => token.domain.short(),
    }
}

fn tokens_table(tokens: &[TokenStatus], domains: &[Domain], now: UnixMillis) -> String {
    if tokens.is_empty() {
        return format!("There are no tokens yet. Create one with {}.", command!("nuthatch token create"));
    }
    let head = ["NAME", "TOKEN", "DOMAIN", "USED", "LEFT", "EXPIRES", "STATE", "REFUSED"];
    let mut rows = vec![head.map(String::from).to_vec()];
    for token in tokens {
        rows.push(vec![
            token.name.clone(),
            token.token.short(),
            domain_name(token, domains),
            human::count(token.redeemed.into()),
            human::count(uses_left(token, now).into()),
            human::time(token.expires),
            state_word(token, now).into(),
            token.refused.as_ref().map_or_else(|| "-".into(), |refused| human::count(refused.count)),
        ]);
    }
    human::columns(&rows, &[3, 4, 7])
}

fn warn_of_refusals(tokens: &[TokenStatus], output: CommandOutput) {
    for token in tokens.iter().filter(|token| !token.revoked) {
        let Some(refused) = &token.refused else { continue };
        output.note(&format!(
            "Note: {} was presented {} after it was spent, most recently at {} by a machine that called itself {:?}. \
             If that machine is not yours, the token was stolen.",
            name_with_id(token),
            human::counted(refused.count, "time"),
            human::time(refused.last_at),
            refused.last_name
        ));
    }
}

/// Revoke a token, so that it can no longer be used.
///
/// Machines that have already enrolled with it are not affected. Without --yes this only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<TokenRevokeReport<'_>>>("\
Examples:
  nuthatch token revoke laptops
  nuthatch token revoke 4f02 --yes --reason 'was on the old disk'"))]
pub struct TokenRevokeArgs {
    /// The token's name or id prefix.
    #[arg(value_name = "TOKEN")]
    token: String,
    /// Make the change instead of showing a preview.
    #[arg(long)]
    yes: bool,
    /// A reason to record in the audit log.
    #[arg(long, default_value = "", hide_default_value = true, value_parser = value_parsers::reason)]
    reason: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct TokenRevokeReport<'a> {
    acted: bool,
    name: &'a str,
    id: String,
    used: u32,
    left: u32,
}

async fn revoke(session: &OperatorSession, args: &TokenRevokeArgs, output: CommandOutput) -> Result<(), CliError> {
    let now = session.env().clock.now();
    let tokens = session.operator.tokens().await?;
    // Several tokens may share a name. It then refers to those that are not revoked yet.
    let active: Vec<TokenStatus> =
        tokens.iter().filter(|token| token.name == args.token && !token.revoked).cloned().collect();
    let candidates = if active.is_empty() { &tokens } else { &active };
    let id = |token: &TokenStatus| token.token.to_string();
    let token = choose::choose(candidates, &args.token, "token", "nuthatch token list", |token| &token.name, id)?;
    let label = name_with_id(token);
    if token.revoked {
        return Err(CliError::invalid(format!("{label} is already revoked")));
    }
    let report = TokenRevokeReport {
        acted: true,
        name: &token.name,
        id: id(token),
        used: token.redeemed,
        left: uses_left(token, now),
    };
    let would = [
        format!("revoke {label}, which is {}, so that it can no longer be used", state_word(token, now)),
        format!("keep the {} that enrolled with it", human::counted(token.redeemed.into(), "machine")),
    ];
    if choose::proceed_or_preview(output, args.yes, &would, &report) {
        session.operator.revoke_token(token.token, &args.reason).await?;
        output.result(report, || format!("Revoked {label}."));
    }
    Ok(())
}

/// The state of a token, as lists show it.
pub fn state_word(token: &TokenStatus, now: UnixMillis) -> &'static str {
    if token.revoked {
        "revoked"
    } else if token.redeemed >= token.uses {
        "spent"
    } else if token.expires <= now {
        "expired"
    } else {
        "good"
    }
}
