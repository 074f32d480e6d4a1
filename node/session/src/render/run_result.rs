//! Reporting that backup, restore and verification share: cancellation, file errors and failed results.

use control::run_outcome::RunOutcome;
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::{format::manifest::PathProblem, limits::PROBLEMS_NAMED_MAX};
use repo::{FileProblems, RepoError, RepoErrorKind};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    terminal::output::CommandOutput,
};

/// The number of file errors that are printed as text. The rest are counted.
const PROBLEMS_PRINTED_MAX: usize = 20;

/// A file that could not be backed up or restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FileError {
    path: String,
    reason: String,
}

impl FileError {
    /// The JSON form of a run's file errors.
    pub fn list(problems: &[PathProblem]) -> Vec<Self> {
        problems.iter().map(|problem| Self { path: problem.path.clone(), reason: problem.reason.clone() }).collect()
    }
}

/// The keys that a result gains when its job ran to the end and still counts as failed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RunFailureJson {
    ok: bool,
    #[schemars(with = "String")]
    code: ErrorCode,
    message: String,
}

impl RunFailureJson {
    /// A failure with a stable code for scripts.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { ok: false, code, message: message.into() }
    }
}

impl From<RunOutcome> for CommandExit {
    fn from(outcome: RunOutcome) -> Self {
        match outcome {
            RunOutcome::Complete => Self::Success,
            RunOutcome::Incomplete | RunOutcome::Empty => Self::FileErrors,
            RunOutcome::Interrupted | RunOutcome::Failed(_) => Self::Failed,
        }
    }
}

/// Converts a run's error. If the user interrupted the run, `hint` says how to continue.
pub fn stopped_error(operation: &'static str, hint: impl Into<String>) -> impl FnOnce(RepoError) -> CliError {
    move |error| match error.kind {
        RepoErrorKind::Cancelled => CliError::cancelled(format!("the {operation} was stopped")).hint(hint),
        _ => error.into(),
    }
}

/// Lists the file errors under the heading "N files `what`", and returns the exit code.
pub fn report_file_errors(problems: &FileProblems, what: &str, output: CommandOutput) -> CommandExit {
    if problems.count == 0 {
        return CommandExit::Success;
    }
    let print = |heading: &str, listed: &[&PathProblem]| {
        output.note(&format!("\n{heading}:"));
        for problem in listed.iter().take(PROBLEMS_PRINTED_MAX) {
            output.note_verbatim(&escape_controls(&format!("  {}: {}", safe_path(&problem.path), problem.reason)));
        }
    };
    let (attributes, files): (Vec<&PathProblem>, Vec<&PathProblem>) =
        problems.listed.iter().partition(|problem| problem.is_about_attributes());
    if !attributes.is_empty() {
        print("Some files are stored without all their attributes", &attributes);
    }
    let file_count = problems.count.saturating_sub(attributes.len() as u64);
    if file_count > 0 {
        print(&format!("{} {what}", human::counted(file_count, "file")), &files);
    }
    if file_count > PROBLEMS_PRINTED_MAX as u64 {
        output.note(&format!(
            "  and {} more; --json lists up to {}",
            human::count(file_count - PROBLEMS_PRINTED_MAX as u64),
            human::count(PROBLEMS_NAMED_MAX as u64)
        ));
    }
    CommandExit::FileErrors
}

/// Notes that `count` items were unreadable or changed during the backup, if there were any.
pub fn note_never_saved(count: u64, output: CommandOutput) {
    if count > 0 {
        output.note(&format!(
            "Note: {} changed during the backup or could not be read, and may be missing or inconsistent in this \
             snapshot. A directory counts as one item with all its contents. {snapshot_list} shows older snapshots to \
             try.",
            human::counted(count, "item"),
            snapshot_list = command!("nuthatch snapshot list")
        ));
    }
}
