//! Cluster versions (levels) of the log, which let orchestrators of different releases work together.
//!
//! Invariant: a level permanently defines the allowed contents of the log and of Raft snapshots. The log begins at
//! level 1, and rises once every orchestrator in the roster has signed that it supports the next level. It never falls,
//! so a program that does not support it must be upgraded.
//!
//! - Level 1: all commands but those of later levels.
//! - Level 2: `NoteBackup`. The ledger knows of its last backup.
//! - Level 3: `DepositKeyRing`, `ReplaceKeys`, `RotateSecrets`, `UpdateShare`, and keysets of later root keys.
//! - Level 4: `UseKeyCertificate`, `AmendPolicies`, `RecordRuns`, `AddOrder`, `UpdateAlerts`.
//! - Level 5: `MarkSnapshots`, `ExpireSnapshots`, `OrderPrune`, `BeginPrune`, `Prune`, `RecordUsage`, `Reindexed`.
//!   Snapshots are forgotten, and their data is deleted.
//! - Level 6: `CommitImport`, imported snapshots in `ImportItems`, and orders to restore. The ledger keeps the days on
//!   which backups failed and the space used on each day.
//! - Level 7: `RecordExtent`, from which retention derives its holds. A leap of the clock postpones grace periods.
//! - Level 8: `RequestCopy`, `ClaimLocation`, `Copy`. A storage can have copies, and prunes store deletion records.
//! - Level 9: `ReplaceKeysByToken`, `AdmitReader`, `RecordComparison`, `AlertChange::ReportSent`, `PruneStep::Drop`,
//!   floors in `ImportItems`, larger prune batches, and the terms of recovery tokens.
//! - Level 10: policies with jobs. Retention follows the job of each series, and a job's failure marks its day.
//!   `RecordFindings`. `CopyStep::Corrupt`, `Checked` and `Returned` record what a copy lacks.
//!   The ledger keeps the history of each client's runs, and the audit trail has the orders to pause and resume.
//! - Level 11: an admin's statement can link a rewritten snapshot to its original. Holds can be released for one series,
//!   and a policy can exclude a pattern from the job `main` alone. An order to pause is kept until the pause is over.
//!   The audit trail has shares and changes of escrow, and an admin can end a share.
//! - Level 12: an admin's statement can list purged snapshots again. The ledger keeps an escrow box of each algorithm.
//!   The audit trail names the person for whom a key has signed. A suspect pack that a reindex has skipped is indexed
//!   when it returns.
//! - Level 13: whichever orchestrator leads, retention keeps the last consistent version of each torn path.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    crypto::sign::{self, Signed, Signer},
    ids::ClusterId,
};

/// The level at which a log begins.
pub const FIRST: u8 = 1;
/// The oldest level at which a cluster takes backups and changes. A log at a lower one is only replayed and raised.
pub const OLDEST_SERVED: u8 = 12;
/// The level from which the ledger knows of its backups.
pub const BACKUPS_NOTED: u8 = 2;
/// The level from which client, domain and root keys can be replaced.
pub const KEYS_CHANGE: u8 = 3;
/// The level from which there are policies, reports, orders and alerts.
pub const FLEET: u8 = 4;
/// The level from which snapshots can be forgotten and pruned.
pub const RETENTION: u8 = 5;
/// The level from which there are imported snapshots, orders to restore, and daily history.
pub const HISTORY: u8 = 6;
/// The level from which the ledger keeps the extent of each snapshot.
pub const HOLDS: u8 = 7;
/// The level from which a storage can have copies.
pub const COPIES: u8 = 8;
/// The level from which the ledger records what each copy lacks.
pub const COPY_DAMAGE: u8 = 10;
/// The level from which there are recovery tokens.
pub const RECOVERY: u8 = 9;
/// The level from which the ledger keeps how much of earlier snapshots each one lacks.
pub const COMPARISONS: u8 = 9;
/// The level from which the ledger drops the records of old purged snapshots, and prune batches are larger.
pub const FLOORS: u8 = 9;
/// The level from which policies have jobs.
pub const JOBS: u8 = 10;
/// The level from which the record of a snapshot has the findings of its measurement.
pub const FINDINGS: u8 = 10;
/// The level from which backups displace the accepted imports of their series, which rewritten snapshots are.
pub const REWRITES: u8 = 10;
/// The level from which every orchestrator can renew the locks of objects.
pub const LOCK_RENEWAL: u8 = 10;
/// The level from which the ledger keeps the history of runs, and pauses are audited.
pub const RUNS: u8 = 10;
/// The level from which the ledger records which original a rewritten snapshot replaces.
pub const REPLACEMENTS: u8 = 11;
/// The level from which a release of holds can apply to one series alone.
pub const SEPARATE_JOBS: u8 = 11;
/// The level from which shares and changes of escrow are audited, and an admin can end a share.
pub const ACCESS_AUDIT: u8 = 11;
/// The level from which an admin can list purged snapshots again that a surviving location still has.
pub const RELISTING: u8 = 12;
/// The level from which the ledger keeps a box of each algorithm for an escrow key.
pub const HYBRID_BOXES: u8 = 12;
/// The level from which orchestrators can get a storage's credential from a role.
pub const BUCKET_ROLES: u8 = 12;
/// The level from which the audit trail names the person for whom a key has signed.
pub const PERSON_CLAIMS: u8 = 12;
/// The level from which orchestrators count a split chunk as one when they measure a snapshot.
pub const SPLIT_CHUNKS: u8 = 12;
/// The level from which the return of a suspect pack that a reindex may have skipped requests another reindex.
pub const RETURNED_PACKS: u8 = 12;
/// The level from which every orchestrator keeps the last consistent version of each torn path.
pub const TORN_SNAPSHOTS: u8 = 13;

/// The inclusive range of cluster versions that a program supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVersions {
    /// The lowest.
    pub first: u8,
    /// The highest.
    pub last: u8,
}

impl ClusterVersions {
    /// Those of this program.
    pub const OWN: Self = Self { first: FIRST, last: TORN_SNAPSHOTS };

    /// Whether this level is one of them.
    pub const fn supports(&self, level: u8) -> bool {
        self.first <= level && level <= self.last
    }
}

impl fmt::Display for ClusterVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            return write!(f, "version {}", self.first);
        }
        write!(f, "versions {} to {}", self.first, self.last)
    }
}

/// An orchestrator's statement of the versions it supports, signed by its key (`sign::CLUSTER_VERSIONS`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The cluster that the statement is for.
    pub cluster: ClusterId,
    /// The supported versions.
    pub levels: ClusterVersions,
    /// Extensions added by later releases.
    pub more: Extensions,
}

impl Statement {
    const WHAT: &str = "statement of supported cluster versions";

    /// Signs it with the orchestrator's key.
    pub fn sign(&self, node: &Signer) -> Signed {
        Signed::new(node, sign::CLUSTER_VERSIONS, codec::encode(self))
    }

    /// Verifies and decodes a statement for this cluster. The caller must check who signed it.
    pub fn verify(signed: &Signed, cluster: &ClusterId) -> Result<Self, DecodeError> {
        signed.verify(Self::WHAT, sign::CLUSTER_VERSIONS)?;
        let statement: Self = codec::decode(Self::WHAT, &signed.body)?;
        statement.more.check_critical(Self::WHAT, &[])?;
        if statement.cluster != *cluster {
            return Err(DecodeError::Forged { what: Self::WHAT, reason: "it was signed for another cluster" });
        }
        Ok(statement)
    }
}
