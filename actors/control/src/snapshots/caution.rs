//! The facts that a user must learn together with a selected snapshot.
//!
//! `actors_client::snapshots::cautions` detects them, and `node_session::selection::wording` words them for every
//! command and page.

use protocol::{
    format::tree::EntryContent, ids::SnapshotId, path::PathBuf, replicated::SnapshotRecord, time::UnixMillis,
};

use super::{SnapshotContents, UnreadableReason};
use crate::retention::thresholds::is_lost;

/// A reason why a snapshot may not have the files that the user expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotCaution {
    /// An earlier snapshot has data that this one lacks.
    Loss(Box<DataLoss>),
    /// The search for losses has failed.
    Uncompared {
        /// The selected snapshot.
        snapshot: SnapshotId,
        /// The reason.
        error: String,
    },
    /// Newer snapshots exist, but this reader cannot read them.
    NewerUnreadable {
        /// Their number.
        count: u64,
        /// The reason.
        obstacle: UnreadableReason,
    },
    /// The list of snapshots is from an orchestrator that cannot reach a quorum, so newer ones may exist.
    NoQuorum,
    /// The reader has a share that was made to follow later backups, and no longer can.
    ShareStopped,
    /// The reader shows only the files of a local user.
    OwnFilesOnly,
    /// An operation has left out entries for that reason.
    Withheld,
    /// The snapshot is a checkpoint of a longer backup.
    Partial(SnapshotId),
    /// The snapshot was purged, and is read from what is left of it.
    Purged(SnapshotId),
    /// A clone of this machine created the snapshot.
    OfClone(SnapshotId),
    /// This newer snapshot was skipped, because a clone of this machine created it.
    SkippedClone(SnapshotId),
    /// This machine has no record of creating the newest complete snapshot, although no clone is known.
    UnknownOrigin(SnapshotId),
    /// The filter had no effect, because the snapshot was named by its id.
    FilterIgnored(SnapshotId),
    /// An older snapshot was selected, because the newest of its job does not contain the path.
    PathOnlyInOlder(OlderForPath),
    /// An older snapshot was selected, because a newer one holds only a part of the path.
    PathPartlyInNewer(OlderForPath),
}

/// A choice of `latest:PATH` that has passed over a newer snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OlderForPath {
    /// The path of the address.
    pub path: PathBuf,
    /// The snapshot that was passed over.
    pub newer: SnapshotId,
    /// The selected snapshot.
    pub selected: SnapshotId,
    /// The time of the selected snapshot.
    pub at: UnixMillis,
}

/// Data that an earlier snapshot has and a later one lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataLoss {
    /// The evidence.
    pub kind: LossKind,
    /// The snapshot that has the data.
    pub earlier: SnapshotRecord,
    /// The snapshot that lacks it.
    pub later: SnapshotId,
    /// The contents of the earlier snapshot, unless its manifest is unreadable.
    pub before: Option<SnapshotContents>,
    /// The same for the later one.
    pub after: Option<SnapshotContents>,
    /// Whether the earlier snapshot itself follows a loss, as when files were encrypted and then deleted. No advice may
    /// lead to it then.
    pub follows_loss: bool,
}

/// The evidence for a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossKind {
    /// The orchestrators hold the earlier snapshot.
    Held,
    /// The earlier snapshot is much larger.
    Shrank,
    /// The backup after the earlier snapshot stored most of the data anew.
    Replaced,
    /// The earlier snapshot is the last one before some that look attacked.
    Attacked,
}

impl SnapshotCaution {
    /// The loss that this caution reports, if it is one.
    pub fn loss(&self) -> Option<&DataLoss> {
        if let Self::Loss(loss) = self { Some(loss) } else { None }
    }
}

impl DataLoss {
    /// Whether the loss can affect one path, given its entries in the earlier and in the later snapshot.
    pub fn affects(&self, before: Option<&EntryContent>, after: Option<&EntryContent>) -> bool {
        match (before, after) {
            (None, _) => false,
            // The size of a snapshot says nothing about an edit of one file.
            (Some(EntryContent::File { len: before, .. }), Some(EntryContent::File { len: after, .. }))
                if self.kind == LossKind::Shrank =>
            {
                is_lost(*before, *after)
            }
            _ => before != after,
        }
    }

    /// Whether the later snapshots lack only a source, a disk or excluded files.
    pub fn is_gap(&self) -> bool {
        self.kind == LossKind::Held && !self.earlier.is_held_for_loss()
    }

    /// Whether no source, no file and little data seems to be gone.
    pub fn has_kept_its_size(&self) -> bool {
        let Some((before, after)) = self.before.as_ref().zip(self.after.as_ref()) else { return false };
        after.sources == before.sources && after.files >= before.files && !is_lost(before.bytes, after.bytes)
    }
}
