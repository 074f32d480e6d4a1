//! Gathers the facts that `control::health` judges, and keeps them in `state::health`.

pub mod locks;
pub mod progress;
pub mod status;
pub mod storages;

use control::{
    cluster_health::limits,
    copies,
    health::{HealthJudge, HealthObservations},
};
use protocol::replicated::HealthIssue;

use crate::context::Context;

/// The observations that bear on the health of clients, without the copies. The caller must hold no lock.
pub fn client_observations(context: &Context) -> HealthObservations {
    HealthObservations {
        storages: storages::storage_states(context),
        free_bytes: storages::free_bytes(context),
        running_backups: progress::running_backups(context),
        storages_with_copies: Vec::new(),
    }
}

/// Counts the snapshots that wait for the leader. The caller must hold no lock.
pub fn update_backlog(context: &Context) {
    let Some(time) = context.log.agreed_time() else { return };
    let mut backlog = context.health.leader_backlog.read().clone();
    backlog.update((&context.records.set().read(), &context.log.ledger().read()), time, context.env.clock.monotonic());
    context.health.leader_backlog.write(|shared| *shared = backlog);
}

/// The limits that the cluster approaches, if this node leads. The caller must hold no lock.
fn limit_issues(context: &Context) -> Vec<HealthIssue> {
    if !context.log.is_leader() {
        return Vec::new();
    }
    let volumes = *context.health.ledger_volumes.read();
    let mut issues = limits::cluster_issues((&context.records.set().read(), &context.log.ledger().read()), volumes);
    issues.extend(context.health.leader_backlog.read().issue());
    issues
}

/// A judge that also finds each client's newest copied snapshot. The caller must hold no lock.
pub fn judge_with_copies(context: &Context) -> HealthJudge {
    let mut copies = copies::location_statuses(&context.records.set().read(), &context.log.ledger().read());
    copies.retain(|storage| !storage.copies.is_empty());
    storages::withdraw_lost_rounds(context, &mut copies);
    let mut judge = HealthJudge::new(context.health.summaries.clone());
    judge.set_observations(HealthObservations { storages_with_copies: copies, ..client_observations(context) });
    judge
}
