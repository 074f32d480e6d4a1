//! Gathers the facts that `control::health` judges, and keeps them in `state::health`.

pub mod locks;
pub mod progress;
pub mod status;
pub mod storages;

use control::{
    cluster_health::limits,
    copies,
    health::{Judge, Observed},
};
use protocol::replicated::HealthIssue;

use crate::context::Context;

/// The observations that bear on the health of clients, without the copies. The caller must hold no lock.
pub fn observed(context: &Context) -> Observed {
    Observed { storages: storages::states(context), running: progress::running(context), copies: Vec::new() }
}

/// Counts the snapshots that wait for the leader. The caller must hold no lock.
pub fn update_backlog(context: &Context) {
    let Some(time) = context.log.time() else { return };
    let mut backlog = context.health.backlog.read().clone();
    backlog.update((&context.records.set().read(), &context.log.ledger().read()), time, context.env.clock.monotonic());
    context.health.backlog.write(|shared| *shared = backlog);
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
