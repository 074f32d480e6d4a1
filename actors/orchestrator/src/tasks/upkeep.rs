//! The periodic maintenance task. On the leader it commits a newer keyset, adjusts the voters to it, raises the cluster
//! version and closes expired leases. On every orchestrator it gives shared secrets and enrollment secrets to new
//! orchestrators, erases enrollment secrets that are no longer needed, closes connections whose key is no longer
//! authorized, and wakes the clients that watch for changes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use actors_net::{CallService, shared::SingleWriter, tasks::TaskGroup};
use protocol::{ids::NodeId, replicated::Command};

use super::{enrollment_secrets, roster};
use crate::{context::Context, rounds};

const INTERVAL: Duration = Duration::from_secs(1);
/// Leases closed in one round.
const CLOSES_MAX: usize = 64;
/// Rounds after which the others are asked for their keyset.
const ROUNDS_PER_KEYSET: u64 = 8;
/// Rounds between queries for the peers' supported versions.
const ROUNDS_PER_VERSION_CHECK: u64 = 4;
/// Versions are queried in each of these first rounds, because clients wait for a new cluster to reach its version.
const ROUNDS_EARLY: u64 = 16;
/// The interval and the duration of the extra rounds after a start, in which a new cluster raises its version.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(100);
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(3);
/// Rounds between reviews of all connections. Keys and shares also end through the ledger, with no record change.
const ROUNDS_PER_REVIEW: u64 = 60;

/// Runs the rounds. Returns if the enrollment secrets cannot be erased, so that the orchestrator restarts from disk.
pub async fn run(context: Context, service: Arc<dyn CallService>) {
    let mut task =
        UpkeepTask { context, rounds: 0, supplied_peers: SingleWriter::new(BTreeSet::new()), tasks: TaskGroup::new() };
    task.hasten_founding().await;
    loop {
        rounds::wait(&*task.context.env.clock, INTERVAL).await;
        if task.context.log.is_leader() {
            task.run_leader_round().await;
        }
        if let Err(failure) = enrollment_secrets::erase_unneeded(&task.context).await {
            tracing::error!(%failure, "cannot erase enrollment secrets");
            return;
        }
        task.share_with_peers().await;
        if task.rounds.is_multiple_of(ROUNDS_PER_REVIEW) {
            task.context.connections.rank_again(&*service);
        }
    }
}

/// Applies record changes. It is a separate task, because a revocation must not wait for a quorum as the rounds do.
pub fn follow_records(context: Context, service: Arc<dyn CallService>) -> impl Future<Output = ()> {
    // Subscribe before the task first runs, so that no change is missed.
    let mut changes = context.records.changes();
    async move {
        while changes.changed().await.is_ok() {
            context.connections.rank_again(&*service);
            context.configurations.update_domains(&context.records.set().read());
            context.wake_fleet_watchers();
        }
        // The records close during shutdown, which must not count as a failure of this task.
        std::future::pending().await
    }
}

/// Delivers committed changes to clients, whichever node proposed them. The next round retries failures.
pub async fn deliver_committed(context: Context) {
    loop {
        let _ = context.adopt_committed_policies().await;
        context.wake_fleet_watchers();
        rounds::wait(&*context.env.clock, INTERVAL).await;
    }
}

/// Commits audit entries, which may wait long for a quorum. The next round retries failures.
pub async fn commit_audit_entries(context: Context) {
    loop {
        let _ = context.audit_queue.flush(&context.log, context.records.set()).await;
        rounds::wait(&*context.env.clock, INTERVAL).await;
    }
}

struct UpkeepTask {
    context: Context,
    rounds: u64,
    /// The peers that were sent the enrollment secrets since they came online.
    supplied_peers: SingleWriter<BTreeSet<NodeId>>,
    tasks: TaskGroup,
}

impl UpkeepTask {
    /// Repeats the leader's round at short intervals, because the first commands on a new cluster wait for its version.
    async fn hasten_founding(&self) {
        let Context { env, log, .. } = &self.context;
        let deadline = env.clock.monotonic() + FOUNDING_TIMEOUT;
        while !log.ledger().read().is_served() && env.clock.monotonic() < deadline {
            env.clock.sleep(FOUNDING_INTERVAL).await;
            if log.is_leader() {
                self.run_leader_round().await;
            }
        }
    }

    /// Shares keysets and secrets with new or returning peers. Runs on every orchestrator.
    async fn share_with_peers(&mut self) {
        self.rounds += 1;
        if self.rounds.is_multiple_of(ROUNDS_PER_KEYSET)
            && let Err(failure) = roster::exchange_keysets(&self.context).await
        {
            tracing::warn!(%failure, "cannot save a keyset");
        }
        if let Err(failure) = roster::reencrypt_for_newcomers(&self.context).await {
            tracing::warn!(%failure, "cannot encrypt the shared secrets for a new orchestrator");
        }
        let alive = self.context.gossip.live_nodes();
        self.supplied_peers.write(|supplied_peers| supplied_peers.retain(|node| alive.contains(node)));
        for node in self.context.peers.others().iter().map(|other| other.id()).filter(|node| alive.contains(node)) {
            if self.supplied_peers.write(|supplied_peers| supplied_peers.insert(node)) {
                let context = self.context.clone();
                let supplied_peers = self.supplied_peers.clone();
                self.tasks.spawn(async move {
                    if enrollment_secrets::send_to_peer(&context, node).await.is_err() {
                        supplied_peers.write(|supplied_peers| supplied_peers.remove(&node));
                    }
                });
            }
        }
    }

    /// One round of the leader's work. The next round retries failures.
    async fn run_leader_round(&self) {
        let commands: Vec<Command> = {
            let now = self.context.log.agreed_time();
            let ledger = self.context.log.ledger().read();
            let overdue = now.into_iter().flat_map(|now| ledger.overdue_leases(now)).take(CLOSES_MAX);
            overdue.map(|lease| Command::CloseLease { client: lease.client, lease: lease.id }).collect()
        };
        if let Err(failure) = self.context.log.admit_newest_keyset(self.context.records.set()).await {
            tracing::warn!(%failure, "cannot commit the newest keyset");
        }
        if let Err(failure) = roster::follow_roster(&self.context).await {
            tracing::warn!(%failure, "cannot update the Raft voters to match the keyset yet");
        }
        if (self.rounds < ROUNDS_EARLY || self.rounds.is_multiple_of(ROUNDS_PER_VERSION_CHECK))
            && let Err(failure) = roster::raise_cluster_version(&self.context).await
        {
            tracing::warn!(%failure, "cannot raise the cluster version");
        }
        for command in commands {
            probe::sometimes("a lease is closed, since its time is over");
            if let Err(failure) = self.context.log.propose(command).await {
                tracing::warn!(%failure, "cannot close an expired lease");
                return;
            }
        }
    }
}
