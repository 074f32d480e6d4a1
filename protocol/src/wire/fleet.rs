//! Calls for fleet management: policies, reports, orders and alerts.

use serde::{Deserialize, Serialize};

use crate::{
    codec::extensions::Extensions,
    ids::{ClientId, Hash, OrderId},
    record::{SignedRecord, Silence},
    replicated::{ClientReport, HealthIssue, OrderAnswer},
    time::UnixMillis,
};

/// Asks which policies there are, as a majority knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetPolicies {}

/// What the next change of the policies begins with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyBase {
    /// The hash of the index that was decided last.
    pub decided: Option<Hash>,
    /// The one that counts: that, or what was signed again since.
    pub index: Option<SignedRecord>,
}

/// Changes the policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendPolicies {
    /// The `decided` of its base.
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
    /// Counts them in this ledger, from 1.
    pub entry: u64,
    /// When, by decided time.
    pub at: UnixMillis,
    /// The `PolicyIndex`.
    pub index: SignedRecord,
}

/// Says how the caller's runs went.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRuns {
    /// What it says.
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

/// An order, and what came of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderStatus {
    /// Its id.
    pub id: OrderId,
    /// The `Order`.
    pub order: SignedRecord,
    /// How many of those for whom it is have done it.
    pub done: u64,
    /// How many have failed.
    pub failed: u64,
    /// How many have not answered.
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

/// Has the callee tell a target of something that is no alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestAlert {
    /// Its name.
    pub target: String,
}

/// Asks where else the callee takes people's commands, if it does not here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetReferral {}

/// Whether a client is protected, as an orchestrator judges it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its tags, after what its own policy says of them.
    pub tags: Vec<String>,
    /// When its newest snapshot was decided that is complete and not known to lack anything.
    pub newest: Option<UnixMillis>,
    /// Whether orchestrators have found all that this needs.
    pub is_present: bool,
    /// How many of its snapshots cannot be restored whole.
    pub lacking: u64,
    /// How old the newest may be, in seconds. None: any age.
    pub overdue_secs: Option<u64>,
    /// What is wrong, the worst first.
    pub concerns: Vec<HealthIssue>,
    /// What it has said last, but for its answers; and when, by decided time.
    pub report: Option<(UnixMillis, ClientReport)>,
    /// What later programs add.
    pub more: Extensions,
}

impl Health {
    /// The extension that has a `Silence`.
    const SILENCE: u32 = 2;

    /// The silence of the client's alerts, if one is in force.
    pub fn silence(&self) -> Option<Silence> {
        self.more.read("health", Self::SILENCE).ok().flatten()
    }

    /// The same health, with the silence that is in force.
    pub fn with_silence(mut self, silence: Option<&Silence>) -> Self {
        silence.iter().for_each(|silence| self.more.set(Self::SILENCE, silence));
        self
    }
}

/// A client's size and its backups of the last days. Days are UTC days.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// The current day, counted from 1970-01-01.
    pub today: u32,
    /// Bit `n` is set if a complete snapshot was taken `n` days before `today`.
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
