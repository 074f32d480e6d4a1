//! The ledger's record of what a copy lacks, which is normally nothing. Cluster version 10.

use serde::{Deserialize, Serialize};

use super::Suspect;
use crate::{
    codec,
    ids::{ClientId, SnapshotId},
    limits,
    names::ObjectKey,
    time::UnixMillis,
};

/// The exceptions to the rule that a copy has everything from before its last round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyDamage {
    /// The objects that are corrupt in the copy, and then those that it lacks because the primary has lost them.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COPY_DAMAGED_OBJECTS_MAX }, _, _>")]
    pub objects: Vec<Suspect>,
    /// The number of further such objects, for which the list has no space.
    pub unlisted_objects: u64,
    /// The snapshots that lack data in the copy.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COPY_SNAPSHOT_RANGES_MAX }, _, _>")]
    pub snapshots: Vec<SnapshotRange>,
    /// Whether that list has no space for all of them.
    pub has_unlisted_snapshots: bool,
    /// The objects that were found corrupt since that check, so that their effect is unknown.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COPY_UNCHECKED_OBJECTS_MAX }, _, _>")]
    pub unchecked: Vec<ObjectKey>,
}

impl CopyDamage {
    /// Whether an object is listed as missing or corrupt.
    pub fn has_object(&self, key: &ObjectKey) -> bool {
        self.unchecked.contains(key) || self.objects.iter().any(|object| object.key == *key)
    }

    /// The listed objects, checked or not.
    pub fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.objects.iter().map(|object| object.key).chain(self.unchecked.iter().copied())
    }
}

/// Consecutive snapshots of a client. A lost pack usually affects all snapshots between two changes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRange {
    /// The client.
    pub client: ClientId,
    /// The sequence number of the first snapshot.
    pub first: u64,
    /// That of the last.
    pub last: u64,
}

/// The effect of a copy's damage on the snapshots that are listed now. Replies carry it, and the ledger does not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyShortfall {
    /// The start of the copy's last round.
    pub began: UnixMillis,
    /// The time before which it can restore every snapshot.
    pub complete_until: UnixMillis,
    /// The number of snapshots from before that round that it cannot restore.
    pub snapshots: u64,
    /// The number of those that are whole in the primary, so that a round would complete them.
    pub curable: u64,
    /// Whether it is known to lack every object that the primary has lost.
    pub is_exhausted: bool,
}

/// Backups that a copy has returned to the primary, and that the cluster does not list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnedBackups {
    /// The time of their return.
    pub at: UnixMillis,
    /// Their number.
    pub count: u64,
    /// The newest, each with the name of its machine.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COPY_RETURNED_BACKUPS_MAX }, _, _>")]
    pub newest: Vec<(String, SnapshotId)>,
}
