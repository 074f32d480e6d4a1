//! `alert targets`, `alert remove` and `alert test`, which work on existing alert targets.

use std::time::Duration;

use node_host::{human, notify, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::choose,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    failure::Failure,
    record::{Channel, Matcher, Orchestrator, Payload, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

/// A test message needs no quorum, but the list of alerts does.
const UNDELIVERED_TIMEOUT: Duration = Duration::from_secs(3);

/// An alert target, without its secrets.
#[derive(Serialize, JsonSchema)]
pub struct AlertTargetJson {
    name: String,
    channel: Option<&'static str>,
    to: Option<String>,
    kinds: Vec<String>,
    severity: &'static str,
    tags: Vec<String>,
    only_named: bool,
    weekly_report: bool,
}

impl AlertTargetJson {
    pub fn new(target: &Target) -> Self {
        let Matcher { kinds, severity, tags, only_named } = target.matcher.clone();
        Self {
            name: target.name.clone(),
            channel: target.channel.as_ref().map(Channel::kind),
            to: target.channel.as_ref().and_then(|channel| notify::describe(channel).ok()),
            kinds,
            severity: severity.name(),
            tags,
            only_named,
            weekly_report: target.wants_weekly_report,
        }
    }
}

/// List the alert targets.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AlertTargetsReport>("\
Example:
  nuthatch alert targets"))]
pub struct AlertTargetsArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AlertTargetsReport {
    targets: Vec<AlertTargetJson>,
}

pub async fn list(args: AlertTargetsArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut targets = OperatorSession::with(&args.home, fetch_targets).await?;
    targets.sort_by(|one, other| one.name.cmp(&other.name));
    output.result(AlertTargetsReport { targets: targets.iter().map(AlertTargetJson::new).collect() }, || {
        if targets.is_empty() {
            return format!(
                "There are no alert targets, so nobody is notified of failed or late backups.\nTo add one, see {}.",
                command!("nuthatch alert add --help").as_written()
            );
        }
        let mut rows = vec![["NAME", "CHANNEL", "DESTINATION", "FILTER"].map(String::from).to_vec()];
        for target in &targets {
            let Target { name, channel, .. } = target;
            let Some(channel) = channel else { continue };
            let filter = if matches!(channel, Channel::Heartbeat { .. }) { "-".into() } else { filter_text(target) };
            let destination = notify::describe(channel).unwrap_or_else(|why| why);
            rows.push(
                [name, channel.kind(), &destination, &filter].map(|cell| text::escape_controls(cell).into()).to_vec(),
            );
        }
        human::columns(&rows, &[])
    });
    Ok(())
}

fn filter_text(target: &Target) -> String {
    let matcher = &target.matcher;
    let mut parts = vec![format!("severity >= {}", matcher.severity.name())];
    parts.extend(matcher.kinds.iter().cloned().chain(matcher.tags.iter().map(|tag| format!("tag:{tag}"))));
    if matcher.only_named {
        parts.push("only if listed in `notify`".into());
    }
    if target.wants_weekly_report {
        parts.push("and the weekly report".into());
    }
    parts.join(", ")
}

/// Remove an alert target.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AlertRemoveReport>("\
Example:
  nuthatch alert remove ops"))]
pub struct AlertRemoveArgs {
    /// The target's name.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AlertRemoveReport {
    name: String,
}

/// Removes the target with this name, by replacing its record with one that has no channel.
pub async fn remove_target(session: &OperatorSession, name: &str) -> Result<(), CliError> {
    let targets = fetch_targets(session).await?;
    let target =
        choose::choose(&targets, name, "target", "nuthatch alert targets", |target| &target.name, |_| String::new())?;
    Ok(session.operator.submit(vec![Payload::Target(Target { channel: None, ..target.clone() })]).await?)
}

pub async fn remove(args: AlertRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| remove_target(session, &args.name).await).await?;
    let report = AlertRemoveReport { name: args.name };
    output.result(&report, || format!("Removed the alert target {}.", text::escape_controls(&report.name)));
    Ok(())
}

/// Send a test message to an alert target.
///
/// Every orchestrator sends one, because any of them can become the leader. The exit code is 1 if any of them fails,
/// or if a mail server rejects a recipient. The command also warns if real alerts are still waiting to be delivered to the target.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AlertTestReport>("\
Example:
  nuthatch alert test ops"))]
pub struct AlertTestArgs {
    /// The target's name.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AlertTestReport {
    /// The keys that every failed command prints, from the first failed delivery.
    #[serde(flatten)]
    #[schemars(skip)]
    failure: Option<serde_json::Value>,
    orchestrators: Vec<TestDeliveryJson>,
    /// The alerts that have not reached the target yet. It is null if the cluster cannot say.
    waiting: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct TestDeliveryJson {
    name: String,
    sent: bool,
    error: Option<String>,
}

/// The outcome of a test message.
pub struct AlertTestOutcome {
    /// Each orchestrator, with the result of its delivery.
    pub deliveries: Vec<(Orchestrator, Result<(), Failure>)>,
    /// The real alerts that have not reached the target yet, if the cluster can say.
    pub undelivered_alerts: Option<u64>,
}

impl AlertTestOutcome {
    /// Has every orchestrator send a test message to the target with this name.
    #[env::boxed]
    pub async fn send(session: &OperatorSession, name: &str) -> Result<Self, CliError> {
        let results = session.operator.test_alert(name).await?;
        let waiting = tokio::time::timeout(UNDELIVERED_TIMEOUT, count_undelivered(session, name)).await;
        Ok(Self { deliveries: results, undelivered_alerts: waiting.ok().flatten() })
    }

    /// A warning about the real alerts that are waiting, if there are any.
    pub fn warning(&self) -> Option<String> {
        let waiting = human::counted(self.undelivered_alerts.filter(|waiting| *waiting > 0)?, "real alert");
        Some(format!("Warning: this target has not received {waiting} yet. If that lasts, the leader's log says why."))
    }
}

pub async fn test(args: AlertTestArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let outcome =
        OperatorSession::with(&args.home, async |session| AlertTestOutcome::send(session, &args.name).await).await?;
    let warning = outcome.warning();
    let AlertTestOutcome { deliveries: results, undelivered_alerts: waiting } = outcome;
    let failure = results.iter().find_map(|(_, delivery)| delivery.clone().err());
    let deliveries = results.into_iter().map(|(node, delivery)| TestDeliveryJson {
        name: node.name,
        sent: delivery.is_ok(),
        error: delivery.err().map(|failure| failure.message),
    });
    let failure = failure.map(|failure| CliError::from(failure).json());
    let report = AlertTestReport { failure, orchestrators: deliveries.collect(), waiting };
    output.result(&report, || {
        let row = |TestDeliveryJson { name, error, .. }: &TestDeliveryJson| {
            vec![text::escape_controls(name).into(), text::escape_controls(error.as_deref().unwrap_or("sent")).into()]
        };
        human::columns(&report.orchestrators.iter().map(row).collect::<Vec<_>>(), &[])
    });
    if let Some(warning) = warning {
        output.note(&warning);
    }
    Ok(if report.failure.is_none() { CommandExit::Success } else { CommandExit::Failed })
}

/// Counts the alerts that have not reached a target yet, or returns `None` if that is unknown. A target may accept a
/// short test message and still refuse real alerts.
async fn count_undelivered(session: &OperatorSession, name: &str) -> Option<u64> {
    let target = session.operator.alert_targets().await.ok()?.into_iter().find(|target| target.name == name)?;
    let alerts = session.operator.alerts().await.ok()?;
    Some(alerts.iter().filter(|alert| control::alerts::needs_notification(&target, alert)).count() as u64)
}

/// Fetches the targets, which orchestrators send only to admins.
async fn fetch_targets(session: &OperatorSession) -> Result<Vec<Target>, CliError> {
    session.require_admin("view alert targets").await?;
    Ok(session.operator.alert_targets().await?)
}
