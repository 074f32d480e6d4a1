//! The periodic maintenance job. On the leader it commits a newer keyset, adjusts the voters to it, raises the cluster
//! version and closes expired leases. On every orchestrator it gives shared secrets and enrollment secrets to new
//! orchestrators, erases enrollment secrets that are no longer needed, closes connections whose key is no longer
//! authorized, and wakes the clients that watch for changes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use protocol::{ids::NodeId, replicated::Command};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};

use super::{enrollment_secrets, roster};
use crate::{
    net::Service,
    orchestrator::{context::Context, rounds},
    tasks::Tasks,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Leases closed in one round.
const CLOSES_MAX: usize = 64;
/// Rounds after which the others are asked for their keyset.
const ROUNDS_PER_KEYSET: u64 = 8;
/// Rounds between queries for the peers' supported versions.
const ROUNDS_PER_VERSION_CHECK: u64 = 4;
/// Versions are queried in each of these first rounds, because clients wait for a new cluster to reach its version.
const ROUNDS_EARLY: u64 = 16;
/// Rounds between reviews of all connections. Keys and shares also end through the ledger, with no record change.
const ROUNDS_PER_REVIEW: u64 = 60;

/// Starts the job.
pub async fn start(
    context: Context,
    service: Arc<dyn Service>,
    supervisor: &ActorCell,
) -> Result<(), ractor::SpawnErr> {
    let state = State { context, service, rounds: 0, handed: BTreeSet::new(), tasks: Tasks::new() };
    Actor::spawn_linked(None, Upkeep, state, supervisor.clone()).await.map(|_| ())
}

enum Message {
    Tick,
    /// Sending the enrollment secrets to this node failed.
    NotHanded(NodeId),
}

struct Upkeep;

struct State {
    context: Context,
    service: Arc<dyn Service>,
    rounds: u64,
    /// The peers that were sent the enrollment secrets since they came online.
    handed: BTreeSet<NodeId>,
    tasks: Tasks,
}

impl Actor for Upkeep {
    type Msg = Message;
    type State = State;
    type Arguments = State;

    async fn pre_start(&self, myself: ActorRef<Message>, state: State) -> Result<State, ActorProcessingErr> {
        // A separate task, because a revocation must not wait for a quorum as the rounds do.
        let (context, service) = (state.context.clone(), state.service.clone());
        let mut changes = context.records.changes();
        state.tasks.spawn(async move {
            while changes.changed().await.is_ok() {
                context.connections.review(&*service);
                context.configurations.update(&context.records.set().read());
                context.notify_fleet();
            }
        });
        // A separate task that delivers committed changes to clients, whichever node proposed them.
        let context = state.context.clone();
        state.tasks.spawn(async move {
            loop {
                // The next round retries on failure.
                let _ = context.serve_committed().await;
                context.notify_fleet();
                rounds::wait(&*context.env.clock, INTERVAL).await;
            }
        });
        // A separate task, so that nothing else is delayed while audit entries wait for a quorum.
        let context = state.context.clone();
        state.tasks.spawn(async move {
            loop {
                // The next round retries on failure.
                let _ = context.acts.enter(&context.log, context.records.set()).await;
                rounds::wait(&*context.env.clock, INTERVAL).await;
            }
        });
        state.tick_later(&myself);
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        if let Message::NotHanded(node) = message {
            state.handed.remove(&node);
            return Ok(());
        }
        if state.context.log.leads() {
            state.lead().await;
        }
        enrollment_secrets::sweep(&state.context).await.map_err(|failure| failure.message)?;
        state.share(&myself).await;
        if state.rounds.is_multiple_of(ROUNDS_PER_REVIEW) {
            state.context.connections.review(&*state.service);
        }
        state.tick_later(&myself);
        Ok(())
    }
}

impl State {
    /// Schedules the next round relative to the end of this one.
    fn tick_later(&self, myself: &ActorRef<Message>) {
        let (clock, myself) = (self.context.env.clock.clone(), myself.clone());
        self.tasks.spawn(async move {
            rounds::wait(&*clock, INTERVAL).await;
            let _ = myself.cast(Message::Tick);
        });
    }

    /// Shares keysets and secrets with new or returning peers. Runs on every orchestrator.
    async fn share(&mut self, myself: &ActorRef<Message>) {
        self.rounds += 1;
        if self.rounds.is_multiple_of(ROUNDS_PER_KEYSET)
            && let Err(failure) = roster::ask_for_keyset(&self.context).await
        {
            tracing::warn!(%failure, "cannot save a keyset");
        }
        if let Err(failure) = roster::wrap_for_newcomers(&self.context).await {
            tracing::warn!(%failure, "cannot encrypt the shared secrets for a new orchestrator");
        }
        let alive = self.context.gossip.alive();
        self.handed.retain(|node| alive.contains(node));
        for node in self.context.peers.others().iter().map(|other| other.id()).filter(|node| alive.contains(node)) {
            if self.handed.insert(node) {
                let (context, myself) = (self.context.clone(), myself.clone());
                self.tasks.spawn(async move {
                    if enrollment_secrets::hand_over(&context, node).await.is_err() {
                        let _ = myself.cast(Message::NotHanded(node));
                    }
                });
            }
        }
    }

    /// One round of the leader's work. The next round retries failures.
    async fn lead(&self) {
        let commands: Vec<Command> = {
            let (now, ledger) = (self.context.log.time(), self.context.log.ledger().read());
            let overdue = now.into_iter().flat_map(|now| ledger.overdue_leases(now)).take(CLOSES_MAX);
            overdue.map(|lease| Command::CloseLease { client: lease.client, lease: lease.id }).collect()
        };
        if let Err(failure) = self.context.log.admit_newest(self.context.records.set()).await {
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
