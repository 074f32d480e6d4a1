//! An orchestrator's observations for the health checks, which requests, metrics and jobs share. They live in memory.

pub mod locks;
pub mod progress;
pub mod status;
pub mod storages;

use std::collections::BTreeMap;

use actors_net::shared::Shared;
use control::{
    cluster_health::{
        Watchlist,
        limits::{self, Backlog},
    },
    copies,
    health::{Judge, Observed, Summaries},
};
use protocol::{ids::RepositoryId, record::Slot, replicated::HealthIssue};

use super::context::Context;

/// The observations. Clones share them. None of these locks is held while another is taken.
#[derive(Clone)]
pub struct Observations {
    /// The result of the health job's last round.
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
    has_status_missed_storage: Shared<bool>,
    probes: Shared<BTreeMap<(RepositoryId, Slot), storages::Probe>>,
    backups: Shared<progress::Backups>,
    restores: Shared<progress::Restores>,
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

/// The observations that bear on the health of clients, without the copies. The caller must hold no lock.
pub fn observed(context: &Context) -> Observed {
    Observed { storages: storages::states(context), running: progress::running(context), copies: Vec::new() }
}

/// Counts the snapshots that wait for the leader. The caller must hold no lock.
pub fn update_backlog(context: &Context) {
    let Some(time) = context.log.time() else { return };
    let mut backlog = context.health.backlog.read().clone();
    backlog.update((&context.records.set().read(), &context.log.ledger().read()), time, context.env.clock.monotonic());
    context.health.backlog.write(|known| *known = backlog);
}

/// The limits that the cluster approaches, if this node leads. The caller must hold no lock.
fn limit_issues(context: &Context) -> Vec<HealthIssue> {
    if !context.log.leads() {
        return Vec::new();
    }
    let volumes = *context.health.ledger_volumes.read();
    let mut issues = limits::of_cluster((&context.records.set().read(), &context.log.ledger().read()), volumes);
    issues.extend(context.health.backlog.read().issue());
    issues
}

/// A judge that also finds each client's newest copied snapshot. The caller must hold no lock.
pub fn judge(context: &Context) -> Judge {
    let mut copies = copies::status(&context.records.set().read(), &context.log.ledger().read());
    copies.retain(|storage| !storage.copies.is_empty());
    storages::withdraw_lost_rounds(context, &mut copies);
    let mut judge = Judge::new(context.health.summaries.clone());
    judge.observe(Observed { copies, ..observed(context) });
    judge
}
