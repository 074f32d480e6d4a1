//! Calls for fleet management: policies, reports, orders and alerts.

use serde::{Deserialize, Serialize};

use super::{EarlierGood, JobHealth, RunningBackup, RunningRestore};
use crate::{
    codec::extensions::{Extensible, Extensions},
    ids::{ClientId, Hash, OrderId},
    record::{SignedRecord, Silence},
    replicated::{ClientReport, HealthIssue, OrderAnswer},
    time::UnixMillis,
};

/// Asks for the current policy index, as confirmed by a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPolicies {}

/// The state on which the next policy change is based.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyBase {
    /// The hash of the last committed index.
    pub decided: Option<Hash>,
    /// The effective index: the committed one, or a copy that was signed again since.
    pub index: Option<SignedRecord>,
}

/// Changes the policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendPolicies {
    /// The hash from the `PolicyBase` that the change is based on.
    pub after: Option<Hash>,
    /// A `PolicyIndex`, signed by an admin, whose policies were submitted.
    pub index: SignedRecord,
}

/// Asks how the policies were changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAmendments {
    /// Only what came after the change of this `entry`.
    pub after: u64,
}

/// A change of the policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// Its number in this ledger, from 1.
    pub entry: u64,
    /// The cluster time of the change.
    pub at: UnixMillis,
    /// The `PolicyIndex`.
    pub index: SignedRecord,
}

/// Reports the results of the caller's runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRuns {
    /// The report.
    pub report: Box<ClientReport>,
}

/// Gives an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutOrder {
    /// The `Order`.
    pub order: SignedRecord,
}

/// Asks for the orders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOrders {
    /// Only this one.
    pub only: Option<OrderId>,
    /// Only those that come after this one.
    pub after: Option<OrderId>,
}

/// An order and its results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderStatus {
    /// Its id.
    pub id: OrderId,
    /// The `Order`.
    pub order: SignedRecord,
    /// The number of selected clients that have completed it.
    pub done: u64,
    /// The number that have failed.
    pub failed: u64,
    /// The number that have not answered.
    pub waiting: u64,
    /// Some of them with their names: those first that have failed, and then those that have not answered.
    pub clients: Vec<(ClientId, String, Option<OrderAnswer>)>,
}

/// Asks for the alerts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAlerts {
    /// Only those whose condition's key comes after this.
    pub after: Option<Hash>,
}

/// Sends a test notification to a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestAlert {
    /// The target's name.
    pub target: String,
}

/// Asks for the callee's address for administrative calls, if it does not accept them on this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetReferral {}

/// Whether a client is protected, as an orchestrator judges it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
pub struct Health {
    /// Its tags, including changes by its own policy.
    pub tags: Vec<String>,
    /// The time of its newest complete snapshot that has no known missing chunks.
    pub newest: Option<UnixMillis>,
    /// Whether attestation has found all chunks of that snapshot.
    pub is_present: bool,
    /// The number of its snapshots that cannot be fully restored.
    pub lacking: u64,
    /// The age in seconds at which the newest snapshot is overdue, if there is a limit.
    pub overdue_secs: Option<u64>,
    /// Its health issues, most severe first.
    pub issues: Vec<HealthIssue>,
    /// The cluster time and contents of its last report, without the order results.
    pub report: Option<(UnixMillis, ClientReport)>,
    /// The silence of the client's alerts, if one is in force.
    #[tag(2)]
    pub silence: Option<Silence>,
    /// The progress of its running backup, if it reports that.
    #[tag(4)]
    pub running: Option<RunningBackup>,
    /// The time of its newest snapshot that a copy holds. The outer option is none if there are no copies.
    #[tag(6)]
    pub newest_copied: Option<Option<UnixMillis>>,
    /// The time of the held snapshot from before a loss of data.
    #[tag(8)]
    pub before_change: Option<UnixMillis>,
    /// Whether the key of its domain is a recovery key for this client, and not only an escrow key.
    #[tag(40)]
    pub has_recovery_key: bool,
    /// The machine's jobs without their `earlier_good`. Read them with [`Self::jobs`].
    #[tag(60)]
    pub listed_jobs: Vec<JobHealth>,
    /// The `earlier_good` of each job, if any has one.
    #[tag(62)]
    pub earlier_good: Vec<Option<EarlierGood>>,
    /// Its last good backup, if runs that failed have made the newest snapshots.
    #[tag(64)]
    pub before_failures: Option<EarlierGood>,
    /// The bytes per second by which the running backup has recently advanced.
    #[tag(70)]
    pub backup_rate: Option<u64>,
    /// The progress of the running restore.
    #[tag(72)]
    pub restoring: Option<RunningRestore>,
    /// Whether it has neither reported nor backed up since the cluster was rebuilt.
    #[tag(90)]
    pub is_awaited_since_rebuild: bool,
    /// Whether its keys are revoked, and it waits for a replacement.
    #[tag(92)]
    pub is_locked_out: bool,
    /// The other extensions.
    pub more: Extensions,
}

/// A client's size and its backups of the last days. Days are UTC days.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The current day, counted from 1970-01-01.
    pub today: u32,
    /// Bit `n` is set if the leading job made a good backup `n` days before `today`.
    pub good: u32,
    /// Bit `n` is set if the client reported a failed backup `n` days before `today`.
    pub failed: u32,
    /// The stored bytes that its snapshots need: the last measurement, and all that it has committed since.
    pub bytes: u64,
}

/// The backups of one client on one day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActivityDay {
    /// The start of the day.
    pub start: UnixMillis,
    /// Whether a complete snapshot was taken.
    pub good: bool,
    /// Whether a backup failed. A day can have both.
    pub failed: bool,
}

impl Activity {
    /// The number of days that are covered.
    pub const DAYS: u32 = 30;

    /// The last `DAYS` days, oldest first.
    pub fn days(self) -> impl Iterator<Item = ActivityDay> {
        (0..Self::DAYS).rev().map(move |age| ActivityDay {
            start: UnixMillis::of_day(self.today.saturating_sub(age)),
            good: self.good & (1 << age) != 0,
            failed: self.failed & (1 << age) != 0,
        })
    }
}
