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
use repo::{ChangeKind, DiffSummary, PathChange};
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{file_size, kind_name_and_letter};

/// Show the differences between two snapshots.
///
/// Each changed path is printed with a sign: + added, - removed, M content modified, U only metadata changed (mode,
/// owner, time or extended attributes), T type changed. A change inside a directory does not count as a change of the
/// directory. Sizes follow the path: the data that it has gained (+) or lost (-), for a directory with all that is in
/// it. The running time depends on the number of differences, not on the size of the snapshots.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
pub struct SnapshotDiffArgs {
    /// The first snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "BEFORE")]
    before: SnapshotRef,
    /// The second snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "AFTER")]
    after: SnapshotRef,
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
  nuthatch snapshot diff latest~1 latest
  nuthatch snapshot diff 3fa9 latest /etc

With --json, each change is one object on its own line. `change` is added,
removed, modified, metadata or type. In `path`, bytes that are not UTF-8 are
replaced. `total_size` is that of a directory that was added or removed.",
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
    let before = session.resolve(&args.before.into(), paths).await?;
    let after = session.resolve(&args.after.into(), paths).await?;
    let mut visit = |change: &PathChange<'_>| {
        if output.is_json() { json_line(change_info(change)) } else { print_line(&change_text(change)) }
    };
    let summary = session.catalog.lock_reader().await?.diff(&before, &after, args.path, &mut visit).await?;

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
    output.result(report, || summary_text(&summary));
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

fn change_text(change: &PathChange<'_>) -> String {
    let entry = change.after.or(change.before);
    let is_directory = entry.is_some_and(|entry| kind_name_and_letter(&entry.what).1 == 'd');
    let added = change.directory_added.map_or(change.bytes_added, |size| size.bytes);
    let removed = change.directory_removed.map_or(change.bytes_removed, |size| size.bytes);
    let sizes = match (added, removed) {
        (0, 0) => String::new(),
        (_, 0) => format!("  (+{})", human::bytes(added)),
        (0, _) => format!("  (-{})", human::bytes(removed)),
        _ => format!("  (+{}, -{})", human::bytes(added), human::bytes(removed)),
    };
    format!("{} {}{sizes}", name_and_sign(change.kind).1, listed_path(change.path, is_directory))
}

fn change_info(change: &PathChange<'_>) -> ChangeInfo {
    ChangeInfo {
        change: name_and_sign(change.kind).0,
        path: change.path.to_string_lossy().into_owned(),
        kind: change.after.or(change.before).map(|entry| kind_name_and_letter(&entry.what).0),
        size: change.after.and_then(|entry| file_size(&entry.what)),
        size_before: change.before.and_then(|entry| file_size(&entry.what)),
        bytes_added: change.bytes_added,
        bytes_removed: change.bytes_removed,
        total_size: change.directory_added.or(change.directory_removed).map(|size| size.bytes),
    }
}

fn summary_text(summary: &DiffSummary) -> String {
    let DiffSummary {
        added,
        removed,
        modified,
        metadata_changed: metadata,
        type_changed: types,
        bytes_added,
        bytes_removed,
    } = *summary;
    if added + removed + modified + metadata + types == 0 {
        return "No differences".into();
    }
    format!(
        "\n{} added, {} removed, {} modified, {} changed in metadata, {} changed in type\n{} of data added, {} removed",
        human::count(added),
        human::count(removed),
        human::count(modified),
        human::count(metadata),
        human::count(types),
        human::bytes(bytes_added),
        human::bytes(bytes_removed),
    )
}
