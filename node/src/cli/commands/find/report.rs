//! The parts of their output that `find` and `versions` have in common.

use actors_client::snapshots::SearchResults;
use control::snapshots::{NoMatch, SnapshotFilter};
use node_host::{
    human,
    text::{escape_controls, listed_path, safe_path},
};
use node_session::{
    advice::ShellWord,
    command,
    error::{CliError, CommandExit},
    reader::{ReadArgs, ReaderSession},
    selection::no_match_error,
    terminal::output::CommandOutput,
};
use protocol::replicated::{LossKind, SnapshotRecord};
use protocol::{format::tree::EntryContent, path::Path};
use repo::PathVersion;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cli::commands::snapshot::describe::{EntryInfo, escaped_path, file_size, labels_text};

/// The number of unreadable directories that are printed. JSON output has more.
const UNREADABLE_PRINTED_MAX: usize = 10;
const PAGER: &str = if cfg!(windows) { "more" } else { "less" };

/// One version of a path.
#[derive(Serialize, JsonSchema)]
pub struct VersionInfo {
    snapshot: Option<String>,
    snapshots: Vec<String>,
    first_taken_ms: Option<u64>,
    last_taken_ms: Option<u64>,
    #[serde(flatten)]
    entry: EntryInfo,
}

impl VersionInfo {
    pub fn new(results: &SearchResults, version: &PathVersion) -> Self {
        let times = || results.snapshots_of(version).map(|snapshot| snapshot.record.taken_at().0);
        Self {
            snapshot: results.snapshot_to_restore(version).map(|snapshot| snapshot.record.id.to_string()),
            snapshots: results.snapshots_of(version).map(|snapshot| snapshot.record.id.to_string()).collect(),
            first_taken_ms: times().next(),
            last_taken_ms: times().next_back(),
            entry: EntryInfo::new(&version.entry),
        }
    }
}

/// The extent of a search.
#[derive(Serialize, JsonSchema)]
pub struct SearchExtent {
    snapshots_searched: usize,
    unreadable: Vec<UnreadableInfo>,
}

#[derive(Serialize, JsonSchema)]
struct UnreadableInfo {
    snapshot: String,
    path: String,
    reason: String,
}

impl SearchExtent {
    pub fn new(results: &SearchResults) -> Self {
        let unreadable = results.unreadable.iter().map(|failure| UnreadableInfo {
            snapshot: failure.snapshot.to_string(),
            path: failure.path.to_string_lossy().into_owned(),
            reason: failure.error.full_message(),
        });
        Self { snapshots_searched: results.listing.len(), unreadable: unreadable.collect() }
    }
}

/// Fails if there was nothing to search, which must not look as if the file had never been backed up.
pub fn require_snapshots(results: &SearchResults, filter: &SnapshotFilter) -> Result<(), CliError> {
    match (results.listing.is_empty(), filter.is_empty()) {
        (false, _) => Ok(()),
        (true, false) => Err(no_match_error(filter)),
        (true, true) => Err(NoMatch::NoSnapshots.into()),
    }
}

/// Reports what could not be searched, and returns the exit code.
pub fn note_unreadable(results: &SearchResults, output: CommandOutput) -> CommandExit {
    if results.unreadable.is_empty() {
        return CommandExit::Success;
    }
    for failure in results.unreadable.iter().take(UNREADABLE_PRINTED_MAX) {
        output.note(&format!(
            "{}:{}: {}",
            failure.snapshot.short(),
            safe_path(&failure.path),
            escape_controls(&failure.error.full_message())
        ));
    }
    output.note(&format!(
        "The results may be incomplete, because parts of some snapshots cannot be read. Run {}.",
        command!("nuthatch verify")
    ));
    CommandExit::FileErrors
}

/// The size of a file, or a dash for anything else.
pub fn size_text(version: &PathVersion) -> String {
    file_size(&version.entry.what).map_or_else(|| "-".into(), human::bytes)
}

/// A path with a slash or a link target, and warnings about the snapshot that is offered.
pub fn path_text(results: &SearchResults, path: &Path, version: &PathVersion) -> String {
    let path = match &version.entry.what {
        EntryContent::Directory { .. } => listed_path(path, true),
        EntryContent::Symlink { target } => format!("{} -> {}", safe_path(path), escaped_path(target)),
        _ => safe_path(path),
    };
    format!("{path}{}", source_labels(results, version))
}

/// Warnings about the snapshot that is offered for a version, each in parentheses.
pub fn source_labels(results: &SearchResults, version: &PathVersion) -> String {
    let Some(source) = results.snapshot_to_restore(version) else { return String::new() };
    labels_text(&[
        (!source.record.commit.complete, "in a partial snapshot"),
        (!source.is_committed, "in an interrupted snapshot"),
        (!source.is_own, "by another machine"),
    ])
}

/// The version of the first path that an example restores: the one from before a loss, or else the newest.
pub fn example_version<'a>(results: &'a SearchResults, session: &ReaderSession) -> Option<(&'a Path, &'a PathVersion)> {
    let first = results.paths.first()?;
    let newest = first.versions.first()?;
    let version_in = |earlier: &SnapshotRecord| {
        first
            .versions
            .iter()
            .find(|version| results.snapshots_of(version).any(|snapshot| snapshot.record.id == earlier.id))
    };
    // After a deletion, a changed file is an ordinary edit.
    let is_attacked = results
        .snapshots_of(newest)
        .all(|listed| listed.record.alarm().is_some_and(|alarm| alarm.kind > LossKind::Deleted));
    let before_loss = session.cautions.listed_before_losses().iter().find_map(version_in);
    Some((&first.path, before_loss.filter(|_| is_attacked).unwrap_or(newest)))
}

/// The commands that bring a version back, indented and ready to be copied into a shell.
pub fn restore_commands(results: &SearchResults, path: &Path, version: &PathVersion, read: &ReadArgs) -> String {
    let id = results.snapshot_to_restore(version).map(|snapshot| snapshot.record.id.short()).unwrap_or_default();
    let path = ShellWord::path(path);
    let options = read.typed_options();
    let restore = command!("nuthatch restore {}:{} ./restored", id, path).words(&options);
    let mut text = format!("  {}", restore.line());
    if matches!(version.entry.what, EntryContent::File { .. }) {
        let dump = command!("nuthatch dump {}:{}", id, path).words(&options);
        text += &format!("\n  {} | {PAGER}", dump.line());
    }
    text
}
