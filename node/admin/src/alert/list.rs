//! `alert list`, which shows the current alerts.

use std::cmp::Reverse;

use control::problem::ProblemText;
use node_host::{
    human,
    notify::{message, message::AlertJson},
    text,
};
use node_session::{
    command,
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::Payload;
use schemars::JsonSchema;
use serde::Serialize;

/// List the current alerts and the targets that were notified.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AlertListReport>("\
Example:
  nuthatch alert list"))]
pub struct AlertListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AlertListReport {
    alerts: Vec<NotifiedAlertJson>,
}

#[derive(Serialize, JsonSchema)]
struct NotifiedAlertJson {
    #[serde(flatten)]
    alert: AlertJson,
    /// The targets that were notified.
    told: Vec<String>,
}

pub async fn run(args: AlertListArgs, output: CommandOutput) -> Result<(), CliError> {
    let (mut alerts, has_target) = OperatorSession::with(&args.home, async |session| {
        let records = session.operator.records(Vec::new()).await?;
        // A removed target keeps a record without a channel.
        let has_target = records
            .iter()
            .any(|record| matches!(record.payload(), Payload::Target(target) if target.channel.is_some()));
        Ok((session.operator.alerts().await?, has_target))
    })
    .await?;
    alerts.sort_by_key(|alert| (Reverse(alert.condition.issue.severity), alert.since));
    let reports =
        alerts.iter().map(|alert| NotifiedAlertJson { alert: AlertJson::new(alert), told: alert.notified.clone() });
    output.result_with_advice(AlertListReport { alerts: reports.collect() }, || {
        if alerts.is_empty() && has_target {
            return "There are no alerts.".into();
        }
        if alerts.is_empty() {
            return format!(
                "There are no alerts. Alerts are raised only if a target exists; {} always shows all health issues.",
                command!("nuthatch status")
            );
        }
        let mut rows = vec![["SINCE", "ABOUT", "KIND", "SEVERITY", "NOTIFIED", "MESSAGE"].map(String::from).to_vec()];
        for alert in &alerts {
            let about = &alert.condition.about;
            let issue = &alert.condition.issue;
            let notified = if alert.notified.is_empty() { "none".into() } else { alert.notified.join(",") };
            let summary = ProblemText::from(issue).summary();
            let cells =
                [&human::time(alert.since), about, issue.kind.name(), message::label(alert), &notified, &summary];
            rows.push(cells.map(|cell| text::escape_controls(cell).into()).to_vec());
        }
        human::columns(&rows, &[])
    });
    Ok(())
}
