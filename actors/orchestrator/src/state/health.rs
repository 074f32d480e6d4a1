//! An orchestrator's observations for the health checks, which requests, metrics and tasks share.

use std::{collections::BTreeMap, time::Duration};

use actors_net::shared::SingleWriter;
use control::{
    cluster_health::{IssueWatchlist, LocationFindings, limits::LeaderBacklog},
    health::ClientSummaries,
    pace::RateWindow,
};
use protocol::{
    ids::{ClientId, RepositoryId},
    record::Slot,
    wire::{RunningBackup, RunningRestore},
};

/// The observations. Clones share them. None of these locks is held while another is taken.
#[derive(Clone)]
pub struct HealthState {
    /// The result of the health task's last round.
    pub issues: SingleWriter<IssueWatchlist>,
    /// Whether this node led a quorum in that round, and found no time on which most clocks agree.
    pub clocks_disagree: SingleWriter<bool>,
    /// The snapshots that wait for the leader. Every orchestrator follows them, so that a new leader knows since when.
    pub leader_backlog: SingleWriter<LeaderBacklog>,
    /// The number of volumes in the last full ledger backup that this node wrote.
    pub ledger_volumes: SingleWriter<usize>,
    /// The results that take a pass over a client's records. Their locks are taken under the ledger's.
    pub summaries: ClientSummaries,
    /// Whether the last `status` of a person found a storage that this node cannot reach.
    pub has_status_missed_storage: SingleWriter<bool>,
    pub location_probes: SingleWriter<BTreeMap<(RepositoryId, Slot), LocationProbe>>,
    pub running_backups: SingleWriter<BackupReports>,
    pub running_restores: SingleWriter<RestoreReports>,
}

impl Default for HealthState {
    fn default() -> Self {
        Self {
            issues: SingleWriter::new(IssueWatchlist::default()),
            clocks_disagree: SingleWriter::new(false),
            leader_backlog: SingleWriter::new(LeaderBacklog::default()),
            ledger_volumes: SingleWriter::new(0),
            summaries: ClientSummaries::default(),
            has_status_missed_storage: SingleWriter::new(false),
            location_probes: SingleWriter::new(BTreeMap::new()),
            running_backups: SingleWriter::new(BTreeMap::new()),
            running_restores: SingleWriter::new(BTreeMap::new()),
        }
    }
}

/// The state of one location. Times are by the monotonic clock.
#[derive(Clone, Default)]
pub struct LocationProbe {
    /// The last answer, which stands during an outage. The lifecycle rule is kept with the store instead.
    pub findings: LocationFindings,
    /// The start of the current outage, and the latest error.
    pub outage: Option<(Duration, String)>,
    pub asked_at: Option<Duration>,
    pub has_ever_answered: bool,
}

pub type BackupReports = BTreeMap<ClientId, ProgressEntry<BackupWithSpeed>>;
/// A restore that has ended stays as `None`, so that the other orchestrators learn of its end.
pub type RestoreReports = BTreeMap<ClientId, ProgressEntry<Option<RunningRestore>>>;

pub struct ProgressEntry<T> {
    pub value: T,
    /// By the monotonic clock.
    pub expires_at: Duration,
    /// Whether the other orchestrators still have to get it.
    pub is_unsent: bool,
}

/// A backup and its speed. That is measured here, because a client's report has no field for it.
pub struct BackupWithSpeed {
    pub progress: RunningBackup,
    pub window: RateWindow,
    pub bytes_per_sec: Option<u64>,
}
