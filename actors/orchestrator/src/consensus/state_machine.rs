//! The Raft state machine: applies committed entries to the ledger, and builds and installs Raft snapshots.
//!
//! Invariant: this is the only writer of the shared ledger.

use std::{sync::Arc, time::Duration};

use actors_net::shared::SingleWriter;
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
    forgery::ForgeryLog,
    raft_snapshot::{RaftSnapshot, SavedRaftSnapshot},
    store::RaftLogStore,
    types::{LogId, LogMembership, RaftEntry, RaftMember, RaftStorageError, SnapshotMeta, TypeConfig},
};

/// The in-memory state machine, rebuilt from the last Raft snapshot and the entries after it.
pub struct LedgerStateMachine {
    ledger: SingleWriter<Ledger>,
    last_applied: Option<LogId>,
    membership: LogMembership,
    applied_index: watch::Sender<u64>,
    store: RaftLogStore,
    clock: Arc<dyn Clock>,
    forgeries: ForgeryLog,
    records_dropped: Arc<Notify>,
}

impl LedgerStateMachine {
    /// Starts from the current Raft snapshot. `applied_index` publishes the applied index.
    pub fn restore(
        store: RaftLogStore,
        forgeries: ForgeryLog,
        clock: Arc<dyn Clock>,
        applied_index: watch::Sender<u64>,
    ) -> Self {
        let (applied, membership, snapshot) = match store.snapshots().current() {
            Some(SavedRaftSnapshot { meta, snapshot }) => (meta.last_log_id, meta.last_membership, snapshot),
            None => (None, LogMembership::default(), store.snapshots().empty()),
        };
        let ledger = SingleWriter::new(Ledger::clone(&snapshot.0));
        let machine = Self {
            ledger,
            last_applied: applied,
            membership,
            applied_index,
            store,
            clock,
            forgeries,
            records_dropped: Arc::default(),
        };
        machine.publish_applied_index();
        machine
    }

    /// The ledger, for readers.
    pub fn ledger(&self) -> SingleWriter<Ledger> {
        self.ledger.clone()
    }

    /// Signals that an entry may have dropped records.
    pub fn records_dropped(&self) -> Arc<Notify> {
        self.records_dropped.clone()
    }

    /// Records the voters in the audit trail once a membership change is complete.
    fn audit_voters(&self) {
        let membership = self.membership.membership();
        if membership.get_joint_config().len() == 1 {
            let node = |voter| membership.get_node(&voter).map(|member| member.node);
            let voters = membership.voter_ids().filter_map(node).collect();
            self.ledger.write(|ledger| ledger.record_voters(voters));
        }
    }

    fn publish_applied_index(&self) {
        self.applied_index.send_replace(self.last_applied.map_or(0, |applied| applied.index));
    }
}

/// Saves a copy of the state as a Raft snapshot.
pub struct LedgerSnapshotBuilder {
    snapshot: SavedRaftSnapshot,
    store: RaftLogStore,
}

impl RaftSnapshotBuilder<TypeConfig> for LedgerSnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, RaftStorageError> {
        self.store.save_raft_snapshot(self.snapshot.clone()).await?;
        Ok(to_openraft_snapshot(self.snapshot.clone()))
    }
}

fn to_openraft_snapshot(SavedRaftSnapshot { meta, snapshot }: SavedRaftSnapshot) -> Snapshot<TypeConfig> {
    Snapshot { meta, snapshot: Box::new(snapshot) }
}

impl RaftStateMachine<TypeConfig> for LedgerStateMachine {
    type SnapshotBuilder = LedgerSnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, openraft::StoredMembership<u64, RaftMember>), RaftStorageError> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Vec<Outcome>>, RaftStorageError>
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
                        self.records_dropped.notify_one();
                    }
                    self.ledger.write(|ledger| ledger.apply(entry.log_id.index, &batch))
                }
                EntryPayload::Membership(membership) => {
                    self.membership = LogMembership::new(Some(entry.log_id), membership);
                    self.audit_voters();
                    Vec::new()
                }
            });
            self.last_applied = Some(entry.log_id);
        }
        self.publish_applied_index();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> LedgerSnapshotBuilder {
        let snapshot = RaftSnapshot(Arc::new(self.ledger.read().clone()));
        let last_log_id = self.last_applied;
        let snapshot_id = last_log_id.map_or(0, |last| last.index).to_string();
        let meta = SnapshotMeta { last_log_id, last_membership: self.membership.clone(), snapshot_id };
        LedgerSnapshotBuilder { snapshot: SavedRaftSnapshot { meta, snapshot }, store: self.store.clone() }
    }

    /// Required by openraft but never called: snapshots arrive through `network::snapshot_transfer`.
    async fn begin_receiving_snapshot(&mut self) -> Result<Box<RaftSnapshot>, RaftStorageError> {
        Ok(Box::new(self.store.snapshots().empty()))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        received: Box<RaftSnapshot>,
    ) -> Result<(), RaftStorageError> {
        probe::sometimes("a voter gets the ledger as a snapshot");
        if probe::buggify(Point::SnapshotReadSlowly) {
            self.clock.sleep(Duration::from_secs(3)).await;
        }
        let leader = self.store.read_vote().await?.and_then(|vote| vote.leader_id().voted_for());
        let contradictions = received.0.contradictions(&self.ledger.read());
        self.forgeries.record_if_any(leader, &contradictions);
        let to_save = SavedRaftSnapshot { meta: meta.clone(), snapshot: RaftSnapshot::clone(&received) };
        self.store.save_raft_snapshot(to_save).await.inspect_err(|_| self.store.report_failed_install())?;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.ledger.write(|ledger| *ledger = Ledger::clone(&received.0));
        self.publish_applied_index();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, RaftStorageError> {
        Ok(self.store.snapshots().current().map(to_openraft_snapshot))
    }
}
