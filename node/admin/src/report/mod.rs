//! The `report` command: the backups of a period, and the state of the fleet.

mod json;

use control::report::{AdminChange, ReportDocument, ReportTable, csv};
use node_host::human;
use node_session::{
    error::{CliError, CommandExit, ErrorCode},
    options::{args::HomeArgs, report_period},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::wire::{FleetReport, ReportPeriod};

use self::json::PeriodReportJson;
use crate::audit;

/// Report the backups of a period as text, HTML, CSV or JSON.
///
/// For each machine, the report has the backups that it made and missed in the period, and the data that it added. It
/// also has the machine's present state: its health, its newest good snapshot, the newest one in a copy, its last
/// passed check, its way of recovery and its size. The storages, their copies and the open issues follow, and for
/// admins the administrative changes. CSV has only the machines.
///
/// A scheduled backup is missed if the next one comes due before a backup completes. Prunes drop the records of purged
/// snapshots after 30 days, so a report about an earlier time may be incomplete, and then says so. The command succeeds
/// whatever the report says. To receive the report every week, give `--weekly-report` to `alert add`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PeriodReportJson<'_>>("\
Examples:
  nuthatch report
  nuthatch report --since 30d --format html > report.html
  nuthatch report --since 2026-01-01 --until 2026-03-31 --format csv"))]
pub struct PeriodReportArgs {
    /// The start of the period: 2026-01-31, "2026-01-31 14:30", or a duration ago such as 30d.
    ///
    /// A time is local unless it ends with Z or an offset. The default is seven days before the end.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// The end of the period. A date includes its whole day. The default is now.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// The format. For JSON, use --json instead.
    #[arg(long, value_enum, default_value_t = ReportFormat::Text)]
    format: ReportFormat,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ReportFormat {
    Text,
    Html,
    Csv,
}

/// A report as an operator gets it.
pub struct PeriodReport {
    /// The orchestrators' figures.
    pub fleet: FleetReport,
    /// The administrative changes, oldest first. None unless the operator is an admin.
    changes: Option<Vec<AdminChange>>,
}

impl PeriodReport {
    /// Downloads the report about a period.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, period: ReportPeriod) -> Result<Self, CliError> {
        let (fleet, log) =
            tokio::join!(session.operator.report(period), Box::pin(audit::FetchedAuditLog::fetch(session)));
        let fleet = fleet?;
        let changes = match log {
            Ok(log) => Some(log.changes_in(period)),
            Err(error) if error.code == ErrorCode::Denied => None,
            Err(error) => return Err(error),
        };
        Ok(Self { fleet, changes })
    }

    /// The report for people, with times in this machine's zone and at most `rows_max` rows in each table.
    pub fn document(&self, rows_max: usize) -> ReportDocument {
        ReportDocument::new(&self.fleet, self.changes.as_deref(), &human::system_zone(), rows_max)
    }
}

/// Runs `report`.
pub async fn run(args: PeriodReportArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if output.is_json() && args.format != ReportFormat::Text {
        return Err(CliError::usage("--json and --format ask for different formats").hint("Leave out one of them."));
    }
    let report = OperatorSession::with(&args.home, async |session| {
        let now = session.env().clock.now();
        let period = report_period::resolve(args.since.as_deref(), args.until.as_deref(), now, &human::system_zone())?;
        PeriodReport::fetch(session, period).await
    })
    .await?;
    let json = output.is_json().then(|| PeriodReportJson::of(&report));
    output.result(json, || match args.format {
        ReportFormat::Text => report.document(usize::MAX).text(terminal_table),
        ReportFormat::Html => report.document(usize::MAX).html(),
        ReportFormat::Csv => csv(&report.fleet),
    });
    Ok(CommandExit::Success)
}

fn terminal_table(table: &ReportTable) -> String {
    let mut rows: Vec<Vec<String>> = vec![table.columns.iter().map(|column| column.label.to_uppercase()).collect()];
    rows.extend(table.rows.iter().map(|row| row.iter().map(|cell| cell.text.clone()).collect()));
    let numeric_columns: Vec<usize> =
        (0..table.columns.len()).filter(|index| table.columns[*index].is_number()).collect();
    human::columns(&rows, &numeric_columns)
}
