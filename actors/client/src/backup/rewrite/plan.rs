//! The plan of a rewrite: the snapshots that have its paths, and what becomes of each.
//!
//! Any reader can make a plan, so a holder of the recovery kit can check a rewrite on another machine.

use std::collections::BTreeSet;

use protocol::{ids::SnapshotId, path::PathBuf, replicated::SnapshotRecord};
use repo::RepoError;

use super::planner::{ClientFacts, make_plan};
use crate::SnapshotReader;

/// The state of a rewrite.
#[derive(Debug, Clone, Default)]
pub struct RewritePlan {
    /// The paths to remove.
    pub paths: Vec<PathBuf>,
    /// The patterns whose matches are removed too.
    pub patterns: Vec<String>,
    /// The first of the paths that they match in any snapshot.
    pub matched_paths: BTreeSet<PathBuf>,
    /// The patterns that match in no snapshot.
    pub unmatched_patterns: Vec<String>,
    /// The listed snapshots that have or may have a removed path, oldest first.
    pub affected: Vec<AffectedSnapshot>,
    /// The forgotten or expired originals that are not yet purged, with their checked replacements. A replacement is not
    /// purged either, but may be forgotten too.
    pub unlisted_pairs: Vec<(SnapshotRecord, SnapshotRecord)>,
    /// The other forgotten or expired snapshots that are not yet purged, and have or may have a removed path. They need
    /// no replacement.
    pub unlisted_originals: Vec<SnapshotRecord>,
    /// The paths that no snapshot has, and that no rewrite has removed.
    pub unknown_paths: Vec<PathBuf>,
    /// The paths that a job's newest backup of their location has. Unless they are deleted, its next one has them too.
    pub in_newest_backup: BTreeSet<PathBuf>,
    /// Further names of the removed files in any snapshot, under which their contents stay.
    pub other_names: BTreeSet<PathBuf>,
    /// Those of them that are hard links.
    pub other_links: BTreeSet<PathBuf>,
    /// Whether the other names are unknown, because too many files are removed.
    pub has_too_many_files_to_search: bool,
}

/// A snapshot that has or may have a removed path.
#[derive(Debug, Clone)]
pub struct AffectedSnapshot {
    /// Its record.
    pub record: SnapshotRecord,
    /// The number of files that are removed from it.
    pub files: u64,
    /// Their length.
    pub bytes: u64,
    /// The next step for it.
    pub state: RewriteState,
}

/// The next step for an affected snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewriteState {
    /// It needs a replacement.
    Pending,
    /// This snapshot is its correct replacement, so it can be forgotten.
    Replaced(Box<SnapshotRecord>),
    /// It can be forgotten without a replacement. It has no other sources, or is a part of a backup that was completed.
    Dispensable,
    /// This snapshot claims to replace it, and is damaged or differs by more or less than the paths.
    Mismatched(SnapshotId),
    /// It must be neither rewritten nor forgotten at present.
    Refused(RewriteRefusal),
}

/// The reason why a snapshot is not rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RewriteRefusal {
    /// It lacks data, or cannot be read.
    Damaged,
    /// An open share reads it.
    Shared,
    /// It is a part of a backup that has not been completed.
    Unfinished,
    /// It is a part of a backup, which gets no replacement, and somebody has pinned it.
    PinnedPart,
    /// It is in a former storage, or was made under a former identity, so nothing can be committed beside it.
    Elsewhere,
}

impl RewritePlan {
    /// Examines the snapshots of any reader. Such a plan does not know the client's shares.
    pub async fn of<R: SnapshotReader + ?Sized>(
        reader: &mut R,
        paths: &[PathBuf],
        patterns: &[String],
    ) -> Result<Self, RepoError> {
        Box::pin(make_plan(reader, paths, patterns, ClientFacts::default())).await
    }

    /// The affected snapshots that are in this state.
    pub fn in_state(&self, state: &RewriteState) -> Vec<&SnapshotRecord> {
        self.affected.iter().filter(|affected| affected.state == *state).map(|affected| &affected.record).collect()
    }

    /// The listed originals with their replacements.
    pub fn listed_pairs(&self) -> Vec<(&SnapshotRecord, &SnapshotRecord)> {
        let mut pairs = Vec::new();
        for AffectedSnapshot { record, state, .. } in &self.affected {
            if let RewriteState::Replaced(replacement) = state {
                pairs.push((record, &**replacement));
            }
        }
        pairs
    }

    /// All originals that are not yet purged, listed or not, with their replacements. The oldest comes first.
    pub fn unpurged_pairs(&self) -> Vec<(&SnapshotRecord, &SnapshotRecord)> {
        let mut pairs = self.listed_pairs();
        pairs.extend(self.unlisted_pairs.iter().map(|(original, replacement)| (original, replacement)));
        pairs.sort_by_key(|(original, _)| original.taken_at());
        pairs
    }

    /// The snapshots that can be forgotten now.
    pub fn forgettable(&self) -> Vec<&SnapshotRecord> {
        let is_done = |affected: &&AffectedSnapshot| {
            matches!(affected.state, RewriteState::Replaced(_) | RewriteState::Dispensable)
        };
        self.affected.iter().filter(is_done).map(|affected| &affected.record).collect()
    }

    /// The first original with a wrong replacement, and that replacement.
    pub fn first_mismatch(&self) -> Option<(SnapshotId, SnapshotId)> {
        self.affected.iter().find_map(|affected| match affected.state {
            RewriteState::Mismatched(replacement) => Some((affected.record.id, replacement)),
            _ => None,
        })
    }
}
