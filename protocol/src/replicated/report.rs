//! Client reports about their runs.
//!
//! Invariant: reports hold only codes and counts. File names stay on the client, or are encrypted to an order's author.
//! The one exception is the mount point or top-level folder in `WaitingDisks`.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions, crypto::encryption::EncryptedBox, ids::OrderId, system::System, time::UnixMillis,
};

/// HPKE's `info` for the details that a client encrypts to the author of an order.
pub const DETAILS_HPKE_INFO: &[u8] = b"nuthatch v2 details";

/// The status that a client reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Extension fields.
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
    /// The extension that has a `FailedUpgrade`.
    const UPGRADE: u32 = 2;
    /// The extension, empty, of a client whose program understands orders to restore.
    const RESTORE_ORDERS: u32 = 4;
    /// The extension that has the code of the client's operating system. Linux clients omit it.
    const SYSTEM: u32 = 6;
    /// The extension that has the result of `restore_order_refusal`.
    const RESTORE_REFUSAL: u32 = 90;

    /// The operating system that the client claims to run. `None` if this release does not know it.
    pub fn system(&self) -> Option<System> {
        self.more.read::<u8>("report", Self::SYSTEM).ok()?.map_or(Some(System::Linux), System::from_code)
    }

    /// The same report, from a client on this system.
    pub fn with_system(mut self, system: System) -> Self {
        if system != System::Linux {
            self.more.set(Self::SYSTEM, &system.code());
        }
        self
    }

    /// Whether the client's program understands orders to restore. Its configuration may still refuse them.
    pub fn understands_restore_orders(&self) -> bool {
        self.more.get(Self::RESTORE_ORDERS).is_some()
    }

    /// The same report, from a program that understands orders to restore.
    pub fn with_restore_orders(mut self) -> Self {
        self.more.set(Self::RESTORE_ORDERS, &());
        self
    }

    /// The reason why the client would refuse an order to restore, or `Some(None)` if it would carry one out. Clients up
    /// to 0.7.0 do not say.
    pub fn restore_order_refusal(&self) -> Option<Option<Cause>> {
        self.more.read("report", Self::RESTORE_REFUSAL).ok().flatten()
    }

    /// The same report, with the reason why the client would refuse an order to restore, if it has one.
    pub fn with_restore_order_refusal(mut self, refusal: Option<Cause>) -> Self {
        self.more.set(Self::RESTORE_REFUSAL, &refusal);
        self
    }

    /// Its last upgrade, if that has failed.
    pub fn failed_upgrade(&self) -> Option<FailedUpgrade> {
        self.more.read("report", Self::UPGRADE).ok().flatten()
    }

    /// The same report, with a failed upgrade if one is given.
    pub fn with_failed_upgrade(mut self, failed: Option<FailedUpgrade>) -> Self {
        failed.iter().for_each(|failed| self.more.set(Self::UPGRADE, failed));
        self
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_has_fixed_bytes_and_linux_takes_none() {
        for (system, bytes) in
            [(System::Linux, None), (System::Windows, Some(&[1][..])), (System::MacOs, Some(&[2][..]))]
        {
            let report = ClientReport::default().with_system(system);
            assert_eq!((report.more.get(6), report.system()), (bytes, Some(system)));
        }
        let mut later = ClientReport::default();
        later.more.set(6, &99_u8);
        assert_eq!(later.system(), None);
    }
}
