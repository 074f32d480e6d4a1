//! Times `nuthatch report` for the whole fleet, from the start of the command to its last byte.

use std::{fmt::Display, time::Duration};

use benches::{error::BenchError, operator::Operator, setting, synthetic::Fleet};
use serde_json::json;

/// The week in which all synthetic snapshots lie. Every machine has missed its later backups and has open issues, which
/// is the most work for a report.
const REPORT: [&str; 5] = ["report", "--since", "1970-01-01T00:00Z", "--until", "1970-01-08T00:00Z"];

/// The time of the report in each format.
#[derive(Debug)]
pub struct FleetReportTimes {
    clients: u64,
    formats: Vec<(&'static str, Duration)>,
}

/// Runs the report in each format, and checks that it is complete.
pub async fn measure(operator: &Operator, fleet: &Fleet, timeout: Duration) -> Result<FleetReportTimes, BenchError> {
    let report = REPORT.map(String::from).to_vec();
    let done = operator.run(&report, timeout).await?;
    let totals = &done.output["totals"];
    if totals["machines"] != fleet.clients || totals["backups"] != fleet.snapshots {
        return Err(BenchError(format!("the report is not that of the fleet: {totals}")));
    }

    let mut formats = vec![("json", done.took)];
    for format in ["text", "html", "csv"] {
        let words = [report.clone(), vec!["--format".into(), format.into()]].concat();
        let printed = operator.print(&words, timeout).await?;
        if (printed.text.lines().count() as u64) < fleet.clients {
            return Err(BenchError(format!("the report as {format} has fewer lines than there are machines")));
        }
        formats.push((format, printed.took));
    }
    Ok(FleetReportTimes { clients: fleet.clients, formats })
}

impl setting::Report for FleetReportTimes {
    fn text(&self) -> impl Display {
        let line = |(format, took): &(&str, Duration)| {
            let name = format!("report of {} machines as {format}", self.clients);
            format!("{name:<45}{:>33.2} s\n", took.as_secs_f64())
        };
        self.formats.iter().map(line).collect::<String>()
    }

    fn json(&self) -> impl Display {
        let mut object = json!({ "clients": self.clients });
        for (format, took) in &self.formats {
            object[format!("{format}_ms")] = json!(took.as_secs_f64() * 1000.0);
        }
        object
    }
}
