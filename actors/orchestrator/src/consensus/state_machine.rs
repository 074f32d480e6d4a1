//! The Raft state machine: applies committed entries to the ledger, and builds and installs Raft snapshots.
//!
//! Invariant: this is the only writer of the shared ledger.

use std::{sync::Arc, time::Duration};

use actors_net::shared::Shared;
use control::Ledger;
use env::Clock;
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{RaftLogStorage as _, RaftStateMachine, Snapshot},
};
use probe::Point;
use protocol::replicated::{Command, Outcome, PruneStep};
use tokio::sync::{Notify, watch};

use super::{
    forgery::Forgeries,
    raft_snapshot::{Kept, RaftSnapshot},
    store::Store,
    types::{LogId, Member, Membership, RaftEntry, SnapshotMeta, StorageError, TypeConfig},
};

/// The in-memory state machine, rebuilt from the last Raft snapshot and the entries after it.
pub struct Machine {
    ledger: Shared<Ledger>,
    applied: Option<LogId>,
    membership: Membership,
    progress: watch::Sender<u64>,
    store: Store,
    clock: Arc<dyn Clock>,
    forgeries: Forgeries,
    drops: Arc<Notify>,
}

impl Machine {
    /// Starts from the current Raft snapshot. `applied_index` publishes the applied index.
    pub fn restore(
        store: Store,
        forgeries: Forgeries,
        clock: Arc<dyn Clock>,
        applied_index: watch::Sender<u64>,
    ) -> Self {
        let (applied, membership, snapshot) = match store.snapshots().kept() {
            Some(Kept { meta, snapshot }) => (meta.last_log_id, meta.last_membership, snapshot),
            None => (None, Membership::default(), store.snapshots().empty()),
        };
        let ledger = Shared::new(Ledger::clone(&snapshot.0));
        let machine = Self {
            ledger,
            applied,
            membership,
            progress: applied_index,
            store,
            clock,
            forgeries,
            drops: Arc::default(),
        };
        machine.publish_progress();
        machine
    }

    /// The ledger, for readers.
    pub fn ledger(&self) -> Shared<Ledger> {
        self.ledger.clone()
    }

    /// Signals that an entry may have dropped records.
    pub fn drops(&self) -> Arc<Notify> {
        self.drops.clone()
    }

    /// Records the voters in the audit trail once a membership change is complete.
    fn note_voters(&self) {
        let membership = self.membership.membership();
        if membership.get_joint_config().len() == 1 {
            let node = |voter| membership.get_node(&voter).map(|member| member.node);
            let voters = membership.voter_ids().filter_map(node).collect();
            self.ledger.write(|ledger| ledger.note_voters(voters));
        }
    }

    fn publish_progress(&self) {
        self.progress.send_replace(self.applied.map_or(0, |applied| applied.index));
    }
}

/// Saves a copy of the state as a Raft snapshot.
pub struct Builder {
    kept: Kept,
    store: Store,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        self.store.keep_raft_snapshot(self.kept.clone()).await?;
        Ok(snapshot(self.kept.clone()))
    }
}

fn snapshot(Kept { meta, snapshot }: Kept) -> Snapshot<TypeConfig> {
    Snapshot { meta, snapshot: Box::new(snapshot) }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, openraft::StoredMembership<u64, Member>), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        for entry in entries {
            outcomes.push(match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(batch) => {
                    let is_drop =
                        |command: &Command| matches!(command, Command::Prune { step: PruneStep::Drop { .. }, .. });
                    if batch.commands.iter().any(is_drop) {
                        self.drops.notify_one();
                    }
                    self.ledger.write(|ledger| ledger.apply(entry.log_id.index, &batch))
                }
                EntryPayload::Membership(membership) => {
                    self.membership = Membership::new(Some(entry.log_id), membership);
                    self.note_voters();
                    Vec::new()
                }
            });
            self.applied = Some(entry.log_id);
        }
        self.publish_progress();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let snapshot = RaftSnapshot(Arc::new(self.ledger.read().clone()));
        let last_log_id = self.applied;
        let snapshot_id = last_log_id.map_or(0, |last| last.index).to_string();
        let meta = SnapshotMeta { last_log_id, last_membership: self.membership.clone(), snapshot_id };
        Builder { kept: Kept { meta, snapshot }, store: self.store.clone() }
    }

    /// Required by openraft but never called: snapshots arrive through `network::snapshot_transfer`.
    async fn begin_receiving_snapshot(&mut self) -> Result<Box<RaftSnapshot>, StorageError> {
        Ok(Box::new(self.store.snapshots().empty()))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, received: Box<RaftSnapshot>) -> Result<(), StorageError> {
        probe::sometimes("a voter gets the ledger as a snapshot");
        if probe::buggify(Point::SnapshotReadSlowly) {
            self.clock.sleep(Duration::from_secs(3)).await;
        }
        let leader = self.store.read_vote().await?.and_then(|vote| vote.leader_id().voted_for());
        let contradictions = received.0.contradictions(&self.ledger.read());
        self.forgeries.note(leader, &contradictions);
        let to_save = Kept { meta: meta.clone(), snapshot: RaftSnapshot::clone(&received) };
        self.store.keep_raft_snapshot(to_save).await.inspect_err(|_| self.store.give_up_raft_snapshot())?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.ledger.write(|ledger| *ledger = Ledger::clone(&received.0));
        self.publish_progress();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        Ok(self.store.snapshots().kept().map(snapshot))
    }
}
