//! `alert silence` and `alert unsilence`, which suppress the alerts about one client for a time.

use std::time::Duration;

use control::alerts::never_silenced_kinds;
use node_host::human;
use node_session::{
    command,
    error::CliError,
    lookup::clients,
    options::args::HomeArgs,
    session::OperatorSession,
    settings::units::lifetime,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The longest silence. A machine that is away for longer should be revoked, or get another policy.
const SILENCE_MAX: Duration = Duration::from_secs(366 * 86_400);
/// The reason is shown on one line, and is sent with every list of clients.
const REASON_CHARS_MAX: usize = 200;

/// Hold back the alerts about one client for a time.
///
/// The client still backs up when it can, and `client list` still shows its health. An issue that remains when the
/// silence ends is sent then. Alerts about its stored snapshots (damaged, unfounded, forgotten, held and copied) are
/// never held back.
///
/// Only admins may silence alerts. A new silence replaces an earlier one.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SilenceReport>("\
Example:
  nuthatch alert silence laptop --for 2w --reason 'on holiday'"))]
pub struct AlertSilenceArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    /// How long the silence lasts, such as 12h, 3d or 2w. The maximum is one year.
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_length)]
    lasts: Duration,
    /// A note for the other admins, shown with the client's health.
    #[arg(long, value_name = "TEXT", value_parser = parse_reason)]
    reason: Option<String>,
    #[command(flatten)]
    home: HomeArgs,
}

/// End the silence of a client's alerts.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SilenceReport>("\
Example:
  nuthatch alert unsilence laptop"))]
pub struct AlertUnsilenceArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct SilenceReport {
    client: String,
    name: String,
    silenced_until_ms: Option<u64>,
}

/// Accepts `client:NAME` too, as orders and policies do.
fn strip_client_prefix(client: &str) -> &str {
    client.strip_prefix("client:").unwrap_or(client)
}

fn parse_length(text: &str) -> Result<Duration, String> {
    let length = lifetime(text)?;
    if length > SILENCE_MAX { Err(format!("{text} is too long: the limit is one year")) } else { Ok(length) }
}

fn parse_reason(text: &str) -> Result<String, String> {
    if text.chars().count() > REASON_CHARS_MAX || text.contains(char::is_control) {
        return Err(format!("the reason must be one line of at most {REASON_CHARS_MAX} characters"));
    }
    Ok(text.trim().into())
}

pub async fn begin(args: AlertSilenceArgs, output: CommandOutput) -> Result<(), CliError> {
    let (client, until) = OperatorSession::with(&args.home, async |session| {
        let client = clients::find(session, strip_client_prefix(&args.client)).await?;
        if client.is_permanently_revoked() {
            return Err(CliError::invalid(format!("{:?} is revoked, so it raises no alerts", client.enrollment.name)));
        }
        let until = session.env().clock.now().plus_secs(args.lasts.as_secs().max(1));
        let reason = args.reason.as_deref().unwrap_or_default();
        session.operator.silence_alerts(client.enrollment.client, Some(until), reason).await?;
        Ok((client.enrollment, until))
    })
    .await?;
    let report = SilenceReport {
        client: client.client.to_string(),
        name: client.name.clone(),
        silenced_until_ms: Some(until.0),
    };
    output.result_with_advice(report, || {
        format!(
            "Alerts about {:?} are silenced until {}.\n\
             These kinds are still sent: {}.\n\
             To end the silence earlier, run: {}",
            client.name,
            human::time(until),
            never_silenced_kinds().join(", "),
            command!("nuthatch alert unsilence {}", client.name).line()
        )
    });
    Ok(())
}

pub async fn end(args: AlertUnsilenceArgs, output: CommandOutput) -> Result<(), CliError> {
    let client = OperatorSession::with(&args.home, async |session| {
        let client = clients::find(session, strip_client_prefix(&args.client)).await?;
        // End the silence even if none is shown, because this orchestrator may not have its record yet.
        session.operator.silence_alerts(client.enrollment.client, None, "").await?;
        Ok(client)
    })
    .await?;
    let name = &client.enrollment.name;
    let report =
        SilenceReport { client: client.enrollment.client.to_string(), name: name.clone(), silenced_until_ms: None };
    output.result_with_advice(report, || match client.health.as_ref().and_then(|health| health.silence.as_ref()) {
        Some(_) => format!("Alerts about {name:?} are sent again."),
        None => format!("Alerts about {name:?} were not silenced."),
    });
    Ok(())
}
