//! The ledger's record of what a copy lacks, which is normally nothing. Cluster version 10.

use serde::{Deserialize, Serialize};

use super::{LocationState, Suspect};
use crate::{
    codec,
    ids::{ClientId, SnapshotId},
    limits,
    names::ObjectKey,
    time::UnixMillis,
    wire::ClientStatus,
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

impl ClientStatus {
    const RETURNED: u32 = 92;

    /// Whether a copy has returned unlisted backups that may be newer than the client's snapshots.
    pub fn has_returned_backups(&self) -> bool {
        self.more.get(Self::RETURNED).is_some()
    }

    /// Marks the client for `has_returned_backups`.
    pub fn set_returned_backups(&mut self) {
        self.more.set(Self::RETURNED, &());
    }
}

impl LocationState {
    const DAMAGE: u32 = 6;
    const SHORTFALL: u32 = 8;
    const RETURNED: u32 = 10;

    /// The copy's damage, if any has ever been recorded.
    pub fn damage(&self) -> Option<CopyDamage> {
        self.more.read("location state", Self::DAMAGE).ok().flatten()
    }

    /// Replaces the record of the copy's damage.
    pub fn set_damage(&mut self, damage: &CopyDamage) {
        self.more.set(Self::DAMAGE, damage);
    }

    /// The effect of the copy's damage on its snapshots. Only the answer to `GetCopies` has it, and not from an older
    /// program.
    pub fn shortfall(&self) -> Option<CopyShortfall> {
        self.more.read("location state", Self::SHORTFALL).ok().flatten()
    }

    /// Adds the effect of the copy's damage to an answer.
    pub fn set_shortfall(&mut self, shortfall: &CopyShortfall) {
        self.more.set(Self::SHORTFALL, shortfall);
    }

    /// The last backups that the copy has returned, and that the cluster does not list.
    pub fn returned_backups(&self) -> Option<ReturnedBackups> {
        self.more.read("location state", Self::RETURNED).ok().flatten()
    }

    /// Replaces the record of the unlisted backups that the copy has returned.
    pub fn set_returned_backups(&mut self, backups: &ReturnedBackups) {
        self.more.set(Self::RETURNED, backups);
    }
}
