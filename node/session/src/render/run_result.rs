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

/// One sentence for each of the first `named_max` flaws of a snapshot, and one that counts the rest.
pub fn flaw_sentences(flaws: &FileProblems, named_max: usize) -> Vec<String> {
    let describe = |flaw: &PathProblem| {
        let path = safe_path(&flaw.path);
        if flaw.is_torn() {
            format!("{path} changed while it was backed up, and may be inconsistent. Check it before you use it.")
        } else {
            format!(
                "{path} is missing or incomplete, because no backup could read it: {}.",
                escape_controls(&flaw.reason)
            )
        }
    };
    let mut sentences: Vec<String> = flaws.listed.iter().take(named_max).map(describe).collect();
    let rest = flaws.count.saturating_sub(sentences.len() as u64);
    // Two jobs may have failed to read the same file.
    sentences.sort();
    sentences.dedup();
    if rest > 0 {
        sentences.push(format!(
            "{} changed during the backup or could not be read, and may be missing or inconsistent.",
            human::counted(rest, if sentences.is_empty() { "item" } else { "more item" })
        ));
    }
    sentences
}

/// The warnings of a command for the flaws of the files that it delivers.
pub fn flaw_warnings(flaws: &FileProblems) -> impl Iterator<Item = String> {
    flaw_sentences(flaws, PROBLEMS_PRINTED_MAX).into_iter().map(|sentence| format!("Warning: {sentence}"))
}
