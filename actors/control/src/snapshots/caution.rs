//! The facts that a user must learn together with a selected snapshot.
//!
//! `actors_client::snapshots::cautions` detects them, and `node_session::selection::wording` words them for every
//! command and page.

use protocol::{
    format::guest::DiskDoubt,
    ids::SnapshotId,
    job::JobName,
    path::PathBuf,
    replicated::{AlarmMark, SnapshotRecord},
    time::UnixMillis,
};

use super::UnreadableReason;

/// A reason why a snapshot may not have the files that the user expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotCaution {
    /// An earlier snapshot has data that this one lacks.
    Loss(Box<DataLoss>),
    /// Nobody has examined the snapshot for a loss, because the storage does not answer.
    Uncompared(SnapshotId),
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
    /// The files come from an older snapshot, because the newer one found the folder empty or unreadable.
    FilledFromOlder(OlderForPath),
    /// This job backs up a part of the folders, and has no snapshot at the moment.
    JobAbsent(JobName),
    /// A snapshot that may have a part of the folders cannot be read, for this reason.
    PartUnreadable(String),
    /// This snapshot has a part of the folders, and cannot be listed together with the others.
    PartElsewhere(SnapshotId),
    /// A later backup has found that a guest's disk in this snapshot may have outdated blocks.
    DoubtfulDisk(Box<DiskDoubt>),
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
    /// The alarm that the later snapshot comes after. Without one, it lacks only a source, a disk or excluded files.
    pub alarm: Option<AlarmMark>,
    /// The last snapshot of its series before the loss, unless the series began later.
    pub earlier: Option<SnapshotRecord>,
    /// The snapshot that lacks the data.
    pub later: SnapshotId,
    /// The evidence, if the two could be compared.
    pub files: Option<LostFiles>,
}

/// The files of an earlier snapshot that a later one has replaced or lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LostFiles {
    /// Their number.
    pub count: u64,
    /// Whether the comparison has stopped early, so that there may be more.
    pub is_lower_bound: bool,
    /// The first few.
    pub examples: Vec<PathBuf>,
}

impl SnapshotCaution {
    /// Whether the user does not get all files that they have asked for.
    pub fn is_incomplete(&self) -> bool {
        matches!(self, Self::Withheld | Self::PartUnreadable(_) | Self::PartElsewhere(_) | Self::DoubtfulDisk(_))
    }

    /// The loss that this caution reports, if it is one.
    pub fn loss(&self) -> Option<&DataLoss> {
        if let Self::Loss(loss) = self { Some(loss) } else { None }
    }

    /// The same, if that makes "the newest" ambiguous, so that a person has to choose a moment.
    pub fn alarming_loss(&self) -> Option<&DataLoss> {
        self.loss().filter(|loss| loss.alarm.is_some())
    }
}

impl DataLoss {
    /// The id of the earlier snapshot.
    pub fn earlier_id(&self) -> Option<SnapshotId> {
        self.earlier.as_ref().map(|earlier| earlier.id)
    }
}
