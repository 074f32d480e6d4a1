//! Words the parts of a restored folder that other jobs hold, for commands and pages.

use actors_client::snapshots::{FolderPart, FolderPartSearch, FolderParts, SnapshotCatalog};
use clap::ValueEnum as _;
use control::snapshots::{SnapshotAddress, SnapshotRef};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::RepoError;
use schemars::JsonSchema;
use serde::Serialize;

use super::target::OverwriteMode;
use crate::{
    advice::ShellWord,
    command,
    selection::{CautionLevel, CautionWording},
};

/// The number of paths that a sentence names.
const PATHS_NAMED_MAX: usize = 3;
/// The most paths in an advised command. A pattern can exclude more files than a command line holds.
const PATHS_ADVISED_MAX: usize = 20;

/// A restored part in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct RestoredPart {
    snapshot: String,
    taken_ms: u64,
    job: Option<String>,
    paths: Vec<String>,
}

impl RestoredPart {
    /// Describes a part.
    pub fn of(part: &FolderPart) -> Self {
        Self {
            snapshot: part.snapshot.id.to_string(),
            taken_ms: part.snapshot.taken_at().0,
            job: part.job.as_ref().map(ToString::to_string),
            paths: part.region.roots().map(|path| path.to_string_lossy().into_owned()).collect(),
        }
    }
}

/// Runs a [`FolderPartSearch`] in a catalog.
pub async fn find(
    catalog: &SnapshotCatalog,
    selected: &SnapshotRecord,
    folders: &[PathBuf],
    is_within_sources: bool,
) -> Result<FolderParts, RepoError> {
    let records = catalog.records().await?;
    let search =
        FolderPartSearch { records: &records, until: catalog.filter().until, selected, folders, is_within_sources };
    let mut reader = catalog.lock_reader().await?;
    Ok(search.run(&mut **reader).await)
}

/// Whether an address asks for these folders whichever jobs hold them, and not for one snapshot or job.
pub fn wants_whole_folders(catalog: &SnapshotCatalog, address: &SnapshotAddress, folders: &[PathBuf]) -> bool {
    let filter = catalog.filter();
    let is_by_id = matches!(address.snapshot, SnapshotRef::IdPrefix(_));
    let is_narrowed = is_by_id || filter.job.is_some() || filter.needs_manifest();
    !is_narrowed && !folders.is_empty()
}

fn named_paths(part: &FolderPart) -> String {
    let mut named: Vec<String> = part.region.roots().take(PATHS_NAMED_MAX).map(safe_path).collect();
    let rest = part.region.roots().count() - named.len();
    if rest > 0 {
        named.push(human::counted(rest as u64, "more path"));
    }
    named.join(", ")
}

fn named_job(part: &FolderPart) -> String {
    part.job.as_ref().map_or_else(|| "another job".to_owned(), |job| format!("the job {job}"))
}

/// The sentence for a part that is restored too. Its files are as old as their own snapshot.
pub fn supplied_note(part: &FolderPart) -> CautionWording {
    let text = format!(
        "Snapshot {} from {}, of {}, supplies {}.",
        part.snapshot.id.short(),
        human::time(part.snapshot.taken_at()),
        named_job(part),
        named_paths(part)
    );
    CautionWording { kind: "part_from_other_job", level: CautionLevel::Note, text, alternative: None }
}

/// The warning for a part that is left out.
pub fn lacking_warning(part: &FolderPart) -> CautionWording {
    let text = format!("This snapshot lacks {}, which {} backs up.", named_paths(part), named_job(part));
    CautionWording {
        kind: "part_in_other_job",
        level: CautionLevel::Warning,
        text,
        alternative: Some(part.snapshot.id),
    }
}

/// The warning for a search that has failed.
pub fn unchecked_warning(error: &RepoError) -> CautionWording {
    let text = format!(
        "Files that only another job backs up may be missing, because a snapshot cannot be read: {}",
        escape_controls(&error.full_message())
    );
    CautionWording { kind: "other_job_unreadable", level: CautionLevel::Warning, text, alternative: None }
}

/// The values of `--path` that select exactly a part below `start`, unless there are too many.
pub fn exact_paths(part: &FolderPart, start: &Path) -> Option<Vec<PathBuf>> {
    let depth = start.components().count();
    let roots = part.region.roots().filter(|root| *root != start).take(PATHS_ADVISED_MAX + 1);
    let paths: Vec<PathBuf> = roots.map(|root| root.components().skip(depth).collect()).collect();
    (paths.len() <= PATHS_ADVISED_MAX).then_some(paths)
}

/// The warning for one of `parts`, with the command that adds it to a restore of `start` into `target`.
pub fn lacking_with_command(
    parts: &FolderParts,
    part: &FolderPart,
    start: Option<&Path>,
    target: &Path,
    overwrite: Option<OverwriteMode>,
) -> CautionWording {
    let id = part.snapshot.id.short();
    let mut restore = match start {
        Some(start) => command!("nuthatch restore {}:{} {}", id, ShellWord::path(start), ShellWord::path(target)),
        None => command!("nuthatch restore {} {}", id, ShellWord::path(target)),
    };
    let start = start.unwrap_or(Path::new("/"));
    let (paths, overwrite, caveat) = match exact_paths(part, start) {
        Some(paths) => (paths, overwrite, ""),
        None => {
            let caveat = " That also brings back the files that were deleted since that snapshot.";
            (parts.folders_of(part, start), Some(OverwriteMode::Never), caveat)
        }
    };
    for path in &paths {
        restore = restore.words("--path").arg(ShellWord::path(path));
    }
    if let Some(mode) = overwrite.and_then(|mode| mode.to_possible_value()) {
        restore = restore.words("--overwrite").arg(mode.get_name());
    }

    let warning = lacking_warning(part);
    let text = format!("{} To restore that too, run {restore}.{caveat}", warning.text);
    CautionWording { text, alternative: None, ..warning }
}
