//! The warning that a snapshot is blank or much smaller than an earlier one, or that a hold keeps an earlier one.

use actors_client::{Reader, snapshots, snapshots::Shrinkage};
use control::snapshots::Contents;
use node_host::{human, text::safe};
use protocol::{format::tree::Entry, path::Path, replicated::SnapshotRecord};
use repo::{Kind, RepoError};

use crate::terminal::output::Output;

/// The earlier ones of `all` snapshots with data that `chosen` lacks. With a path, only those count in which it is a
/// directory: the size of a snapshot says nothing about one file that both have.
pub async fn find(
    reader: &mut dyn Reader,
    all: &[SnapshotRecord],
    chosen: &SnapshotRecord,
    path: Option<&Path>,
    output: Output,
) -> Vec<Shrinkage> {
    Box::pin(try_find(reader, all, chosen, path)).await.unwrap_or_else(|error| {
        note_failure(chosen, &error, output);
        Vec::new()
    })
}

fn note_failure(chosen: &SnapshotRecord, error: &RepoError, output: Output) {
    output.note(&format!(
        "Warning: snapshot {} cannot be compared with earlier ones, which may have more files: {}",
        chosen.id.short(),
        safe(&error.full_message())
    ));
}

async fn try_find(
    reader: &mut dyn Reader,
    all: &[SnapshotRecord],
    chosen: &SnapshotRecord,
    path: Option<&Path>,
) -> Result<Vec<Shrinkage>, RepoError> {
    let found = snapshots::shrinkage(reader, all, chosen).await?;
    let Some(path) = path else { return Ok(found) };
    let mut with_path = Vec::new();
    for shrinkage in found {
        // The listing of anything but a directory is the path itself.
        let mut is_directory = true;
        let mut visit = |listed: &Path, _: &Entry| {
            is_directory = listed != path;
            false
        };
        let listed = reader.ls(&shrinkage.earlier, path.to_path_buf(), false, &mut visit).await;
        if is_directory && !listed.is_err_and(|error| error.kind == Kind::NotFound) {
            with_path.push(shrinkage);
        }
    }
    Ok(with_path)
}

/// The description of a finding, followed by the command that restores the earlier snapshot.
pub fn warning(chosen: &SnapshotRecord, shrinkage: &Shrinkage) -> String {
    format!(
        "Warning: {} To get its files, run `nuthatch restore {} DIRECTORY` with an empty directory.",
        describe(chosen, shrinkage),
        shrinkage.earlier.id.short()
    )
}

/// Names the earlier snapshot, and says why it matters.
pub fn describe(chosen: &SnapshotRecord, shrinkage: &Shrinkage) -> String {
    let size = |contents: Option<&Contents>| match contents {
        Some(contents) => format!(" ({}, {})", human::counted(contents.files, "file"), human::bytes(contents.bytes)),
        None => String::new(),
    };
    let earlier = &shrinkage.earlier;
    let reason = if earlier.is_held() { "is held, because it has data that later ones lack" } else { "is much larger" };
    format!(
        "Files may be missing from snapshot {}{}. Snapshot {} from {}{} {reason}.",
        chosen.id.short(),
        size(shrinkage.after.as_ref()),
        earlier.id.short(),
        human::time(earlier.taken_at()),
        size(shrinkage.before.as_ref()),
    )
}
