//! Pruning: an admin's instructions, the steps of a run, and its results.
//!
//! `docs/design/pruning.md` explains the steps and why their order matters.

use serde::{Deserialize, Serialize};

use super::SeriesSummary;
use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::{ClientId, ClusterId, LeaseId, RepositoryId},
    limits,
    names::ObjectName,
    time::UnixMillis,
};

/// The settings of a prune run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneOptions {
    /// Do not wait a day before deleting, and give up the uploads of interrupted backups.
    pub now: bool,
    /// Delete although the storage does not delay deletion.
    pub irreversible: bool,
    /// Delete the data of commits that are in the storage and not in the ledger.
    pub ignore_unknown: bool,
    /// Repack until at most this percentage of the stored chunk bytes is unused. On a bucket, the default value
    /// also leaves the packs that are more than half needed.
    pub max_unused: u8,
}

impl Default for PruneOptions {
    fn default() -> Self {
        Self { now: false, irreversible: false, ignore_unknown: false, max_unused: 10 }
    }
}

/// An admin's instruction about one storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PruneAction {
    /// Prune every week.
    Enable(PruneOptions),
    /// Stop pruning, and cancel any run that has not begun to delete.
    Disable,
    /// Prune once.
    Run(PruneOptions),
    /// Measure the usage, and what a run would free. Nothing is deleted.
    Measure(PruneOptions),
    /// Index all packs again, because deleted objects were brought back.
    Reindex,
}

/// A `PruneAction` as an admin signs it (`sign::PRUNE`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneStatement {
    /// The cluster that it is meant for.
    pub cluster: ClusterId,
    /// The ledger's incarnation, so that it cannot be replayed after a rebuild.
    pub incarnation: u32,
    /// The storage.
    pub repository: RepositoryId,
    /// One more than the number of statements about this storage, so that it cannot be replayed.
    pub number: u64,
    /// The instruction.
    pub action: PruneAction,
    /// Room to grow.
    pub more: Extensions,
}

impl PruneStatement {
    const WHAT: &str = "statement about pruning";

    /// Signs it.
    pub fn sign(&self, admin: &Signer) -> Signed {
        Signed::new(admin, sign::PRUNE, codec::encode(self))
    }

    /// Checks the signature and decodes it. The caller checks the author's role.
    pub fn verify(signed: &Signed) -> Result<Self, DecodeError> {
        let statement: Self = signed.verify_and_decode(Self::WHAT, sign::PRUNE)?;
        statement.more.check_critical(Self::WHAT, &[]).map(|()| statement)
    }
}

/// One step of a run in one repository and domain. Variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PruneStep {
    /// Purges forgotten snapshots whose grace period has ended. Refused while a batch is open.
    Purge {
        /// Their client.
        client: ClientId,
        /// The entry number of the policy amendment by which expired ones were evaluated again.
        policy: u64,
        /// Their sequence numbers.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        snapshots: Vec<u64>,
    },
    /// Gives up uploads that never became a snapshot.
    Abandon {
        /// Clients whose interrupted backups will not be resumed.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        clients: Vec<ClientId>,
        /// Leases whose commit objects are in the storage and are not snapshots.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        commits: Vec<LeaseId>,
    },
    /// Opens the batch or adds to it. From now on these packs are left out of every published segment.
    Retire {
        /// The packs.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        packs: Vec<ObjectName>,
        /// Bytes that were copied out of them.
        copied: u64,
        /// Whether the run left work for another batch.
        more: bool,
    },
    /// Records that no published segment names a retired pack any more.
    Fence,
    /// Takes packs out of the batch, because they are needed after all.
    Spare {
        /// The packs.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        packs: Vec<ObjectName>,
    },
    /// Allows the deletion of the batch. It cannot be undone.
    Condemn,
    /// Ends the run and closes the batch.
    Finish {
        /// Objects that were deleted.
        objects: u64,
        /// Their bytes.
        bytes: u64,
        /// Whether a prune record names all snapshots that were purged so far.
        is_recorded: bool,
        /// Whether another run follows at once.
        more: bool,
        /// The reason why the run stopped early, for a person.
        problem: Option<String>,
    },
    /// Reports how far the run has come.
    Progress(PruneProgress),
    /// Drops the records of old purged snapshots, except those that the ledger still needs.
    Drop {
        /// Their client.
        client: ClientId,
        /// Their sequence numbers.
        #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
        snapshots: Vec<u64>,
        /// The summary of their series, if they have comparisons that the stored one does not include.
        summary: Option<SeriesSummary>,
    },
}

/// The current activity of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneProgress {
    /// The activity, for a person.
    pub activity: String,
    /// Items that are done.
    pub done: u64,
    /// Items in all; 0 if they are not counted.
    pub total: u64,
    /// An error that persists although the run is retried, for a person.
    pub error: Option<String>,
}

/// Sums over prune runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneTotals {
    /// Snapshots that were purged.
    pub snapshots: u64,
    /// Packs and index segments that were deleted.
    pub objects: u64,
    /// Their bytes.
    pub bytes_deleted: u64,
    /// Bytes that repacking wrote.
    pub bytes_copied: u64,
}

impl PruneTotals {
    /// The part that was added after `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            snapshots: self.snapshots.saturating_sub(earlier.snapshots),
            objects: self.objects.saturating_sub(earlier.objects),
            bytes_deleted: self.bytes_deleted.saturating_sub(earlier.bytes_deleted),
            bytes_copied: self.bytes_copied.saturating_sub(earlier.bytes_copied),
        }
    }

    /// Bytes by which the repository became smaller.
    pub fn bytes_freed(&self) -> u64 {
        self.bytes_deleted.saturating_sub(self.bytes_copied)
    }
}

/// The result of a finished run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReport {
    /// The decided time at which it ended.
    pub at: UnixMillis,
    /// Its work.
    pub totals: PruneTotals,
    /// The reason why it stopped early, for a person.
    pub problem: Option<String>,
}

/// The space that one domain takes in one repository. All sizes are bytes after compression and encryption.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The time of the measurement.
    pub at: UnixMillis,
    /// The ledger's count of committed bytes at that time.
    pub committed: u64,
    /// Snapshots that are not forgotten.
    pub snapshots: u64,
    /// Forgotten snapshots that cannot be purged yet.
    pub snapshots_forgotten: u64,
    /// Forgotten snapshots that the next run purges.
    pub snapshots_due: u64,
    /// All packs and index segments.
    pub stored: u64,
    /// Chunks that the snapshots need, each counted once.
    pub live: u64,
    /// The same, counted once for every file and snapshot that has them.
    pub referenced: u64,
    /// Chunks that only the forgotten snapshots need.
    pub forgotten: u64,
    /// The amount by which the next run makes the repository smaller.
    pub freeable: u64,
    /// The amount that it copies to get there.
    pub to_copy: u64,
    /// Unneeded chunks that stay, because their packs are mostly in use.
    pub unused: u64,
    /// Unneeded chunks that stay, because a running or interrupted backup may use them.
    pub pending: u64,
    /// Packs that stay, because their table of contents cannot be read.
    pub unreadable: u64,
    /// The reason why a run would stop, for a person.
    pub blocked: Option<String>,
}

/// The space that one client's snapshots take in one repository.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientUsage {
    /// Bytes of chunks that no other client needs.
    pub own: u64,
    /// Bytes of chunks that other clients need too.
    pub shared: u64,
    /// The sequence number of the last commit that was measured.
    pub through: u64,
}

/// A part of a measurement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Measurement {
    /// The figures of some clients.
    Clients(Vec<(ClientId, ClientUsage)>),
    /// The figures of the domain, which end the measurement.
    Domain {
        /// The number of the statement that asked for it, or 0.
        request: u64,
        /// The figures, or the reason why there are none.
        result: Result<Box<Usage>, String>,
    },
}
