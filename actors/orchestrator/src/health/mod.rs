//! An orchestrator's observations for the health checks, which requests, metrics and jobs share. They live in memory.

pub mod progress;
pub mod status;
pub mod storages;

use std::collections::BTreeMap;

use actors_net::shared::Shared;
use control::{
    cluster_health::Watchlist,
    copies,
    health::{Judge, Observed},
};
use protocol::{ids::RepositoryId, record::Slot};

use super::context::Context;

/// The observations. Clones share them. None of these locks is held while another is taken.
#[derive(Clone)]
pub struct Observations {
    /// The result of the health job's last round.
    pub issues: Shared<Watchlist>,
    /// Whether this node led a quorum in that round, and found no time on which most clocks agree.
    pub clocks_disagree: Shared<bool>,
    probes: Shared<BTreeMap<(RepositoryId, Slot), storages::Probe>>,
    backups: Shared<progress::Backups>,
}

impl Default for Observations {
    fn default() -> Self {
        Self {
            issues: Shared::new(Watchlist::default()),
            clocks_disagree: Shared::new(false),
            probes: Shared::new(BTreeMap::new()),
            backups: Shared::new(BTreeMap::new()),
        }
    }
}

/// The observations that bear on the health of clients, without the copies. The caller must hold no lock.
pub fn observed(context: &Context) -> Observed {
    Observed { storages: storages::states(context), running: progress::running(context), copies: Vec::new() }
}

/// A judge that also finds each client's newest copied snapshot. The caller must hold no lock.
pub fn judge(context: &Context) -> Judge {
    let mut copies = copies::status(&context.records.set().read(), &context.log.ledger().read());
    copies.retain(|storage| !storage.copies.is_empty());
    storages::withdraw_lost_rounds(context, &mut copies);
    let mut judge = Judge::default();
    judge.observe(Observed { copies, ..observed(context) });
    judge
}
