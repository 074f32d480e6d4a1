//! `alert targets`, `alert remove` and `alert test`, which work on existing alert targets.

use std::time::Duration;

use node_host::{human, notify, text};
use node_session::{
    command,
    error::{CliError, Exit},
    lookup::choose,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    failure::Failure,
    record::{Channel, Matcher, Orchestrator, Payload, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

/// A test message needs no quorum, but the list of alerts does.
const WAITING_TIMEOUT: Duration = Duration::from_secs(3);

/// An alert target, without its secrets.
#[derive(Serialize, JsonSchema)]
pub struct TargetReport {
    name: String,
    channel: Option<&'static str>,
    to: Option<String>,
    kinds: Vec<String>,
    severity: &'static str,
    tags: Vec<String>,
    only_named: bool,
    weekly_report: bool,
}

impl TargetReport {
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
            weekly_report: target.wants_weekly_report(),
        }
    }
}

/// List the alert targets.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ListReport>("\
Example:
  nuthatch alert targets"))]
pub struct ListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ListReport {
    targets: Vec<TargetReport>,
}

pub async fn list(args: ListArgs, output: Output) -> Result<(), CliError> {
    let mut targets = OperatorSession::with(&args.home, fetch).await?;
    targets.sort_by(|one, other| one.name.cmp(&other.name));
    output.result(ListReport { targets: targets.iter().map(TargetReport::new).collect() }, || {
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
            rows.push([name, channel.kind(), &destination, &filter].map(|cell| text::safe(cell).into()).to_vec());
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
    if target.wants_weekly_report() {
        parts.push("and the weekly report".into());
    }
    parts.join(", ")
}

/// Remove an alert target.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<RemoveReport>("\
Example:
  nuthatch alert remove ops"))]
pub struct RemoveArgs {
    /// The target's name.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct RemoveReport {
    name: String,
}

/// Removes the target with this name, by replacing its record with one that has no channel.
pub async fn remove_target(session: &OperatorSession, name: &str) -> Result<(), CliError> {
    let targets = fetch(session).await?;
    let target =
        choose::choose(&targets, name, "target", "nuthatch alert targets", |target| &target.name, |_| String::new())?;
    Ok(session.operator.submit(vec![Payload::Target(Target { channel: None, ..target.clone() })]).await?)
}

pub async fn remove(args: RemoveArgs, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| remove_target(session, &args.name).await).await?;
    let report = RemoveReport { name: args.name };
    output.result(&report, || format!("Removed the alert target {}.", text::safe(&report.name)));
    Ok(())
}

/// Send a test message to an alert target.
///
/// Every orchestrator sends one, because any of them can become the leader. The exit code is 1 if any of them fails,
/// or if a mail server rejects a recipient. The command also warns if real alerts are still waiting to be delivered to the target.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<TestReport>("\
Example:
  nuthatch alert test ops"))]
pub struct TestArgs {
    /// The target's name.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct TestReport {
    /// The keys that every failed command prints, from the first failed delivery.
    #[serde(flatten)]
    #[schemars(skip)]
    failure: Option<serde_json::Value>,
    orchestrators: Vec<Delivery>,
    /// The alerts that have not reached the target yet. It is null if the cluster cannot say.
    waiting: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct Delivery {
    name: String,
    sent: bool,
    error: Option<String>,
}

/// The outcome of a test message.
pub struct Tested {
    /// Each orchestrator, with the result of its delivery.
    pub results: Vec<(Orchestrator, Result<(), Failure>)>,
    /// The real alerts that have not reached the target yet, if the cluster can say.
    pub waiting: Option<u64>,
}

impl Tested {
    /// Has every orchestrator send a test message to the target with this name.
    #[env::boxed]
    pub async fn send(session: &OperatorSession, name: &str) -> Result<Self, CliError> {
        let results = session.operator.test_alert(name).await?;
        let waiting = tokio::time::timeout(WAITING_TIMEOUT, waiting(session, name)).await;
        Ok(Self { results, waiting: waiting.ok().flatten() })
    }

    /// A warning about the real alerts that are waiting, if there are any.
    pub fn warning(&self) -> Option<String> {
        let waiting = human::counted(self.waiting.filter(|waiting| *waiting > 0)?, "real alert");
        Some(format!("Warning: this target has not received {waiting} yet. If that lasts, the leader's log says why."))
    }
}

pub async fn test(args: TestArgs, output: Output) -> Result<Exit, CliError> {
    let outcome = OperatorSession::with(&args.home, async |session| Tested::send(session, &args.name).await).await?;
    let warning = outcome.warning();
    let Tested { results, waiting } = outcome;
    let failure = results.iter().find_map(|(_, delivery)| delivery.clone().err());
    let deliveries = results.into_iter().map(|(node, delivery)| Delivery {
        name: node.name,
        sent: delivery.is_ok(),
        error: delivery.err().map(|failure| failure.message),
    });
    let failure = failure.map(|failure| CliError::from(failure).json());
    let report = TestReport { failure, orchestrators: deliveries.collect(), waiting };
    output.result(&report, || {
        let row = |Delivery { name, error, .. }: &Delivery| {
            vec![text::safe(name).into(), text::safe(error.as_deref().unwrap_or("sent")).into()]
        };
        human::columns(&report.orchestrators.iter().map(row).collect::<Vec<_>>(), &[])
    });
    if let Some(warning) = warning {
        output.note(&warning);
    }
    Ok(if report.failure.is_none() { Exit::Success } else { Exit::Failed })
}

/// Counts the alerts that have not reached a target yet, or returns `None` if that is unknown. A target may accept a
/// short test message and still refuse real alerts.
async fn waiting(session: &OperatorSession, name: &str) -> Option<u64> {
    let target = session.operator.targets().await.ok()?.into_iter().find(|target| target.name == name)?;
    let alerts = session.operator.alerts().await.ok()?;
    Some(alerts.iter().filter(|alert| control::alerts::is_owed(&target, alert)).count() as u64)
}

/// Fetches the targets, which orchestrators send only to admins.
async fn fetch(session: &OperatorSession) -> Result<Vec<Target>, CliError> {
    session.require_admin("view alert targets").await?;
    Ok(session.operator.targets().await?)
}
