//! Resolves an address to the state of its folders, and words the parts of other snapshots for commands and pages.

use std::time::Duration;

use actors_client::snapshots::{FolderReach, FolderSearch, FolderState, StateLayer};
use clap::ValueEnum as _;
use control::snapshots::{Moment, SnapshotAddress, SnapshotCaution, SnapshotFilter, SnapshotRef, is_same_job};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::{
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{PathRegion, RepoError, RepoErrorKind};
use schemars::JsonSchema;
use serde::Serialize;

use super::target::OverwriteMode;
use crate::{
    advice::ShellWord,
    command,
    error::CliError,
    reader::ReaderSession,
    selection::{CautionLevel, CautionWording, moment},
};

/// The number of paths that a sentence names.
const PATHS_NAMED_MAX: usize = 3;
/// The most paths in an advised command. A pattern can exclude more files than a command line holds.
const PATHS_ADVISED_MAX: usize = 20;
/// The time for which the search for other jobs may delay a command that reads one snapshot anyway.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(20);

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
    pub fn of(part: &StateLayer) -> Self {
        Self {
            snapshot: part.record.id.to_string(),
            taken_ms: part.record.taken_at().0,
            job: part.job.as_ref().map(ToString::to_string),
            paths: part.region.roots().map(|path| path.to_string_lossy().into_owned()).collect(),
        }
    }
}

/// The snapshots that an address of `restore` or `dump` means.
pub struct ResolvedFolders {
    /// The snapshot that the address names.
    pub snapshot: SnapshotRecord,
    /// The absolute paths that the command reads.
    pub folders: Vec<PathBuf>,
    /// Whether the address asks for the folders whichever jobs hold them, and not for one snapshot.
    pub is_whole: bool,
    /// The state to restore. Unless the folders are wanted whole, it has no parts.
    pub state: FolderState,
    /// Otherwise, this has the parts of the other jobs.
    unread: FolderState,
}

impl ResolvedFolders {
    /// Resolves an address, and shows the cautions. `paths` are absolute, and default to the path of the address.
    /// After an alarm, a person has to choose the moment.
    pub async fn of(session: &ReaderSession, address: &SnapshotAddress, paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut selection = session.select(address, paths).await?;
        let is_by_id = matches!(address.snapshot, SnapshotRef::IdPrefix(_));
        let filter = if is_by_id { &SnapshotFilter::default() } else { session.catalog.filter() };
        let named = if paths.is_empty() { address.path.as_slice() } else { paths };
        let is_whole =
            !is_by_id && !filter.names_snapshots() && (!named.is_empty() || filter.moment() == Moment::LastGood);
        let folders = if named.is_empty() { vec!["/".into()] } else { named.to_vec() };
        let reach = match address.snapshot {
            _ if filter.names_snapshots() => FolderReach::Completed,
            SnapshotRef::Latest => FolderReach::Latest,
            _ => FolderReach::ItsMoment,
        };

        let records = session.catalog.records().await?;
        let selected = &selection.snapshot;
        let search = FolderSearch { records: &records, filter, selected, folders: &folders, reach };
        let mut reader = session.catalog.lock_reader().await?;
        let mut state = FolderState::default();
        let mut unread = FolderState::default();
        if is_whole {
            state = search.run(&mut **reader).await;
            // A newer snapshot that has become a part is not passed over.
            let is_part = |id| state.parts.iter().chain(&state.left_out).any(|part| part.record.id == id);
            selection.cautions.retain(|caution| match caution {
                SnapshotCaution::PathPartlyInNewer(older) => !is_part(older.newer),
                _ => true,
            });
            selection.cautions.append(&mut state.cautions);
        } else if records.iter().any(|other| !is_same_job(other, selected)) {
            unread.moment = search.moment(&**reader);
            match tokio::time::timeout(ADVICE_TIMEOUT, search.run(&mut **reader)).await {
                Ok(found) => unread = found,
                Err(_) => unread.error = Some(RepoError::new(RepoErrorKind::Retry, "the storage does not answer")),
            }
            unread.parts.retain(|part| !is_same_job(&part.record, selected));
            // One warning names them all, and the restore that it advises gives their commands.
            if !unread.parts.is_empty() {
                unread.parts.append(&mut unread.left_out);
            }
        }

        drop(reader);
        if session.has_chosen_moment(address, &selection.cautions).await? {
            return Box::pin(Self::of(session, address, paths)).await;
        }

        let selected = session.cautions.accept(selection, &address.snapshot);
        let snapshot = state.take_only_part().unwrap_or_else(|| selected.clone());
        if snapshot.id != selected.id && is_same_job(&snapshot, &selected) {
            session.cautions.show_worded(filled_warning(&selected, &snapshot));
        }
        Ok(Self { snapshot, folders, is_whole, state, unread })
    }

    /// The parts that are restored only by the id of their snapshot, each with the state that has it.
    pub fn left_out(&self) -> impl Iterator<Item = (&FolderState, &StateLayer)> {
        [&self.state, &self.unread].into_iter().flat_map(|state| state.left_out.iter().map(move |part| (state, part)))
    }

    /// Whether a warning of [`Self::warn`] or a part names this snapshot's series.
    pub fn mentions(&self, other: &SnapshotRecord) -> bool {
        let parts = self.state.parts.iter().chain(&self.unread.parts).chain(self.left_out().map(|(_, part)| part));
        parts.map(|part| part.record.commit.series).any(|series| series == other.commit.series)
    }

    /// Warns of all that the command lacks, except for the parts that are left out. `start` and `paths` are the path of
    /// the address and the values of `--path`.
    pub fn warn(&self, session: &ReaderSession, start: Option<&Path>, paths: &[PathBuf]) {
        for warning in state_warnings(&self.state) {
            session.cautions.show_worded(warning);
        }
        if self.unread.parts.is_empty() && self.unread.error.is_none() {
            return;
        }

        let mut restore =
            command!("nuthatch restore latest:{} DIRECTORY", ShellWord::path(start.unwrap_or(Path::new("/"))));
        for path in paths {
            restore = restore.words("--path").arg(ShellWord::path(path));
        }
        if let Some(value) = moment::at_value(self.unread.moment) {
            restore = restore.words("--at").arg(value);
        }
        let describe = |part: &StateLayer| format!("{} has {}", named_job(part), named_paths(part));
        let mut parts: Vec<String> = self.unread.parts.iter().take(PATHS_NAMED_MAX).map(describe).collect();
        if self.unread.parts.len() > parts.len() || self.unread.error.is_some() {
            parts.push("other snapshots may have more".into());
        }
        let text = format!(
            "Snapshot {} is of one job only: {}. To get the files of all jobs, {}.",
            self.snapshot.id.short(),
            parts.join("; "),
            session.cautions.advise(restore)
        );
        let warning =
            CautionWording { kind: "part_in_other_job", level: CautionLevel::Warning, text, alternative: None };
        session.cautions.show_worded(warning);
    }
}

/// The warnings about the snapshots that a state lacks, because they cannot be read or did not exist at its moment.
pub fn state_warnings(state: &FolderState) -> Vec<CautionWording> {
    let absent = state.absent_jobs.iter().map(moment::absent_job_warning);
    state.error.as_ref().map(unchecked_warning).into_iter().chain(absent).collect()
}

fn named_paths(part: &StateLayer) -> String {
    let outermost = PathRegion::of(part.region.roots().map(PathBuf::from));
    let mut named: Vec<String> = outermost.roots().take(PATHS_NAMED_MAX).map(safe_path).collect();
    let rest = outermost.roots().count() - named.len();
    if rest > 0 {
        named.push(human::counted(rest as u64, "more path"));
    }
    named.join(", ")
}

fn named_job(part: &StateLayer) -> String {
    part.job.as_ref().map_or_else(|| "another job".to_owned(), |job| format!("the job {job}"))
}

/// The sentence for a part that is restored too. Its files are as old as their own snapshot.
pub fn supplied_note(part: &StateLayer) -> CautionWording {
    let text = format!(
        "Snapshot {} from {}, of {}, supplies {}.",
        part.record.id.short(),
        human::time(part.record.taken_at()),
        named_job(part),
        named_paths(part)
    );
    CautionWording { kind: "part_from_other_job", level: CautionLevel::Note, text, alternative: None }
}

/// The warning for a part that is left out.
pub fn lacking_warning(part: &StateLayer) -> CautionWording {
    let text = format!("The version of {} that {} has is left out.", named_paths(part), named_job(part));
    CautionWording { kind: "part_in_other_job", level: CautionLevel::Warning, text, alternative: Some(part.record.id) }
}

/// The warning for a folder that is taken from an older snapshot as a whole, because its disk may have been missing.
fn filled_warning(empty: &SnapshotRecord, older: &SnapshotRecord) -> CautionWording {
    let text = format!(
        "Snapshot {} found this folder empty or unreadable, so its files come from snapshot {} from {}.",
        empty.id.short(),
        older.id.short(),
        human::time(older.taken_at())
    );
    CautionWording { kind: "emptied", level: CautionLevel::Warning, text, alternative: None }
}

/// The warning for a search that has failed.
fn unchecked_warning(error: &RepoError) -> CautionWording {
    let text = format!(
        "Files that only another job backs up may be missing, because a snapshot cannot be read: {}",
        escape_controls(&error.full_message())
    );
    CautionWording { kind: "other_job_unreadable", level: CautionLevel::Warning, text, alternative: None }
}

/// The values of `--path` that select exactly a part below `start`, unless there are too many. No paths can select a
/// part that has another snapshot's paths inside it.
pub fn exact_paths(part: &StateLayer, start: &Path) -> Option<Vec<PathBuf>> {
    if part.region.roots().any(|root| part.region.has_border_below(root)) {
        return None;
    }
    paths_of_roots(part, start)
}

/// The paths below `start` at which a part begins, unless there are too many.
fn paths_of_roots(part: &StateLayer, start: &Path) -> Option<Vec<PathBuf>> {
    let depth = start.components().count();
    let roots = part.region.roots().filter(|root| *root != start).take(PATHS_ADVISED_MAX + 1);
    let paths: Vec<PathBuf> = roots.map(|root| root.components().skip(depth).collect()).collect();
    (paths.len() <= PATHS_ADVISED_MAX).then_some(paths)
}

/// The options of a restore that the command for a left-out part repeats.
pub struct RepeatedRestore<'a> {
    /// The path of the address.
    pub start: Option<&'a Path>,
    /// The destination.
    pub target: &'a Path,
    /// The value of `--overwrite`.
    pub overwrite: OverwriteMode,
    /// Whether it has `--delete`.
    pub deletes: bool,
    /// The values of `--include`.
    pub include: &'a [String],
    /// The values of `--exclude`.
    pub exclude: &'a [String],
}

impl RepeatedRestore<'_> {
    /// Warns of a part of `state` that is left out, and gives the command that adds it.
    pub fn warn_of(&self, session: &ReaderSession, state: &FolderState, part: &StateLayer) {
        let start = self.start.unwrap_or(Path::new("/"));
        let mut snapshot = part.record.id.short().to_string();
        let mut paths = exact_paths(part, start);
        let mut at = None;
        // An id would also select the paths of other snapshots inside the part, whereas `latest` tells them apart.
        if paths.is_none() && !part.region.contains(start) {
            paths = paths_of_roots(part, start);
            if paths.is_some() {
                snapshot = "latest".into();
                at = moment::at_value(state.moment);
            }
        }

        let target = ShellWord::path(self.target);
        let mut restore = match self.start {
            Some(start) => command!("nuthatch restore {}:{} {}", snapshot, ShellWord::path(start), target),
            None => command!("nuthatch restore {} {}", snapshot, target),
        };
        // Without those paths, the command selects more than the part, so it must not replace or delete anything.
        let overwrite = if paths.is_some() { self.overwrite } else { OverwriteMode::Never };
        let caveat = if paths.is_some() { "" } else { " That keeps existing files, and may bring back deleted ones." };
        if self.deletes && paths.is_some() {
            restore = restore.words("--delete");
        }
        for path in paths.unwrap_or_else(|| state.folders_of(part, start)) {
            restore = restore.words("--path").arg(ShellWord::path(&path));
        }
        if let Some(value) = at {
            restore = restore.words("--at").arg(value);
        }
        for (option, patterns) in [("--include", self.include), ("--exclude", self.exclude)] {
            for pattern in patterns {
                restore = restore.words(option).arg(pattern.as_str());
            }
        }
        if let Some(mode) = overwrite.to_possible_value() {
            restore = restore.words("--overwrite").arg(mode.get_name());
        }

        let warning = lacking_warning(part);
        let restore = session.cautions.with_reader_options(restore);
        let text = format!("{} To restore that too, run {restore}.{caveat}", warning.text);
        session.cautions.show_worded(CautionWording { text, alternative: None, ..warning });
    }
}
