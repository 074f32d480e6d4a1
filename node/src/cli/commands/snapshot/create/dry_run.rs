//! `snapshot create --dry-run`, which lists what a backup would store and exclude.

use std::sync::Arc;

use actors_client::{BackupRequest, Client};
use control::run_outcome::RunOutcome;
use env::Clock;
use node_host::{
    human,
    text::{escape_controls, listed_path},
};
use node_session::{
    error::{CliError, CommandExit, ErrorCode},
    render::{
        json_lines::json_line,
        run_result::{FileError, RunFailureJson, report_file_errors, stopped_error},
    },
    terminal::output::{CommandOutput, print_line},
};
use repo::{CancellationToken, DryRunEntry, DryRunListener, DryRunOutcome, RunProgress};
use schemars::JsonSchema;
use serde::Serialize;

/// One line of a dry run.
#[derive(Serialize, JsonSchema)]
pub struct PlannedPath {
    action: &'static str,
    path: String,
    directory: bool,
    bytes: Option<u64>,
    reason: Option<String>,
}

/// The totals of a dry run.
#[derive(Serialize, JsonSchema)]
pub struct DryRunReport {
    dry_run: bool,
    /// The outcome that the backup would have if its hooks succeed.
    outcome: &'static str,
    files: u64,
    directories: u64,
    others: u64,
    bytes_source: u64,
    excluded: u64,
    bytes_excluded: u64,
    problems: u64,
    problem_list: Vec<FileError>,
    #[serde(flatten)]
    failure: Option<RunFailureJson>,
}

/// Runs the dry run. It ends with the exit code that the backup would have.
pub async fn run(
    client: &mut Client,
    clock: Arc<dyn Clock>,
    request: BackupRequest,
    is_quiet: bool,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let progress = Arc::new(RunProgress::default());
    let cancel = CancellationToken::new();
    let listener: DryRunListener = Arc::new(move |entry: &DryRunEntry| {
        if !is_quiet {
            print_entry(entry, output);
        }
    });
    let is_by_policy = request.sources.is_empty();
    let dry_run = Box::pin(client.dry_run(request, listener, progress.clone(), cancel.clone()));
    // The listing shows the progress.
    let done = super::follow_backup(None, clock, &progress, &cancel, dry_run).await?;
    let (outcome, run, failures) = done.map_err(stopped_error("dry run", "Nothing was written."))?;
    let failure = format!("a run would count as failed: {}", failures.join("; "));
    let report = DryRunReport {
        dry_run: true,
        outcome: RunOutcome::of(&run).name(),
        files: outcome.files,
        directories: outcome.directories,
        others: outcome.others,
        bytes_source: outcome.bytes,
        excluded: outcome.excluded,
        bytes_excluded: outcome.bytes_excluded,
        problems: outcome.problems.count,
        problem_list: FileError::list(&outcome.problems.listed),
        failure: (!failures.is_empty()).then(|| RunFailureJson::new(ErrorCode::Invalid, failure)),
    };
    output.result(report, || summary_text(&outcome));
    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", escape_controls(&warning)));
    }
    report_file_errors(&outcome.problems, "could not be backed up", output);
    if !failures.is_empty() {
        output.note("\nThe run would count as failed:");
        for reason in &failures {
            output.note(&format!("  {}", escape_controls(reason)));
        }
    }
    Ok(super::exit_code(&run, is_by_policy))
}

fn print_entry(entry: &DryRunEntry, output: CommandOutput) {
    let DryRunEntry { path, is_directory, bytes, exclusion_reason: excluded } = entry;
    // A failed write is reported when the command ends.
    if output.is_json() {
        json_line(PlannedPath {
            action: if excluded.is_some() { "exclude" } else { "include" },
            path: path.to_string_lossy().into_owned(),
            directory: *is_directory,
            bytes: *bytes,
            reason: excluded.clone(),
        });
        return;
    }
    let size = bytes.map(human::bytes).unwrap_or_default();
    let path = listed_path(path, *is_directory);
    print_line(&match excluded {
        None => format!("+ {size:>10}  {path}"),
        Some(reason) => format!("- {size:>10}  {path}: {}", escape_controls(reason)),
    });
}

fn summary_text(outcome: &DryRunOutcome) -> String {
    format!(
        "Would back up {}, {} {} and {}: {} before deduplication and compression\n\
         Would exclude {}: {}\nThis was a dry run. Nothing was stored.",
        human::counted(outcome.files, "file"),
        human::count(outcome.directories),
        if outcome.directories == 1 { "directory" } else { "directories" },
        human::counted(outcome.others, "other item"),
        human::bytes(outcome.bytes),
        human::counted(outcome.excluded, "item"),
        human::bytes(outcome.bytes_excluded),
    )
}
