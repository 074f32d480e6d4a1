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

/// The newest held one of `all` snapshots that precedes `chosen` in its series. It reads no manifest.
pub fn hold_before<'a>(all: impl Iterator<Item = &'a SnapshotRecord>, chosen: &SnapshotRecord) -> Option<Shrinkage> {
    let in_series = all.filter(|snapshot| snapshot.commit.series == chosen.commit.series);
    let held = in_series.filter(|snapshot| snapshot.is_held() && snapshot.taken_at() < chosen.taken_at());
    let earlier = held.max_by_key(|snapshot| snapshot.taken_at())?;
    Some(Shrinkage { earlier: earlier.clone(), before: None, after: None, is_replaced: false })
}

/// The description of a finding, followed by the command that restores the earlier snapshot.
pub fn warning(chosen: &SnapshotRecord, shrinkage: &Shrinkage) -> String {
    format!(
        "Warning: {} To get its files, run `nuthatch restore {} DIRECTORY` with an empty directory.",
        describe(chosen, shrinkage),
        shrinkage.earlier.id.short()
    )
}

/// Whether no source, no file and little data seems to be gone, so that only replaced data explains a hold.
fn is_as_large(before: &Contents, after: &Contents) -> bool {
    after.sources == before.sources && after.files >= before.files && after.bytes >= before.bytes.div_ceil(2)
}

/// Names the earlier snapshot, and says why it matters.
pub fn describe(chosen: &SnapshotRecord, shrinkage: &Shrinkage) -> String {
    // A user's part of a snapshot has no statistics, so it seems to have no files.
    let has_figures = shrinkage.before.iter().chain(&shrinkage.after).any(|contents| contents.files > 0);
    let size = |contents: Option<&Contents>| match contents.filter(|_| has_figures) {
        Some(contents) => format!(" ({}, {})", human::counted(contents.files, "file"), human::bytes(contents.bytes)),
        None => String::new(),
    };
    let earlier = &shrinkage.earlier;
    let reason = if earlier.is_held() {
        "is held, because it has data that later ones lack"
    } else if shrinkage.is_replaced {
        "is the last one before most of the data was stored anew, as after ransomware or a domain rotation"
    } else {
        "is much larger"
    };
    let loss = match shrinkage.before.as_ref().zip(shrinkage.after.as_ref()).filter(|_| has_figures) {
        Some((before, after)) if earlier.is_held() && is_as_large(before, after) => {
            "Most of the data seems to have been replaced in"
        }
        Some(_) => "Files may be missing from",
        None => "Files may be missing or replaced in",
    };
    format!(
        "{loss} snapshot {}{}. Snapshot {} from {}{} {reason}.",
        chosen.id.short(),
        size(shrinkage.after.as_ref()),
        earlier.id.short(),
        human::time(earlier.taken_at()),
        size(shrinkage.before.as_ref()),
    )
}
