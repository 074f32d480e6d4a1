//! Checks that a snapshot is the correct replacement of another.
//!
//! Invariant: every entry that does not lead to a removed path must be identical, including its references. The check
//! therefore covers all contents without reading them, and trusts nothing that the replacement says about itself.

use std::collections::BTreeSet;

use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, What},
};

use super::{
    Removal, manifest_without,
    trees::{Effect, Paths, omit},
};
use crate::{
    diff::sides::{Pair, Sides},
    error::RepoError,
    view::{snapshot::Snapshot, trees::TreeReader},
};

/// Whether `candidate` equals `original` without the paths of `removal`.
pub(super) async fn is_replacement(
    trees: &TreeReader,
    original: &Snapshot,
    removal: &Removal,
    candidate: &Snapshot,
) -> Result<bool, RepoError> {
    if !has_same_facts(original, removal, candidate) {
        return Ok(false);
    }

    let mut pending = vec![(original.manifest.root.clone(), candidate.manifest.root.clone(), removal.names()?)];
    while let Some((before, after, removed_paths)) = pending.pop() {
        let Some(mut directory_pair) = contents(before, after, &removed_paths) else { return Ok(false) };
        // Identical nodes are skipped, so a name that is never met is still in the candidate.
        let mut unseen_names: BTreeSet<Blob> = removed_paths.iter().map(|path| path[0].clone()).collect();
        while let Some(Pair { before, after }) = directory_pair.next(trees).await? {
            let Some(before) = before else { return Ok(false) };
            unseen_names.remove(&before.name);
            match (Effect::of(&before.name, &removed_paths), after) {
                (Effect::Removed, None) => {}
                (Effect::Kept, Some(after)) if before == after => {}
                (Effect::Edited(removed_below), Some(after)) => pending.push((before, after, removed_below)),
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
fn has_same_facts(original: &Snapshot, removal: &Removal, candidate: &Snapshot) -> bool {
    let mut expected = manifest_without(original, removal);
    expected.root = candidate.manifest.root.clone();
    if let Some(granted) = candidate.manifest.granted() {
        expected.set_granted(granted);
    }

    let commit = &candidate.commit;
    expected == candidate.manifest
        && commit.imported().is_some()
        && commit.complete
        && commit.held.is_empty()
        && commit.series == original.commit.series
        && commit.coverage() == original.commit.coverage()
}

/// Returns the entries of two versions of a directory for comparison. `None` if either is not a directory, or if their
/// metadata differs by more than the record of the removed names.
fn contents(mut before: Entry, mut after: Entry, removed_paths: &Paths) -> Option<Sides> {
    omit(&mut before, removed_paths);
    let (What::Directory { content: before_content }, What::Directory { content: after_content }) =
        (&mut before.what, &mut after.what)
    else {
        return None;
    };
    let directory_pair = Sides::new(std::mem::take(before_content), std::mem::take(after_content));
    (before == after).then_some(directory_pair)
}
