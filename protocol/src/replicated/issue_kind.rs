//! The kinds of health issues: the one list for machines and for the cluster.
//!
//! Invariant: a kind is its name on the wire, in JSON, in metrics and in alert filters, so a name never changes. A name
//! from a later release is preserved, because it is a part of an alert's key.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// The kind of a health issue. Among issues of one severity, an earlier kind is shown first.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
        pub enum IssueKind {
            $($(#[$doc])* $kind,)*
            /// A kind that no check of this program finds: that of a test alert, or one from a later release.
            Other(String),
        }

        const COUNT: usize = [$($name),*].len();

        impl IssueKind {
            /// All known kinds.
            pub const ALL: [Self; COUNT] = [$(Self::$kind),*];
            /// Their names.
            pub const NAMES: [&'static str; COUNT] = [$($name),*];

            /// The name that people and scripts see.
            pub fn name(&self) -> &str {
                match self {
                    $(Self::$kind => $name,)*
                    Self::Other(name) => name,
                }
            }
        }

        impl From<&str> for IssueKind {
            fn from(name: &str) -> Self {
                match name {
                    $($name => Self::$kind,)*
                    other => Self::Other(other.to_owned()),
                }
            }
        }
    };
}

kinds! {
    /// A machine's newest snapshot is too old.
    Late = "late",
    /// A snapshot has missing chunks.
    Damaged = "damaged",
    /// The ledger contradicts the storage or an earlier ledger.
    Unfounded = "unfounded",
    /// A machine's backups fail.
    Failing = "failing",
    /// A machine's program is older than the policy allows.
    Outdated = "outdated",
    /// A machine or its domain has reached its quota.
    Quota = "quota",
    /// A hold keeps data that later backups lack.
    Held = "held",
    /// A change of the policy has excluded nearly all of a machine's data.
    MostlyExcluded = "mostly_excluded",
    /// A lockout has revoked a machine's keys, and has not replaced the domain's secret.
    UnfinishedLockout = "unfinished_lockout",
    /// A machine's recovery has not restored all of its files yet.
    Recovering = "recovering",
    /// The scheduled backup is overdue, and later snapshots were made by hand.
    Unscheduled = "unscheduled",
    /// The last backup lacks some paths.
    FileErrors = "file_errors",
    /// Files were stored while they changed.
    Inconsistent = "inconsistent",
    /// Cloud-only files are missing from the backups.
    CloudOnly = "cloud_only",
    /// The last backup contains no files.
    Empty = "empty",
    /// The last check failed.
    CheckFailed = "check_failed",
    /// No check has passed for too long.
    Unchecked = "unchecked",
    /// The release that the policy names was not installed.
    UpgradeFailed = "upgrade_failed",
    /// A machine has neither a recovery kit nor an escrow.
    NoKit = "no_kit",
    /// A company's machine has become a personal one, and escrow does not decrypt its new backups.
    LeftEscrow = "left_escrow",
    /// Several machines use the keys of one client or orchestrator.
    Cloned = "copied",
    /// Somebody has read a machine's backups with its recovery kit.
    ReadByKit = "read_by_kit",
    /// A machine's owner has forgotten snapshots.
    Forgotten = "forgotten",
    /// A policy cannot be applied, or is not fully understood.
    Policy = "policy",
    /// A machine backs up less since the cluster went back to older policies.
    PolicyLost = "policy_lost",
    /// A new disk of a machine is not backed up, because it does not fit the storage.
    DiskWaiting = "disk_waiting",
    /// A machine's scheduled runs are paused.
    Paused = "paused",
    /// The alerts about a machine are silenced.
    Silenced = "silenced",
    /// The last backup caught up on missed runs.
    Missed = "missed",
    /// A machine's program is older than the policy recommends.
    Behind = "behind",
    /// No backup is scheduled on a machine.
    Manual = "manual",
    /// A storage is full.
    StorageFull = "storage_full",
    /// No orchestrator reaches a storage.
    StorageUnreachable = "storage_unreachable",
    /// A storage will soon be full.
    StorageLow = "storage_low",
    /// A storage's TLS certificate will soon expire.
    Certificate = "certificate",
    /// An orchestrator gets no new credential from the role of a storage.
    Credential = "credential",
    /// The cluster has no storage.
    NoStorage = "no_storage",
    /// Objects in a storage are missing or damaged.
    ObjectsDamaged = "objects_damaged",
    /// A storage has moved objects to an archive class.
    Archived = "archived",
    /// A bucket is set to delete live objects.
    Lifecycle = "lifecycle",
    /// The locks of a bucket's objects are not being renewed.
    Lock = "lock",
    /// A scheduled prune run has stopped early.
    Prune = "prune",
    /// Data expired or was deleted that should have stayed.
    Integrity = "audit",
    /// A copy of a storage is too old.
    CopyLate = "copy_late",
    /// The rounds of a copy that should always be online keep failing.
    CopyFailing = "copy_failing",
    /// A copy has failed its check.
    CopyDamaged = "copy_damaged",
    /// Damaged objects were repaired from another location.
    Repaired = "repaired",
    /// An erasure has begun, and some location still has its data.
    Erasure = "erasure",
    /// A storage has no copy.
    NoCopy = "no_copy",
    /// Too few orchestrators answer.
    NoQuorum = "no_quorum",
    /// Enough orchestrators answer, but they agree on no leader.
    NoLeader = "no_leader",
    /// The ledger is being restored from its backup.
    Rebuilding = "rebuilding",
    /// The only orchestrator was put back to an earlier state.
    RolledBack = "rolled_back",
    /// An orchestrator does not answer, or does not take part.
    OrchestratorDown = "orchestrator_down",
    /// An orchestrator's disk is nearly full.
    OrchestratorDisk = "orchestrator_disk",
    /// The network between two machines fails.
    Network = "network",
    /// A change of orchestrators is in progress.
    Membership = "membership",
    /// An orchestrator lacks recent records or log entries.
    Lagging = "lagging",
    /// A clock, or the cluster's time, is wrong.
    Clocks = "clocks",
    /// The orchestrators run different versions.
    Versions = "versions",
    /// The ledger backup fails.
    LedgerBackup = "ledger_backup",
    /// The cluster approaches a limit, or its background work does not keep up.
    Limit = "limit",
    /// Leases stay open after they have expired.
    LeasesOverdue = "leases_overdue",
    /// Too many machines have presented one token.
    TokenOverused = "token_overused",
    /// Alerts cannot be delivered to a target.
    Unreached = "unreached",
    /// Names are ambiguous, or a storage is set up unsafely.
    Configuration = "configuration",
}

impl fmt::Display for IssueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for IssueKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for IssueKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::from(name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn kinds_are_encoded_as_their_names_including_unknown_ones() {
        for kind in IssueKind::ALL.into_iter().chain([IssueKind::Other("from_a_later_release".into())]) {
            let bytes = codec::encode(&kind.name());
            assert_eq!(codec::encode(&kind), bytes);
            assert_eq!(codec::decode::<IssueKind>("kind", &bytes), Ok(kind));
        }
    }

    #[test]
    fn released_names_are_still_known() {
        let released = "late damaged unfounded failing outdated quota held unscheduled file_errors empty check_failed \
            upgrade_failed no_kit copied forgotten policy paused silenced missed behind orchestrator_down \
            ledger_backup clocks prune audit archived lifecycle unreached";
        released.split(' ').for_each(|name| assert!(IssueKind::NAMES.contains(&name), "{name}"));
    }
}
