//! Checks that a snapshot is the correct replacement of another.
//!
//! Invariant: every entry that does not lead to a removed path must be identical, including its references. The check
//! therefore covers all contents without reading them, and trusts nothing that the replacement says about itself.

use std::collections::BTreeSet;

use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
};

use super::{
    SnapshotRemoval, manifest_after_removal,
    trees::{RemovalEffect, RemovedPaths, record_omitted_names},
};
use crate::{
    diff::sides::{DirectoryPair, EntryPair},
    error::RepoError,
    view::{snapshot::Snapshot, trees::TreeReader},
};

/// Whether `candidate` equals `original` without the paths of `removal`. No file data is read, because equal entries
/// have equal references.
pub(super) async fn is_replacement(
    trees: &TreeReader,
    original: &Snapshot,
    removal: &SnapshotRemoval,
    candidate: &Snapshot,
) -> Result<bool, RepoError> {
    if !has_expected_metadata(original, removal, candidate) {
        return Ok(false);
    }

    let mut pending =
        vec![(original.manifest.root.clone(), candidate.manifest.root.clone(), removal.path_components()?)];
    while let Some((before, after, removed_paths)) = pending.pop() {
        let Some(mut directory_pair) = pair_if_same_metadata(before, after, &removed_paths) else { return Ok(false) };
        // Identical nodes are skipped, so a name that is never met is still in the candidate.
        let mut unseen_names: BTreeSet<Blob> = removed_paths.iter().map(|path| path[0].clone()).collect();
        while let Some(EntryPair { before, after }) = directory_pair.next_pair(trees).await? {
            // The candidate has an entry that the original lacks.
            let Some(before) = before else { return Ok(false) };
            unseen_names.remove(&before.name);
            match (RemovalEffect::of(&before.name, &removed_paths), after) {
                (RemovalEffect::Removed, None) => {}
                (RemovalEffect::Kept, Some(after)) if before == after => {}
                (RemovalEffect::Edited(removed_below), Some(after)) => pending.push((before, after, removed_below)),
                _ => return Ok(false),
            }
        }
        if !unseen_names.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Compares everything in the commits and manifests that a rewrite takes over.
fn has_expected_metadata(original: &Snapshot, removal: &SnapshotRemoval, candidate: &Snapshot) -> bool {
    let mut expected = manifest_after_removal(original, removal);
    // The caller compares the trees, and the replacement was written under a lease of its own.
    expected.root = candidate.manifest.root.clone();
    expected.lease_granted_at = candidate.manifest.lease_granted_at.or(expected.lease_granted_at);

    let commit = &candidate.commit;
    // A rewrite is committed as a complete import, so it holds no chunks of a partly read file.
    expected == candidate.manifest
        && commit.original_time.is_some()
        && commit.complete
        && commit.held.is_empty()
        && commit.series == original.commit.series
        && commit.coverage == original.commit.coverage
}

/// Returns the entries of two versions of a directory for comparison. `None` if either is not a directory, or if their
/// metadata differs by more than the record of the removed names.
fn pair_if_same_metadata(mut before: Entry, mut after: Entry, removed_paths: &RemovedPaths) -> Option<DirectoryPair> {
    record_omitted_names(&mut before, removed_paths);
    let (EntryContent::Directory { content: before_content }, EntryContent::Directory { content: after_content }) =
        (&mut before.what, &mut after.what)
    else {
        return None;
    };
    // Taking the contents out leaves only the metadata for the comparison below.
    let directory_pair = DirectoryPair::new(std::mem::take(before_content), std::mem::take(after_content));
    (before == after).then_some(directory_pair)
}
