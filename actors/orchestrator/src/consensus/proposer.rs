//! Batches proposals into log entries, with one entry in flight at a time, and monitors replication.
//!
//! Invariant: a proposal whose caller has gone is not proposed (again). If
//! replication dies, this actor fails with it, and its supervisor starts the log
//! from disk.

use std::{collections::VecDeque, time::Duration};

use actors_net::tasks::Tasks;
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

use super::{Core, store::Store};

/// A delay of several round trips that the simulator injects.
const RARE_WAIT: Duration = Duration::from_millis(300);

/// A command that waits to be committed.
pub struct Pending {
    command: Command,
    reply: RpcReplyPort<Result<(u64, Outcome), Failure>>,
    /// Bounds the number of pending commands.
    _permit: OwnedSemaphorePermit,
}

impl Pending {
    pub fn new(
        command: Command,
        reply: RpcReplyPort<Result<(u64, Outcome), Failure>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { command, reply, _permit: permit }
    }
}

pub enum Message {
    Propose(Box<Pending>),
    /// The result of committing a batch.
    Finished(Vec<Pending>, Result<wire::ProposalResult, Failure>),
    /// Replication has ended, and why.
    Died(String),
}

pub struct Proposer;

pub struct State {
    core: Core,
    waiting: VecDeque<Pending>,
    busy: bool,
    tasks: Tasks,
}

impl Actor for Proposer {
    type Msg = Message;
    type State = State;
    type Arguments = (Core, Store);

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        (core, store): (Core, Store),
    ) -> Result<State, ActorProcessingErr> {
        let tasks = Tasks::new();
        let mut metrics = core.raft.metrics();
        tasks.spawn(async move {
            // The channel itself ends if replication panics.
            let reason = match metrics.wait_for(|metrics| metrics.running_state.is_err()).await {
                Ok(metrics) => metrics.running_state.as_ref().err().map(ToString::to_string),
                Err(_) => None,
            };
            let _ = myself.cast(Message::Died(reason.unwrap_or_else(|| "it panicked".to_owned())));
        });
        tasks.spawn(compact_after_drops(core.clone()));
        tasks.spawn(core.clone().suspend_hopeless_elections());
        tasks.spawn(save_commit_index(core.clone(), store));
        Ok(State { core, waiting: VecDeque::new(), busy: false, tasks })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Propose(pending) => state.waiting.push_back(*pending),
            Message::Finished(batch, result) => {
                state.busy = false;
                answer(batch, result);
            }
            Message::Died(reason) => return Err(format!("Raft replication stopped: {reason}").into()),
        }
        state.waiting.retain(|pending| !pending.reply.is_closed());
        if !state.busy && !state.waiting.is_empty() {
            state.busy = true;
            let batch = state.next_batch();
            if batch.len() > 1 {
                probe::sometimes("an entry of the log has several commands");
            }
            let core = state.core.clone();
            state.tasks.spawn(async move {
                if probe::buggify(Point::ProposerWaits) {
                    core.env.clock.sleep(RARE_WAIT).await;
                }
                let commands = batch.iter().map(|pending| pending.command.clone()).collect();
                let result = core.replicate(commands).await;
                let _ = myself.cast(Message::Finished(batch, result));
            });
        }
        Ok(())
    }

    /// Releases the waiting callers now. ractor passes the state to the supervisor, which may be waiting for them.
    async fn post_stop(&self, _: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.waiting.clear();
        state.tasks.abort_all();
        Ok(())
    }
}

/// Saves the commit index soon after the last entry, so that a node that restarts alone still applies that entry.
async fn save_commit_index(core: Core, store: Store) {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
    loop {
        let applied = *core.progress.borrow();
        crate::rounds::wait(&*core.env.clock, INTERVAL).await;
        // The store logs a failure, and the next entry saves the index anyway.
        let _ = store.save_commit_index().await;
        if core.progress.clone().wait_for(|now| *now > applied).await.is_err() {
            return;
        }
    }
}

/// Writes a Raft snapshot soon after records were dropped. Until then the last one holds them in memory and on disk.
async fn compact_after_drops(core: Core) {
    /// The steps of one run follow each other closely, and share a snapshot.
    const DELAY: std::time::Duration = std::time::Duration::from_secs(10);
    loop {
        core.drops.notified().await;
        core.env.clock.sleep(DELAY).await;
        if core.raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

impl State {
    /// As many waiting commands as fit in one entry, and at least one.
    fn next_batch(&mut self) -> Vec<Pending> {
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
fn answer(batch: Vec<Pending>, result: Result<wire::ProposalResult, Failure>) {
    match result {
        Ok(wire::ProposalResult { index, outcomes }) if outcomes.len() == batch.len() => {
            for (pending, outcome) in batch.into_iter().zip(outcomes) {
                let _ = pending.reply.send(Ok((index, outcome)));
            }
        }
        Ok(_) => fail(batch, &Failure::internal("the leader returned the wrong number of results")),
        Err(failure) => fail(batch, &failure),
    }
}

fn fail(batch: Vec<Pending>, failure: &Failure) {
    for pending in batch {
        let _ = pending.reply.send(Err(failure.clone()));
    }
}
