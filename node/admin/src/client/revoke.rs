//! The `client revoke` command.

use std::{pin::pin, time::Duration};

use node_host::{human, text};
use node_session::{
    command,
    create::tokens,
    error::CliError,
    lookup::{choose, choose::PreviewJson, clients},
    options::{args::HomeArgs, value_parsers},
    selection::moment::TypedMoment,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::ClientId,
    limits::{PUT_TICKET_SECS, READ_TICKET_SECS},
    wire::{ClientStatus, TokenStatus},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::lockout::{Lockout, ReplacementRoute, resolve_good_until};

/// The time after which a lockout says what it may be waiting for.
const SLOW_NOTICE_DELAY: Duration = Duration::from_secs(10);
const SLOW_NOTICE: &str = "The lockout is still running. It revokes the keys first. The new secret needs the \
                           storage, and without it this command gives up within a few minutes.";

/// Revoke a machine's access permanently, or lock it out after an attack.
///
/// The machine is disconnected at once, and its keys are refused from then on. Its snapshots are kept. A revocation
/// cannot be undone, but the machine can enroll again with a new token and a new data directory.
///
/// After ransomware or a theft, give --compromised instead. That revokes only the keys, holds all snapshots until 30 days
/// after a recovery, replaces the domain's secret, and prints the line or command with which a clean machine takes over.
/// If it is interrupted, run it again. Each run cancels the domain's unused tokens, except the lines of other machines.
///
/// Without --yes this only shows a preview. In JSON, `token` is the machine's token if that has uses left.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<ClientRevokeReport<'_>>>("\
Examples:
  nuthatch client revoke laptop
  nuthatch client revoke laptop --compromised --yes --reason 'stolen'
  nuthatch client revoke laptop --compromised --at 'yesterday 18:00'
  nuthatch client revoke laptop --with-token --yes"))]
pub struct ClientRevokeArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    /// Make the change instead of showing a preview.
    #[arg(long)]
    yes: bool,
    /// Revoke only the current keys, so that the owner can continue on another machine with `nuthatch recover`.
    #[arg(long)]
    keys_only: bool,
    /// The machine is stolen or infected: revoke its keys, hold its snapshots and replace the domain's secret.
    #[arg(long, conflicts_with_all = ["keys_only", "with_token"])]
    compromised: bool,
    /// The last time at which the machine was good, which `last-good` then means. Default: the moment before an alarm.
    ///
    /// A date means the end of that day. A time is local unless it ends with Z or an offset.
    #[arg(long = "at", value_name = "TIME", value_parser = TypedMoment::parse, requires = "compromised")]
    #[arg(conflicts_with_all = ["keys_only", "with_token"])]
    good_until: Option<TypedMoment>,
    /// Also revoke the token that the machine enrolled with, so that nobody can use it to enroll again.
    #[arg(long)]
    with_token: bool,
    /// A reason to record in the audit log.
    #[arg(long, default_value = "", hide_default_value = true, value_parser = value_parsers::reason)]
    reason: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClientRevokeReport<'a> {
    acted: bool,
    name: &'a str,
    client: String,
    snapshots: u64,
    token: Option<String>,
    token_left: u32,
    /// With `--compromised`, the snapshots of the last good state.
    pinned: Vec<String>,
    /// The line for the replacement, if `--compromised` has created one.
    recovery_token: Option<String>,
}

pub(super) async fn run(args: ClientRevokeArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| revoke(session, &args, output).await).await
}

async fn revoke(session: &OperatorSession, args: &ClientRevokeArgs, output: CommandOutput) -> Result<(), CliError> {
    let client = clients::find(session, &args.client).await?;
    let id = client.enrollment.client;
    let label = client_label(&client);
    // A client whose keys are revoked can still be revoked permanently.
    let is_already_revoked = client.is_permanently_revoked() || (client.revoked && args.keys_only);
    if is_already_revoked && !args.compromised {
        return Err(CliError::invalid(format!("{label} is already revoked")));
    }

    let now = session.env().clock.now();
    let token = session.operator.tokens().await?.into_iter().find(|token| token.token == client.enrollment.token);
    let token = token.filter(|token| tokens::uses_left(token, now) > 0);
    let report = ClientRevokeReport {
        acted: true,
        name: &client.enrollment.name,
        client: id.to_string(),
        snapshots: client.snapshots,
        token: token.as_ref().map(|token| token.token.to_string()),
        token_left: token.as_ref().map_or(0, |token| tokens::uses_left(token, now)),
        pinned: Vec::new(),
        recovery_token: None,
    };
    if args.compromised {
        return Box::pin(lock_out(session, args, &client, report, output)).await;
    }
    let uses_left = human::counted(report.token_left.into(), "more machine");
    let would = describe_steps(args, &client, token.as_ref(), &uses_left);
    if !choose::proceed_or_preview(output, args.yes, &would, &report) {
        return Ok(());
    }

    // Revoke the token first, so that nobody can enroll again between the two steps.
    if let Some(token) = &token
        && args.with_token
    {
        session.operator.revoke_token(token.token, &args.reason).await?;
    }
    if args.keys_only {
        session.operator.revoke_keys(&client.enrollment, &args.reason).await?
    } else {
        session.operator.revoke_client(id, &args.reason).await?
    }

    output.result(report, || format!("Revoked {}{label}.", if args.keys_only { "the keys of " } else { "" }));
    if args.keys_only {
        output.note(&format!(
            "Its owner can continue on another machine with {}. Unless {} had removed the recovery kit from its disk, \
             anyone with that disk can do the same. In that case, recover soon and use --new-kit.",
            command!("nuthatch recover"),
            command!("nuthatch key check")
        ));
    }
    if let Some(token) = token
        && !args.with_token
    {
        output.note(&format!(
            "Its token {} can enroll {uses_left}. If the token may be on the machine, run {}.",
            tokens::name_with_id(&token),
            command!("nuthatch token revoke {} --yes", token.token.short())
        ));
    }
    for warning in clone_warnings(&session.operator.clients().await?, id) {
        output.note(&warning);
    }
    explain_remaining_access(&client, output);
    Ok(())
}

async fn lock_out(
    session: &OperatorSession,
    args: &ClientRevokeArgs,
    client: &ClientStatus,
    mut report: ClientRevokeReport<'_>,
    output: CommandOutput,
) -> Result<(), CliError> {
    let good_until = resolve_good_until(args.good_until, session.env().clock.now())?;
    let lockout = Lockout::prepare(session, client, good_until, ReplacementRoute::of(client)).await?;
    let notes = if args.yes {
        let mut steps = pin!(lockout.apply(session, &args.reason));
        let outcome = match tokio::time::timeout(SLOW_NOTICE_DELAY, &mut steps).await {
            Ok(outcome) => outcome?,
            Err(_) => {
                output.status(SLOW_NOTICE);
                steps.await?
            }
        };
        report.pinned = outcome.pinned.iter().map(ToString::to_string).collect();
        report.recovery_token.clone_from(&outcome.recovery_token);
        let mut lines = outcome.summary;
        lines.extend(outcome.recovery_token);
        output.result(report, || lines.join("\n"));
        outcome.notes
    } else {
        let preview = lockout.preview(session).await?;
        report.pinned = preview.pinned.iter().map(ToString::to_string).collect();
        choose::proceed_or_preview(output, false, &preview.steps, report);
        preview.warnings
    };
    for note in notes {
        output.note(&note);
    }
    Ok(())
}

/// The preview. `token` is the one that the client enrolled with, if that has uses left.
fn describe_steps(
    args: &ClientRevokeArgs,
    client: &ClientStatus,
    token: Option<&TokenStatus>,
    uses_left: &str,
) -> Vec<String> {
    let label = client_label(client);
    let mut would = Vec::new();
    if args.keys_only {
        would.push(format!("revoke the keys of {label}; its recovery kit lets another machine take over"));
    } else {
        would.push(format!("revoke {label} permanently; no machine can take over (--keys-only allows that)"));
    }
    would.push(format!("keep its {}", human::counted(client.snapshots, "snapshot")));
    if let Some(token) = token.map(tokens::name_with_id) {
        if args.with_token {
            would.push(format!("revoke its token {token}, which could enroll {uses_left}"));
        } else {
            would.push(format!("keep its token {token}, with which anyone can enroll again (--with-token revokes it)"));
        }
    }
    would
}

fn explain_remaining_access(client: &ClientStatus, output: CommandOutput) {
    if client.snapshots > 0 {
        output.note(&format!(
            "Keep its recovery kit or its file `client`. With either, {} can still read its snapshots.",
            command!("nuthatch restore --from-storage")
        ));
    }
    output.note(&format!(
        "Its upload tickets expire within {} minutes, and its download tickets within {}. It still knows its domain's \
         secrets, so it can tell whether others have a chunk that it has, but it can decrypt no more than before. Run \
         {} to prevent that for new data.",
        PUT_TICKET_SECS / 60,
        READ_TICKET_SECS / 60,
        command!("nuthatch domain rotate")
    ));
}

pub(super) fn client_label(client: &ClientStatus) -> String {
    format!("{} ({})", text::escape_controls(&client.enrollment.name), client.enrollment.client.short())
}

/// Names the active clients that separated from the revoked one, directly or through other clones.
pub(super) fn clone_warnings(clients: &[ClientStatus], revoked: ClientId) -> Vec<String> {
    let former = |client: &ClientId| {
        let client = clients.iter().find(|candidate| candidate.enrollment.client == *client)?;
        client.enrollment.former.map(|former| former.client)
    };
    let is_clone = |other: &ClientStatus| {
        // `take` ends the walk even if the records form a cycle.
        std::iter::successors(former(&other.enrollment.client), former)
            .take(clients.len())
            .any(|ancestor| ancestor == revoked)
    };
    let mut warnings = Vec::new();
    for other in clients.iter().filter(|other| !other.revoked && is_clone(other)) {
        warnings.push(format!(
            "{} was a clone of it until {}, and is not revoked. If that machine is not yours, run {}.",
            client_label(other),
            human::time(other.enrollment.at),
            command!("nuthatch client revoke {}", other.enrollment.client.short())
        ));
    }
    warnings
}
