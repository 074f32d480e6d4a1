//! An orchestrator's observations for the health checks, which requests, metrics and tasks share.

use std::{collections::BTreeMap, time::Duration};

use actors_net::shared::Shared;
use control::{
    cluster_health::{Findings, Watchlist, limits::Backlog},
    health::Summaries,
    pace::RateWindow,
};
use protocol::{
    ids::{ClientId, RepositoryId},
    record::Slot,
    wire::{RunningBackup, RunningRestore},
};

/// The observations. Clones share them. None of these locks is held while another is taken.
#[derive(Clone)]
pub struct Observations {
    /// The result of the health task's last round.
    pub issues: Shared<Watchlist>,
    /// Whether this node led a quorum in that round, and found no time on which most clocks agree.
    pub clocks_disagree: Shared<bool>,
    /// The snapshots that wait for the leader. Every orchestrator follows them, so that a new leader knows since when.
    pub backlog: Shared<Backlog>,
    /// The number of volumes in the last full ledger backup that this node wrote.
    pub ledger_volumes: Shared<usize>,
    /// The results that take a pass over a client's records. Their locks are taken under the ledger's.
    pub summaries: Summaries,
    /// Whether the last `status` of a person found a storage that this node cannot reach.
    pub has_status_missed_storage: Shared<bool>,
    pub probes: Shared<BTreeMap<(RepositoryId, Slot), Probe>>,
    pub backups: Shared<Backups>,
    pub restores: Shared<Restores>,
}

impl Default for Observations {
    fn default() -> Self {
        Self {
            issues: Shared::new(Watchlist::default()),
            clocks_disagree: Shared::new(false),
            backlog: Shared::new(Backlog::default()),
            ledger_volumes: Shared::new(0),
            summaries: Summaries::default(),
            has_status_missed_storage: Shared::new(false),
            probes: Shared::new(BTreeMap::new()),
            backups: Shared::new(BTreeMap::new()),
            restores: Shared::new(BTreeMap::new()),
        }
    }
}

/// The state of one location. Times are by the monotonic clock.
#[derive(Clone, Default)]
pub struct Probe {
    /// The last answer, which stands during an outage. The lifecycle rule is kept with the store instead.
    pub findings: Findings,
    /// The start of the current outage, and the latest error.
    pub outage: Option<(Duration, String)>,
    pub asked_at: Option<Duration>,
}

pub type Backups = BTreeMap<ClientId, Entry<Backup>>;
/// A restore that has ended stays as `None`, so that the other orchestrators learn of its end.
pub type Restores = BTreeMap<ClientId, Entry<Option<RunningRestore>>>;

pub struct Entry<T> {
    pub value: T,
    /// By the monotonic clock.
    pub expires: Duration,
    /// Whether the other orchestrators still have to get it.
    pub is_unsent: bool,
}

/// A backup and its speed. That is measured here, because the report of a released client has no field for it.
pub struct Backup {
    pub progress: RunningBackup,
    pub window: RateWindow,
    pub bytes_per_sec: Option<u64>,
}
