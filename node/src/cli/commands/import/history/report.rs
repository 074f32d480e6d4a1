//! The result of importing a history, as a table or as JSON.

use node_host::{
    human,
    text::{safe, safe_path},
};
use node_session::{
    error::{CliError, Exit},
    render::job_result::JobFailure,
    terminal::output::Output,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    History,
    plan::{Item, State},
};

/// The JSON output of an import of a history.
#[derive(Serialize, JsonSchema)]
pub struct Report {
    program: &'static str,
    dry_run: bool,
    snapshots: Vec<Row>,
    imported: u64,
    skipped: u64,
    pending: u64,
    failed: u64,
    bytes_stored: u64,
    #[serde(flatten)]
    failure: Option<JobFailure>,
}

#[derive(Serialize, JsonSchema)]
struct Row {
    original: String,
    name: String,
    taken_ms: u64,
    host: String,
    paths: Vec<String>,
    tags: Vec<String>,
    state: &'static str,
    snapshot: Option<String>,
    problems: u64,
    error: Option<String>,
}

impl Row {
    fn new(Item { snapshot: old, state }: &Item) -> Self {
        let (name, snapshot) = match state {
            State::Pending => ("pending", None),
            State::Imported(outcome) => ("imported", Some(outcome.snapshot)),
            State::Present(import) => ("present", Some(import.id)),
            State::Forgotten(id) => ("forgotten", Some(*id)),
            State::Failed(_) => ("failed", None),
        };
        Self {
            original: old.id.clone(),
            name: old.name.clone(),
            taken_ms: old.taken_at.0,
            host: old.host.clone(),
            paths: old.sources.iter().map(|path| path.to_string_lossy().into_owned()).collect(),
            tags: old.tags.clone(),
            state: name,
            snapshot: snapshot.map(|id| id.to_string()),
            problems: if let State::Imported(outcome) = state { outcome.problems.count } else { 0 },
            error: if let State::Failed(error) = state { Some(error.to_string()) } else { None },
        }
    }
}

/// Prints the result and returns the exit code. `stop` is the reason if the import stopped early.
pub(super) fn print(
    history: &dyn History,
    items: &[Item],
    stop: Option<&CliError>,
    dry_run: bool,
    output: Output,
) -> Exit {
    let snapshots: Vec<Row> = items.iter().map(Row::new).collect();
    let count = |state: &str| snapshots.iter().filter(|row| row.state == state).count() as u64;
    let [imported, present, forgotten, pending, failed] =
        ["imported", "present", "forgotten", "pending", "failed"].map(count);
    let stored = |item: &Item| if let State::Imported(outcome) = &item.state { outcome.stats.bytes_stored } else { 0 };
    let bytes_stored = items.iter().map(stored).sum();
    let has_problems = snapshots.iter().any(|row| row.problems > 0);
    let failure = match stop {
        Some(error) => Some(JobFailure::new(error.code, error.to_string())),
        None if failed > 0 => {
            Some(JobFailure::new("invalid", format!("{} could not be imported", human::counted(failed, "snapshot"))))
        }
        None => None,
    };
    let mut summary = if dry_run {
        format!("Would import {}", human::counted(pending, "snapshot"))
    } else {
        format!("Imported {} and stored {}", human::counted(imported, "snapshot"), human::bytes(bytes_stored))
    };
    let left = if dry_run { 0 } else { pending };
    for (count, label) in [(present, "already imported"), (forgotten, "forgotten"), (failed, "failed"), (left, "left")]
    {
        if count > 0 {
            summary.push_str(&format!("; {} {label}", human::count(count)));
        }
    }
    let skipped = present + forgotten;
    let has_failed = failure.is_some();
    let program = history.program();
    let report = Report { program, dry_run, snapshots, imported, skipped, pending, failed, bytes_stored, failure };
    output.result(report, || format!("{}\n{summary}.", table(items, dry_run)));
    if forgotten > 0 {
        output.note("A snapshot whose import was forgotten is imported again only if you name it with --snapshot.");
    }
    if let Some(losses) = history.losses().filter(|_| imported > 0 || dry_run && pending > 0) {
        output.note(losses);
    }
    if items.windows(2).any(|pair| pair[0].snapshot.host != pair[1].snapshot.host) {
        output.note(
            "These snapshots are of several hosts. Choose one with --host: after --all-hosts, `latest` selects the \
             newest of any host.",
        );
    }
    if imported > 0 {
        output.note("Imports do not expire until an admin runs `nuthatch snapshot retention CLIENT --accept-imports`.");
    }
    match stop {
        Some(error) if output.is_json() => error.hint.iter().for_each(|hint| output.note(hint)),
        Some(error) => output.error(error),
        None => {}
    }
    match (has_failed, has_problems) {
        (true, _) => Exit::Failed,
        (false, true) => Exit::FileErrors,
        (false, false) => Exit::Success,
    }
}

fn table(items: &[Item], dry_run: bool) -> String {
    let row = |Item { snapshot, state }: &Item| {
        let result = match state {
            State::Pending if dry_run => "would be imported".into(),
            State::Pending => "not imported yet".into(),
            State::Imported(outcome) => format!("imported as {}", outcome.snapshot.short()),
            State::Present(import) => format!("already imported as {}", import.id.short()),
            State::Forgotten(id) => format!("forgotten as {}", id.short()),
            State::Failed(_) => "failed".into(),
        };
        let paths: Vec<String> = snapshot.sources.iter().map(safe_path).collect();
        let name = safe(&snapshot.name).into_owned();
        let host = safe(&snapshot.host).into_owned();
        vec![name, human::time(snapshot.taken_at), host, result, paths.join(" ")]
    };
    let mut rows = vec![["ORIGINAL", "TIME", "HOST", "RESULT", "PATHS"].map(String::from).to_vec()];
    rows.extend(items.iter().map(row));
    // Borg does not list the paths of its archives.
    if items.iter().all(|item| item.snapshot.sources.is_empty()) {
        rows.iter_mut().for_each(|row| row.truncate(4));
    }
    human::columns(&rows, &[])
}
