//! Batches proposals into log entries, with one entry in flight at a time, and monitors replication.
//!
//! Invariant: a proposal whose caller has gone is not proposed (again). If
//! replication dies, this actor fails with it, and its supervisor starts the log
//! from disk.

use std::{collections::VecDeque, time::Duration};

use actors_net::tasks::TaskGroup;
use probe::Point;
use protocol::{
    codec,
    failure::Failure,
    limits,
    replicated::{Command, Outcome},
    wire,
};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use tokio::sync::OwnedSemaphorePermit;

use super::{RaftCore, store::RaftLogStore};

/// A delay of several round trips that the simulator injects.
const INJECTED_DELAY: Duration = Duration::from_millis(300);

/// A command that waits to be committed.
pub struct PendingProposal {
    command: Command,
    reply: RpcReplyPort<Result<(u64, Outcome), Failure>>,
    /// Bounds the number of pending commands.
    _permit: OwnedSemaphorePermit,
}

impl PendingProposal {
    pub fn new(
        command: Command,
        reply: RpcReplyPort<Result<(u64, Outcome), Failure>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { command, reply, _permit: permit }
    }
}

pub enum ProposerMessage {
    Propose(Box<PendingProposal>),
    /// The result of committing a batch.
    BatchFinished(Vec<PendingProposal>, Result<wire::ProposalResult, Failure>),
    /// Replication has ended, and why.
    RaftStopped(String),
}

pub struct ProposerActor;

pub struct ProposerState {
    core: RaftCore,
    waiting: VecDeque<PendingProposal>,
    has_batch_in_flight: bool,
    tasks: TaskGroup,
}

impl Actor for ProposerActor {
    type Msg = ProposerMessage;
    type State = ProposerState;
    type Arguments = (RaftCore, RaftLogStore);

    async fn pre_start(
        &self,
        myself: ActorRef<ProposerMessage>,
        (core, store): (RaftCore, RaftLogStore),
    ) -> Result<ProposerState, ActorProcessingErr> {
        let tasks = TaskGroup::new();
        let mut metrics = core.raft.metrics();
        tasks.spawn(async move {
            // The channel itself ends if replication panics.
            let reason = match metrics.wait_for(|metrics| metrics.running_state.is_err()).await {
                Ok(metrics) => metrics.running_state.as_ref().err().map(ToString::to_string),
                Err(_) => None,
            };
            let _ = myself.cast(ProposerMessage::RaftStopped(reason.unwrap_or_else(|| "it panicked".to_owned())));
        });
        tasks.spawn(compact_after_drops(core.clone()));
        tasks.spawn(core.clone().suspend_hopeless_elections());
        tasks.spawn(save_commit_index(core.clone(), store));
        Ok(ProposerState { core, waiting: VecDeque::new(), has_batch_in_flight: false, tasks })
    }

    async fn handle(
        &self,
        myself: ActorRef<ProposerMessage>,
        message: ProposerMessage,
        state: &mut ProposerState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ProposerMessage::Propose(pending) => state.waiting.push_back(*pending),
            ProposerMessage::BatchFinished(batch, result) => {
                state.has_batch_in_flight = false;
                answer_batch(batch, result);
            }
            ProposerMessage::RaftStopped(reason) => return Err(format!("Raft replication stopped: {reason}").into()),
        }
        state.waiting.retain(|pending| !pending.reply.is_closed());
        if !state.has_batch_in_flight && !state.waiting.is_empty() {
            state.has_batch_in_flight = true;
            let batch = state.next_batch();
            if batch.len() > 1 {
                probe::sometimes("an entry of the log has several commands");
            }
            let core = state.core.clone();
            state.tasks.spawn(async move {
                if probe::buggify(Point::ProposerWaits) {
                    core.env.clock.sleep(INJECTED_DELAY).await;
                }
                let commands = batch.iter().map(|pending| pending.command.clone()).collect();
                let result = core.commit_at_leader(commands).await;
                let _ = myself.cast(ProposerMessage::BatchFinished(batch, result));
            });
        }
        Ok(())
    }

    /// Releases the waiting callers now. ractor passes the state to the supervisor, which may be waiting for them.
    async fn post_stop(
        &self,
        _: ActorRef<ProposerMessage>,
        state: &mut ProposerState,
    ) -> Result<(), ActorProcessingErr> {
        state.waiting.clear();
        state.tasks.abort_all();
        Ok(())
    }
}

/// Saves the commit index soon after the last entry, so that a node that restarts alone still applies that entry.
async fn save_commit_index(core: RaftCore, store: RaftLogStore) {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
    loop {
        let applied = *core.applied_index.borrow();
        crate::rounds::wait(&*core.env.clock, INTERVAL).await;
        // The store logs a failure, and the next entry saves the index anyway.
        let _ = store.save_commit_index().await;
        if core.applied_index.clone().wait_for(|now| *now > applied).await.is_err() {
            return;
        }
    }
}

/// Writes a Raft snapshot soon after records were dropped. Until then the last one holds them in memory and on disk.
async fn compact_after_drops(core: RaftCore) {
    /// The steps of one run follow each other closely, and share a snapshot.
    const DELAY: std::time::Duration = std::time::Duration::from_secs(10);
    loop {
        core.records_dropped.notified().await;
        core.env.clock.sleep(DELAY).await;
        if core.raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

impl ProposerState {
    /// As many waiting commands as fit in one entry, and at least one.
    fn next_batch(&mut self) -> Vec<PendingProposal> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(pending) = self.waiting.front() {
            bytes += codec::encode(&pending.command).len();
            let is_full = batch.len() == limits::COMMANDS_PER_ENTRY_MAX
                || bytes > limits::ENTRY_BYTES_MAX
                || probe::buggify(Point::EntryOfOne);
            if is_full && !batch.is_empty() {
                break;
            }
            batch.extend(self.waiting.pop_front());
        }
        batch
    }
}

/// Sends each caller its outcome, ignoring callers that have gone.
fn answer_batch(batch: Vec<PendingProposal>, result: Result<wire::ProposalResult, Failure>) {
    match result {
        Ok(wire::ProposalResult { index, outcomes }) if outcomes.len() == batch.len() => {
            for (pending, outcome) in batch.into_iter().zip(outcomes) {
                let _ = pending.reply.send(Ok((index, outcome)));
            }
        }
        Ok(_) => fail_batch(batch, &Failure::internal("the leader returned the wrong number of results")),
        Err(failure) => fail_batch(batch, &failure),
    }
}

fn fail_batch(batch: Vec<PendingProposal>, failure: &Failure) {
    for pending in batch {
        let _ = pending.reply.send(Err(failure.clone()));
    }
}
