//! The ledger's state of each location of a storage, and the steps that change it.
//!
//! Invariant: only listings say what a location has. The state names just the few objects that it is known to lack.

use serde::{Deserialize, Serialize};

use super::{CopyDamage, CopyShortfall, ReturnedBackups};
use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::LeaseId,
    limits,
    names::ObjectKey,
    record::Slot,
    time::UnixMillis,
    wire::LockStatus,
};

/// The work that a requested run does besides its round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    /// Whether to sweep, even if pruning is disabled or the round fails. The delay still applies.
    pub prune: bool,
    /// Whether to read and verify every object.
    pub read: bool,
}

/// The state of one location.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct LocationState {
    /// The claim of the leader that may take steps.
    pub claim: Option<LeaseId>,
    /// The number of the last request for a run.
    pub requested: u64,
    /// The union of the requests that are not answered yet.
    pub request: CopyRequest,
    /// The number of the last request whose run has ended.
    pub answered: u64,
    /// The error of that run, if it failed.
    pub answer: Option<String>,
    /// The last complete round.
    pub round: Option<CopyRound>,
    /// The work in progress.
    pub progress: Option<CopyProgress>,
    /// The error of the last run, whether it was requested or scheduled.
    pub error: Option<CopyError>,
    /// The last sweep.
    pub sweep: Option<CopySweep>,
    /// The position of the scrub.
    pub scrub: CopyScrub,
    /// The objects that were repaired in this location.
    pub repairs: Option<CopyRepairs>,
    /// The effect of a delete with the orchestrators' credential, as it was last probed.
    pub protection: Option<DeleteProtection>,
    /// The copy's damage, if any has ever been recorded.
    #[tag(6)]
    pub damage: Option<CopyDamage>,
    /// The effect of that damage on its snapshots. Only the answer to `GetCopies` has it.
    #[tag(8)]
    pub shortfall: Option<CopyShortfall>,
    /// The last backups that the copy has returned, and that the cluster does not list.
    #[tag(10)]
    pub returned_backups: Option<ReturnedBackups>,
    /// The locks of a location that renews them. Only the answer to `GetCopies` has them.
    #[tag(40)]
    pub locks: Option<LockStatus>,
    /// The other extensions.
    pub more: Extensions,
}

/// A complete round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRound {
    /// The cluster time before its last listing.
    pub began: UnixMillis,
    /// The time at which it ended.
    pub ended: UnixMillis,
    /// The number of objects that it sent to the copy.
    pub objects: u64,
    /// Their length.
    pub bytes: u64,
    /// The number of objects that it sent back to the primary.
    pub returned: u64,
    /// The number of objects that were missing or corrupt in the copy afterwards, or 0 if no snapshot lacked data.
    pub damaged: u64,
    /// The bytes in the copy, without ledger backups.
    pub stored: u64,
}

/// The kind of work in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyPhase {
    /// The locations are being listed.
    Listing,
    /// A round transfers objects.
    Copying,
    /// A sweep marks the copy's snapshots.
    Checking,
    /// A sweep deletes objects.
    Deleting,
    /// A scrub reads objects.
    Reading,
}

impl CopyPhase {
    /// The stable name that scripts match on.
    pub fn name(self) -> &'static str {
        match self {
            Self::Listing => "listing",
            Self::Copying => "copying",
            Self::Checking => "checking",
            Self::Deleting => "deleting",
            Self::Reading => "reading",
        }
    }
}

/// The progress of one phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// The phase.
    pub phase: CopyPhase,
    /// The time since it began.
    pub elapsed_ms: u64,
    /// The number of objects that are done.
    pub objects: u64,
    /// The number of all objects, or 0 if it is unknown.
    pub objects_total: u64,
    /// The bytes that are done.
    pub bytes: u64,
    /// The bytes of all objects, or 0 if they are unknown.
    pub bytes_total: u64,
}

impl CopyProgress {
    /// Estimates the rest of the phase from its average speed so far. Small objects finish first, so there is no
    /// estimate until a tenth of the bytes, or more than are ever in flight, are done.
    pub fn remaining_secs(&self) -> Option<u64> {
        if self.bytes < limits::COPY_BYTES_IN_FLIGHT.min(self.bytes_total / 10) {
            return None;
        }
        let rest = u128::from(self.bytes_total.checked_sub(self.bytes)?);
        let millis = (rest * u128::from(self.elapsed_ms)).checked_div(self.bytes.into())?;
        u64::try_from(millis.div_ceil(1000)).ok()
    }
}

/// The failure of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyError {
    /// The time of the first failure since the last success.
    pub since: UnixMillis,
    /// The message of the last failure.
    pub message: String,
}

/// A sweep, which checks a copy's snapshots and then deletes pruned objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySweep {
    /// The time at which it began.
    pub at: UnixMillis,
    /// The number of snapshots that it checked.
    pub snapshots: u64,
    /// The number of objects that it deleted.
    pub objects: u64,
    /// Their length.
    pub bytes: u64,
    /// The number of pruned packs that it kept, because a snapshot in the copy needs them.
    pub kept: u64,
    /// The damage that it found and could not repair, or the reason why it stopped.
    pub problem: Option<String>,
}

/// The position of a scrub.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyScrub {
    /// The first byte of the hashes that are read next.
    pub next: u8,
    /// The time of the last step.
    pub at: Option<UnixMillis>,
    /// The time at which the last pass over all objects ended.
    pub completed: Option<UnixMillis>,
}

/// The repairs in one location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRepairs {
    /// The time of the last one.
    pub at: UnixMillis,
    /// The number of objects since the last week without a repair.
    pub recent: u64,
    /// The number of all objects.
    pub total: u64,
}

/// The effect of a delete in a location. Each string gives the reason, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeleteProtection {
    /// The location keeps deleted objects for a while, and the credential cannot remove them from there.
    Delayed,
    /// The credential can destroy an object at once.
    Immediate(String),
    /// The credential may not delete objects.
    Refused(String),
}

/// A report of the leader that has claimed a location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStep {
    /// A run is in progress.
    Progress(CopyProgress),
    /// A round is complete.
    Round(CopyRound),
    /// A sweep has ended.
    Sweep(CopySweep),
    /// The scrub has advanced.
    Scrub(CopyScrub),
    /// The location was probed.
    Protection(DeleteProtection),
    /// Objects were repaired.
    Repaired {
        /// The location that had lost them. A copy's round also repairs the primary.
        slot: Slot,
        /// Their number.
        objects: u64,
    },
    /// A run has ended.
    Finish {
        /// The number of the last request from before it began.
        request: u64,
        /// Its error, if it failed.
        error: Option<String>,
    },
    /// Objects were found corrupt in a copy, and were not repaired.
    Corrupt {
        /// The copy. The primary's repairs read copies too.
        slot: Slot,
        /// The objects.
        objects: Vec<ObjectKey>,
    },
    /// The copy's damage was checked.
    Checked {
        /// The result, in which no object is unchecked.
        damage: Box<CopyDamage>,
        /// The objects that were unchecked when the check began.
        examined: Vec<ObjectKey>,
    },
    /// The copy has returned backups that the cluster does not list.
    Returned(ReturnedBackups),
    /// The copy has returned a backup from before a rebuild, which continues its client's chain.
    Relisted(Box<super::SnapshotRecord>),
}
