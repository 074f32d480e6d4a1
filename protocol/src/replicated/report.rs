//! Client reports about their runs.
//!
//! Invariant: reports hold only codes and counts. File names stay on the client, or are encrypted to an order's author.
//! The one exception is the mount point or top-level folder in `WaitingDisks`.

use serde::{Deserialize, Serialize};

use super::{GuestBoot, JobReport, PassedCheck, PolicyLoss, RunRecord, TornFiles, WaitingDisks};
use crate::{
    codec::extensions::{Extensible, Extensions},
    crypto::encryption::EncryptedBox,
    ids::{OrderId, SnapshotId},
    record::Route,
    system::System,
    time::UnixMillis,
};

/// HPKE's `info` for the details that a client encrypts to the author of an order.
pub const DETAILS_HPKE_INFO: &[u8] = b"nuthatch v2 details";

/// The status that a client reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct ClientReport {
    /// Its program and version.
    pub agent: String,
    /// The number of the policy index that it follows.
    pub policy: u64,
    /// The number of policy settings that it does not understand.
    pub not_understood: u32,
    /// The time of its next backup, by its own clock.
    pub next_run: Option<UnixMillis>,
    /// The reason why a due backup has not started.
    pub waits: Option<Cause>,
    /// The end of its pause.
    pub paused: Option<UnixMillis>,
    /// Its last backup by policy.
    pub backup: Option<Run>,
    /// Its last check of the primary location.
    pub check: Option<Run>,
    /// The results of its recent orders.
    pub answers: Vec<OrderAnswer>,
    /// Its last upgrade, if that has failed.
    #[tag(2)]
    pub failed_upgrade: Option<FailedUpgrade>,
    /// Whether its program understands orders to restore. Its configuration may still refuse them.
    #[tag(4)]
    pub understands_restore_orders: bool,
    /// The code of its operating system; see [`Self::system`].
    #[tag(6, if_malformed = u8::MAX)]
    pub system_code: u8,
    /// The numbers of torn files in its recent backups.
    #[tag(16)]
    pub torn_files: TornFiles,
    /// The route of its latest connection.
    #[tag(18)]
    pub route: Route,
    /// The number of cloud-only items that recent backups have left out.
    #[tag(30)]
    pub cloud_only_count: u64,
    /// Its passed checks as it sent them. Read them with [`Self::passed_checks`].
    #[tag(34)]
    pub claimed_checks: Option<Vec<PassedCheck>>,
    /// A damaged copy's name as it sent it. Read it with [`Self::damaged_copy`].
    #[tag(36)]
    pub claimed_damaged_copy: Option<String>,
    /// The number of paths that still exist and that a recent backup of named paths no longer reads. A backup by policy
    /// counts such paths among the problems of its run.
    #[tag(44)]
    pub lapsed_paths: u64,
    /// The snapshots of a recovery as it sent them. Read them with [`Self::unfinished_recovery`].
    #[tag(50)]
    pub claimed_recovery: Option<Vec<SnapshotId>>,
    /// Its jobs.
    #[tag(60)]
    pub jobs: Vec<JobReport>,
    /// Its recent backups, oldest first.
    #[tag(70)]
    pub runs: Vec<RunRecord>,
    /// The orders that it has started and not finished.
    #[tag(72)]
    pub running_orders: Vec<OrderId>,
    /// Whether it has seen newer records than its only orchestrator has.
    #[tag(74)]
    pub is_ahead_of_server: bool,
    /// The settings that it has lost, because the cluster went back to older policies.
    #[tag(76)]
    pub policy_loss: Option<PolicyLoss>,
    /// The reason why it would refuse an order to restore, or `Some(None)` if it would carry one out.
    #[tag(90)]
    pub restore_order_refusal: Option<Option<Cause>>,
    /// The new disks and folders that do not fit its storage.
    #[tag(110)]
    pub waiting_disks: Option<WaitingDisks>,
    /// The start of its last finished recovery, and the snapshots that this has restored.
    #[tag(112)]
    pub finished_recovery: Option<(UnixMillis, Vec<SnapshotId>)>,
    /// The boots of its guests as it sent them. Read them with [`Self::guest_boots`].
    #[tag(140)]
    pub claimed_boots: Vec<GuestBoot>,
    /// The other extensions.
    pub more: Extensions,
}

/// An upgrade that failed on a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedUpgrade {
    /// The target version.
    pub version: String,
    /// The cause of the failure.
    pub cause: Cause,
}

impl ClientReport {
    /// The operating system that the client claims to run. `None` if this release does not know it.
    pub fn system(&self) -> Option<System> {
        System::from_code(self.system_code)
    }
}

/// The result of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The start time, by the client's clock.
    pub at: UnixMillis,
    /// The cause of the failure, if it failed.
    pub failed: Option<Cause>,
    /// The number of files processed.
    pub files: u64,
    /// The number of files that could not be processed.
    pub problems: u64,
    /// The number of missed scheduled runs that this one replaces. See also [`OrderAnswer::share_read`].
    pub missed: u32,
}

/// The result of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderAnswer {
    /// The order's id.
    pub order: OrderId,
    /// The result.
    pub run: Run,
    /// Text that is encrypted to the order's author.
    pub details: Option<EncryptedBox>,
}

/// The reason why a run failed or has not started. Unknown numbers are preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause(pub u32);

impl Cause {
    /// None of the others.
    pub const OTHER: Self = Self(0);
    /// The storage, or a majority of the orchestrators, did not answer.
    pub const UNREACHABLE: Self = Self(1);
    /// The storage or an orchestrator refused.
    pub const REFUSED: Self = Self(2);
    /// Something that is stored is damaged or missing.
    pub const DAMAGED: Self = Self(3);
    /// Something that the policy names is not on the machine.
    pub const SOURCE_MISSING: Self = Self(4);
    /// Files could not be read, and the policy calls that a failure.
    pub const FILE_ERRORS: Self = Self(5);
    /// A hook before the backup failed.
    pub const BEFORE_HOOK: Self = Self(6);
    /// A hook after the backup failed.
    pub const AFTER_HOOK: Self = Self(7);
    /// It was stopped, or the machine was.
    pub const INTERRUPTED: Self = Self(8);
    /// The program is older than the policy allows.
    pub const OUTDATED: Self = Self(9);
    /// There is no snapshot to check.
    pub const NO_SNAPSHOT: Self = Self(10);
    /// Somebody has paused it.
    pub const PAUSED: Self = Self(11);
    /// It is outside the policy's windows.
    pub const OUTSIDE_WINDOW: Self = Self(12);
    /// The machine runs on its battery.
    pub const BATTERY: Self = Self(13);
    /// Its network is metered.
    pub const METERED: Self = Self(14);
    /// Another backup of it is under way.
    pub const BUSY: Self = Self(15);
    /// The run made no progress, and was aborted.
    pub const STALLED: Self = Self(16);
    /// The machine's owner does not let the policy install programs.
    pub const NOT_ALLOWED: Self = Self(17);
    /// A release could not be fetched, or has nothing for the machine.
    pub const NOT_FETCHED: Self = Self(18);
    /// The download is not signed by the release key, or the cluster has no such key.
    pub const NOT_SIGNED: Self = Self(19);
    /// The new program did not report or kept crashing, and was rolled back.
    pub const ROLLED_BACK: Self = Self(20);
    /// The new program could not be installed.
    pub const NOT_INSTALLED: Self = Self(21);
    /// A verification or test restore is under way.
    pub const CHECKING: Self = Self(22);
    /// The machine's configuration names no directory for ordered restores.
    pub const NO_RESTORE_DIRECTORY: Self = Self(23);
    /// No snapshot, or more than one, matches the one that an order names.
    pub const SNAPSHOT_NOT_FOUND: Self = Self(24);
    /// The snapshot does not contain the path that an order names.
    pub const PATH_NOT_FOUND: Self = Self(25);
    /// Some or all files of an ordered restore could not be written.
    pub const NOT_RESTORED: Self = Self(26);
    /// The storage has no space for an upload.
    pub const STORAGE_FULL: Self = Self(27);
    /// An order to restore was refused, because the self-test has not passed on the machine.
    pub const NOT_SELF_TESTED: Self = Self(41);
    /// An order to restore the newest files was refused, because they are from after an alarm.
    pub const AFTER_ALARM: Self = Self(42);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_has_fixed_bytes_and_linux_takes_none() {
        for (system, bytes) in
            [(System::Linux, None), (System::Windows, Some(&[1][..])), (System::MacOs, Some(&[2][..]))]
        {
            let report = ClientReport { system_code: system.code(), ..ClientReport::default() };
            assert_eq!((report.extensions().get(6), report.system()), (bytes, Some(system)));
        }
        let later = ClientReport { system_code: 99, ..ClientReport::default() };
        assert_eq!(later.system(), None);
    }

    #[test]
    fn tagged_fields_have_fixed_bytes() {
        let report = ClientReport {
            torn_files: TornFiles { by_policy: 1, named: 300 },
            route: Route { is_tunnel: true, is_public: false },
            cloud_only_count: 300,
            lapsed_paths: 3,
            is_ahead_of_server: true,
            policy_loss: Some(PolicyLoss { settings: 2, revision: 300 }),
            restore_order_refusal: Some(None),
            ..ClientReport::default()
        };
        let expected: &[(u32, &[u8])] = &[
            (16, &[1, 0xac, 2]),
            (18, &[1, 0]),
            (30, &[0xac, 2]),
            (44, &[3]),
            (74, &[]),
            (76, &[2, 0xac, 2]),
            (90, &[0]),
        ];
        assert_eq!(crate::codec::encode(&report.extensions()), crate::codec::encode(&expected));
        assert_eq!(ClientReport::default().extensions(), Extensions::default());
    }
}
