//! Client reports about their runs.
//!
//! Invariant: codes and counts. Names of files stay on the client, or go sealed to who asks.

use serde::{Deserialize, Serialize};

use crate::{codec::extensions::Extensions, crypto::encryption::EncryptedBox, ids::OrderId, time::UnixMillis};

/// HPKE's `info` for what a client seals to the author of an order.
pub const DETAILS: &[u8] = b"nuthatch v2 details";

/// How a client is, in its own words.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReport {
    /// Its program and version.
    pub agent: String,
    /// The number of the policy index that it follows.
    pub policy: u64,
    /// How many settings of its policies it does not understand.
    pub not_understood: u32,
    /// When its next backup is due, by its own clock.
    pub next_run: Option<UnixMillis>,
    /// Why one that is due does not begin.
    pub waits: Option<Cause>,
    /// Until when it is paused.
    pub paused: Option<UnixMillis>,
    /// Its last backup by policy.
    pub backup: Option<Run>,
    /// Its last verification or test restore.
    pub check: Option<Run>,
    /// What came of its last orders.
    pub answers: Vec<OrderAnswer>,
    /// What later programs add.
    pub more: Extensions,
}

/// An upgrade that a client has not made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedUpgrade {
    /// To which version.
    pub version: String,
    /// Why not.
    pub cause: Cause,
}

impl ClientReport {
    /// The extension that has a `FailedUpgrade`.
    const UPGRADE: u32 = 2;
    /// The extension, empty, of a client whose program understands orders to restore.
    const RESTORE_ORDERS: u32 = 4;

    /// Whether the client's program understands orders to restore. Its configuration may still refuse them.
    pub fn understands_restore_orders(&self) -> bool {
        self.more.get(Self::RESTORE_ORDERS).is_some()
    }

    /// The same report, from a program that understands orders to restore.
    pub fn with_restore_orders(mut self) -> Self {
        self.more.set(Self::RESTORE_ORDERS, &());
        self
    }

    /// Its last upgrade, if that has failed.
    pub fn failed_upgrade(&self) -> Option<FailedUpgrade> {
        self.more.read("report", Self::UPGRADE).ok().flatten()
    }

    /// The same report, which says that of it.
    pub fn with_failed_upgrade(mut self, failed: Option<FailedUpgrade>) -> Self {
        failed.iter().for_each(|failed| self.more.set(Self::UPGRADE, failed));
        self
    }
}

/// What came of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// When it began, by the client's clock.
    pub at: UnixMillis,
    /// Why it failed, if it did.
    pub failed: Option<Cause>,
    /// Files that were done.
    pub files: u64,
    /// Files that could not be.
    pub problems: u64,
    /// Runs that were due before it, and that it has made up for.
    pub missed: u32,
}

/// What came of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderAnswer {
    /// Of which.
    pub order: OrderId,
    /// What.
    pub run: Run,
    /// Text for its author alone.
    pub details: Option<EncryptedBox>,
}

/// Why a run failed, or does not begin. Who does not know a number keeps it.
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
    /// An action before it failed.
    pub const BEFORE: Self = Self(6);
    /// An action after it failed.
    pub const AFTER: Self = Self(7);
    /// It was stopped, or the machine was.
    pub const INTERRUPTED: Self = Self(8);
    /// The program is older than the policy allows.
    pub const OUTDATED: Self = Self(9);
    /// There is no snapshot to look at.
    pub const NO_SNAPSHOT: Self = Self(10);
    /// Somebody has paused it.
    pub const PAUSED: Self = Self(11);
    /// It is outside the policy's windows.
    pub const WINDOW: Self = Self(12);
    /// The machine runs on its battery.
    pub const BATTERY: Self = Self(13);
    /// Its network is metered.
    pub const METERED: Self = Self(14);
    /// Another backup of it is under way.
    pub const BUSY: Self = Self(15);
    /// It did not get on, and was given up.
    pub const STALLED: Self = Self(16);
    /// The machine's owner does not let the policy install programs.
    pub const NOT_ALLOWED: Self = Self(17);
    /// A release could not be fetched, or has nothing for the machine.
    pub const NOT_FETCHED: Self = Self(18);
    /// What was fetched is not what the release key has signed, or there is no such key.
    pub const NOT_SIGNED: Self = Self(19);
    /// The new program did not report, or kept dying, and the one before goes on.
    pub const TAKEN_BACK: Self = Self(20);
    /// The new program could not be put in place.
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
}
