//! The `snapshot diff` command.

use control::snapshots::SnapshotRef;
use node_host::{human, text::listed_path};
use node_session::{
    error::{CliError, CommandExit},
    options::paths,
    reader::{ReadArgs, ReaderSession},
    render::json_lines::json_line,
    terminal::{
        json_help,
        output::{CommandOutput, print_line},
    },
};
use protocol::path::PathBuf;
use repo::{ChangeKind, DiffSummary, MoveEnd, MoveFinder, Moves, PathChange, RepoErrorKind};
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{file_size, kind_name_and_letter};

/// Show the differences between two snapshots.
///
/// `latest` and `latest~N` mean all jobs together. Without arguments, the machine is compared with its state at the
/// previous backup of the job `main`, and with --job the last two backups of that job are compared.
///
/// Each changed path is printed with a sign: + added, - removed, M content modified, U only metadata changed (mode,
/// owner, time or extended attributes), T type changed, R moved or renamed. A moved directory has one line, followed by
/// what else has changed in it.
///
/// A change inside a directory does not count as a change of the
/// directory. Sizes follow the path: the data that it has gained (+) or lost (-), for a directory with all that is in
/// it. The running time depends on the number of differences, not on the size of the snapshots.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
pub struct SnapshotDiffArgs {
    /// The first snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "BEFORE", requires = "after")]
    before: Option<SnapshotRef>,
    /// The second snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "AFTER")]
    after: Option<SnapshotRef>,
    /// The absolute path in the snapshots to compare. `latest` and `latest~N` then mean snapshots that have it.
    #[arg(default_value = "/", value_parser = paths::parser())]
    path: PathBuf,
    #[command(flatten)]
    read: ReadArgs,
}

fn help() -> String {
    let help = json_help::with_keys::<ChangeInfo>(
        "\
Examples:
  nuthatch diff
  nuthatch diff --job photos
  nuthatch snapshot diff latest~7 latest
  nuthatch snapshot diff 3fa9 latest /etc

With --json, each change is one object on its own line. `change` is added,
removed, modified, metadata or type. In `path`, bytes that are not UTF-8 are
replaced. `total_size` is that of a directory that was added or removed.

A move is listed as its removed and added entries, and counts in their totals.
Those whose content is the same have `moved_to` or `moved_from`.",
    );
    json_help::with_keys::<SnapshotDiffReport>(&format!("{help}\n\nThe last line has the totals:"))
}

#[derive(Serialize, JsonSchema)]
struct ChangeInfo {
    change: &'static str,
    path: String,
    kind: Option<&'static str>,
    size: Option<u64>,
    size_before: Option<u64>,
    bytes_added: u64,
    bytes_removed: u64,
    total_size: Option<u64>,
    moved_from: Option<String>,
    moved_to: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotDiffReport {
    added: u64,
    removed: u64,
    modified: u64,
    metadata: u64,
    #[serde(rename = "type")]
    types: u64,
    bytes_added: u64,
    bytes_removed: u64,
}

/// Runs `snapshot diff`.
pub async fn run(args: SnapshotDiffArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = args.read.open(output).await?;
    let done = Box::pin(diff(&session, args, output)).await;
    session.close(done).await
}

async fn diff(session: &ReaderSession, args: SnapshotDiffArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let paths = std::slice::from_ref(&args.path);
    let is_bare = args.before.is_none();
    let before = session.resolve_state(&args.before.unwrap_or(SnapshotRef::BeforeLatest(1)).into(), paths).await?;
    let after = session.resolve_state(&args.after.unwrap_or(SnapshotRef::Latest).into(), paths).await?;
    if is_bare {
        let [first, second] = [&before, &after].map(|state| human::time(state.newest().taken_at()));
        output.status(&format!("Comparing the files of {first} with those of {second}"));
    }
    let (before, after) = (session.tree_of(before).await?, session.tree_of(after).await?);
    let view = before.view_with(&after, &session.catalog).await?;
    let (before, after) = (&before.snapshot, &after.snapshot);

    // The other end of a move may come later in the walk, so a first pass finds the moves.
    let mut finder = MoveFinder::default();
    let mut record = |change: &PathChange<'_>| {
        finder.record(change);
        true
    };
    // The second pass reports damage, after the changes that come before it.
    if let Err(error) = repo::compare_snapshots(&view, before, after, &args.path, &mut record).await
        && !matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound)
    {
        return Err(error.into());
    }
    let moves = finder.finish();

    let mut totals = TextTotals::default();
    let mut visit = |change: &PathChange<'_>| {
        if output.is_json() {
            return json_line(change_info(change, &moves));
        }
        totals.lines_of(change, &moves).iter().all(|line| print_line(line))
    };
    let summary = repo::compare_snapshots(&view, before, after, &args.path, &mut visit).await?;

    let DiffSummary {
        added,
        removed,
        modified,
        metadata_changed: metadata,
        type_changed: types,
        bytes_added,
        bytes_removed,
    } = summary;
    let report = SnapshotDiffReport { added, removed, modified, metadata, types, bytes_added, bytes_removed };
    output.result(report, || totals.text());
    Ok(CommandExit::Success)
}

fn name_and_sign(difference: ChangeKind) -> (&'static str, char) {
    match difference {
        ChangeKind::Added => ("added", '+'),
        ChangeKind::Removed => ("removed", '-'),
        ChangeKind::Modified => ("modified", 'M'),
        ChangeKind::Metadata => ("metadata", 'U'),
        ChangeKind::Type => ("type", 'T'),
    }
}

fn change_info(change: &PathChange<'_>, moves: &Moves) -> ChangeInfo {
    let moved = moves.other_end(change).filter(|end| end.change != Some(ChangeKind::Modified));
    let other_path = moved.map(|end| end.other_path.to_string_lossy().into_owned());
    let (moved_from, moved_to) = if change.kind == ChangeKind::Added { (other_path, None) } else { (None, other_path) };
    ChangeInfo {
        change: name_and_sign(change.kind).0,
        path: change.path.to_string_lossy().into_owned(),
        kind: change.after.or(change.before).map(|entry| kind_name_and_letter(&entry.what).0),
        size: change.after.and_then(|entry| file_size(&entry.what)),
        size_before: change.before.and_then(|entry| file_size(&entry.what)),
        bytes_added: change.bytes_added,
        bytes_removed: change.bytes_removed,
        total_size: change.directory_added.or(change.directory_removed).map(|size| size.bytes),
        moved_from,
        moved_to,
    }
}

/// The totals of the printed lines, in which a move counts once.
#[derive(Default)]
struct TextTotals {
    changes: DiffSummary,
    moved: u64,
}

impl TextTotals {
    /// Returns the lines of a change, and counts them. A move is shown at its new path.
    fn lines_of(&mut self, change: &PathChange<'_>, moves: &Moves) -> Vec<String> {
        let entry = change.after.or(change.before);
        let is_directory = entry.is_some_and(|entry| kind_name_and_letter(&entry.what).1 == 'd');
        let path = listed_path(change.path, is_directory);
        let moved_bytes = moves.moved_bytes(change);
        self.changes.bytes_added += change.bytes_added.saturating_sub(moved_bytes);
        self.changes.bytes_removed += change.bytes_removed.saturating_sub(moved_bytes);

        let Some(MoveEnd { other_path, is_carried, change: further_change, other_bytes }) = moves.other_end(change)
        else {
            self.changes.count(change.kind);
            return vec![format!("{} {path}{}", name_and_sign(change.kind).1, sizes_text(change, moved_bytes))];
        };
        let mut lines = Vec::new();
        if change.kind == ChangeKind::Removed {
            return lines;
        }
        if !is_carried {
            self.moved += 1;
            lines.push(format!("R {} -> {path}", listed_path(other_path, is_directory)));
        }
        if let Some(kind) = further_change {
            self.changes.count(kind);
            // The two versions of a moved file are not compared piece by piece, so each counts in full, as in the totals.
            let is_modified = kind == ChangeKind::Modified;
            let sizes = if is_modified { gain_and_loss_text(change.bytes_added, other_bytes) } else { String::new() };
            lines.push(format!("{} {path}{sizes}", name_and_sign(kind).1));
        }
        lines
    }

    fn text(&self) -> String {
        let Self { changes, moved } = *self;
        if changes == DiffSummary::default() && moved == 0 {
            return "No differences".into();
        }
        let moved = if moved == 0 { String::new() } else { format!("{} moved, ", human::count(moved)) };
        format!(
            "\n{} added, {} removed, {moved}{} modified, {} changed in metadata, {} changed in type\n{} of data added, {} removed",
            human::count(changes.added),
            human::count(changes.removed),
            human::count(changes.modified),
            human::count(changes.metadata_changed),
            human::count(changes.type_changed),
            human::bytes(changes.bytes_added),
            human::bytes(changes.bytes_removed),
        )
    }
}

/// The data that a path has gained and lost, without that which has moved into or out of it.
fn sizes_text(change: &PathChange<'_>, moved_bytes: u64) -> String {
    let added = change.directory_added.map_or(change.bytes_added, |size| size.bytes).saturating_sub(moved_bytes);
    let removed = change.directory_removed.map_or(change.bytes_removed, |size| size.bytes).saturating_sub(moved_bytes);
    gain_and_loss_text(added, removed)
}

fn gain_and_loss_text(added: u64, removed: u64) -> String {
    match (added, removed) {
        (0, 0) => String::new(),
        (_, 0) => format!("  (+{})", human::bytes(added)),
        (0, _) => format!("  (-{})", human::bytes(removed)),
        _ => format!("  (+{}, -{})", human::bytes(added), human::bytes(removed)),
    }
}
