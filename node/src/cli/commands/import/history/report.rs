//! The result of importing a history, as a table or as JSON.

use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    render::run_result::RunFailureJson,
    terminal::output::CommandOutput,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    ImportableHistory,
    plan::{ImportState, PlannedImport},
};

/// The JSON output of an import of a history.
#[derive(Serialize, JsonSchema)]
pub struct HistoryImportReport {
    program: &'static str,
    dry_run: bool,
    snapshots: Vec<ImportedSnapshotJson>,
    imported: u64,
    skipped: u64,
    pending: u64,
    failed: u64,
    bytes_stored: u64,
    #[serde(flatten)]
    failure: Option<RunFailureJson>,
}

#[derive(Serialize, JsonSchema)]
struct ImportedSnapshotJson {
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

impl ImportedSnapshotJson {
    fn new(PlannedImport { snapshot: old, state }: &PlannedImport) -> Self {
        let (name, snapshot) = match state {
            ImportState::Pending => ("pending", None),
            ImportState::Imported(outcome) => ("imported", Some(outcome.snapshot_id)),
            ImportState::AlreadyImported(import) => ("present", Some(import.id)),
            ImportState::Forgotten(id) => ("forgotten", Some(*id)),
            ImportState::Failed(_) => ("failed", None),
        };
        Self {
            original: old.id.clone(),
            name: old.name.clone(),
            taken_ms: old.taken_at.0,
            host: old.host.clone(),
            paths: old
                .stored_paths
                .as_ref()
                .unwrap_or(&old.sources)
                .iter()
                .map(|path| path.to_string_lossy().into_owned())
                .collect(),
            tags: old.tags.clone(),
            state: name,
            snapshot: snapshot.map(|id| id.to_string()),
            problems: if let ImportState::Imported(outcome) = state { outcome.problems.count } else { 0 },
            error: if let ImportState::Failed(error) = state { Some(error.to_string()) } else { None },
        }
    }
}

/// The number of snapshots in each state, and the bytes that their import has stored.
#[derive(Default)]
struct ImportCounts {
    imported: u64,
    present: u64,
    forgotten: u64,
    pending: u64,
    failed: u64,
    bytes_stored: u64,
}

impl ImportCounts {
    fn of(items: &[PlannedImport]) -> Self {
        let mut counts = Self::default();
        for item in items {
            match &item.state {
                ImportState::Pending => counts.pending += 1,
                ImportState::AlreadyImported(_) => counts.present += 1,
                ImportState::Forgotten(_) => counts.forgotten += 1,
                ImportState::Failed(_) => counts.failed += 1,
                ImportState::Imported(outcome) => {
                    counts.imported += 1;
                    counts.bytes_stored += outcome.stats.bytes_stored;
                }
            }
        }
        counts
    }

    fn summary(&self, dry_run: bool) -> String {
        let mut summary = if dry_run {
            format!("Would import {}", human::counted(self.pending, "snapshot"))
        } else {
            let imported = human::counted(self.imported, "snapshot");
            format!("Imported {imported} and stored {}", human::bytes(self.bytes_stored))
        };
        let left = if dry_run { 0 } else { self.pending };
        let others = [
            (self.present, "already imported"),
            (self.forgotten, "forgotten"),
            (self.failed, "failed"),
            (left, "left"),
        ];
        for (count, label) in others {
            if count > 0 {
                summary += &format!("; {} {label}", human::count(count));
            }
        }
        summary
    }
}

/// Prints the result and returns the exit code. `stop` is the reason if the import stopped early.
pub(super) fn print(
    history: &dyn ImportableHistory,
    items: &[PlannedImport],
    stop: Option<&CliError>,
    dry_run: bool,
    output: CommandOutput,
) -> CommandExit {
    let counts = ImportCounts::of(items);
    let snapshots: Vec<ImportedSnapshotJson> = items.iter().map(ImportedSnapshotJson::new).collect();
    let has_problems = snapshots.iter().any(|row| row.problems > 0);
    let failure = failure(stop, counts.failed);
    let has_failed = failure.is_some();
    let report = HistoryImportReport {
        program: history.program(),
        dry_run,
        snapshots,
        imported: counts.imported,
        skipped: counts.present + counts.forgotten,
        pending: counts.pending,
        failed: counts.failed,
        bytes_stored: counts.bytes_stored,
        failure,
    };
    output.result(report, || format!("{}\n{}.", table(items, dry_run), counts.summary(dry_run)));
    print_notes(history, items, &counts, dry_run, output);

    if let Some(error) = stop {
        if !output.is_json() {
            output.error(error);
        } else if let Some(hint) = &error.hint {
            output.note(hint);
        }
    }
    if has_failed {
        CommandExit::Failed
    } else if has_problems {
        CommandExit::FileErrors
    } else {
        CommandExit::Success
    }
}

fn failure(stop: Option<&CliError>, failed: u64) -> Option<RunFailureJson> {
    if let Some(error) = stop {
        return Some(RunFailureJson::new(error.code, error.to_string()));
    }
    let message = format!("{} could not be imported", human::counted(failed, "snapshot"));
    (failed > 0).then(|| RunFailureJson::new(ErrorCode::Invalid, message))
}

fn print_notes(
    history: &dyn ImportableHistory,
    items: &[PlannedImport],
    counts: &ImportCounts,
    dry_run: bool,
    output: CommandOutput,
) {
    if counts.forgotten > 0 {
        output.note("A snapshot whose import was forgotten is imported again only if you name it with --snapshot.");
    }
    let imports_any = counts.imported > 0 || (dry_run && counts.pending > 0);
    if imports_any && let Some(losses) = history.export_limitations() {
        output.note(losses);
    }
    if items.windows(2).any(|pair| pair[0].snapshot.host != pair[1].snapshot.host) {
        output.note(
            "These snapshots are of several hosts. Choose one with --host: after --all-hosts, `latest` selects the \
             newest of any host.",
        );
    }
    if counts.imported > 0 {
        output.note(&format!(
            "Imports do not expire until an admin runs {}.",
            command!("nuthatch snapshot retention CLIENT --accept-imports")
        ));
    }
}

fn table(items: &[PlannedImport], dry_run: bool) -> String {
    let row = |PlannedImport { snapshot, state }: &PlannedImport| {
        let result = match state {
            ImportState::Pending if dry_run => "would be imported".into(),
            ImportState::Pending => "not imported yet".into(),
            ImportState::Imported(outcome) => format!("imported as {}", outcome.snapshot_id.short()),
            ImportState::AlreadyImported(import) => format!("already imported as {}", import.id.short()),
            ImportState::Forgotten(id) => format!("forgotten as {}", id.short()),
            ImportState::Failed(_) => "failed".into(),
        };
        let paths: Vec<String> =
            snapshot.stored_paths.as_ref().unwrap_or(&snapshot.sources).iter().map(safe_path).collect();
        let name = escape_controls(&snapshot.name).into_owned();
        let host = escape_controls(&snapshot.host).into_owned();
        vec![name, human::time(snapshot.taken_at), host, result, paths.join(" ")]
    };
    let mut rows = vec![["ORIGINAL", "TIME", "HOST", "RESULT", "PATHS"].map(String::from).to_vec()];
    rows.extend(items.iter().map(row));
    // Borg does not list the paths of its archives.
    if items.iter().all(|item| item.snapshot.sources.is_empty()) {
        for row in &mut rows {
            row.truncate(4);
        }
    }
    human::columns(&rows, &[])
}
