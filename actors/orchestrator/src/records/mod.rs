//! An orchestrator's store of signed records: kept on disk, and reconciled with peers whose records differ.
//!
//! Invariant: a record is on disk before it is acknowledged, and the same transaction deletes those that it replaces.
//! This actor is the only writer of the shared set.

mod exchange;

use std::{collections::BTreeSet, sync::Arc};

use actors_net::{PeerDialer, db, db::Db, shared::SingleWriter, tasks::TaskGroup};
use control::records::{DiskChanges, RecordSet, reconcile::ScanDirection};
use env::{Blocking, Env, run_blocking};
use protocol::{
    codec,
    failure::Failure,
    ids::{ClusterId, Hash, NodeId, PublicKey},
    limits,
    record::{
        Record, SignedRecord,
        reconcile::{Part, Prefix},
    },
    wire,
};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, RpcReplyPort};
use redb::{Durability, ReadableTable, TableDefinition};
use tokio::sync::watch;

use self::exchange::RecordExchange;

const DATABASE: db::DbSpec = db::DbSpec {
    name: "records",
    remedy: "stop this node, move the file away and start the node again; it then fetches the records from the other \
             orchestrators. If this is the only orchestrator, restore the data directory from a copy",
};
/// Hash of a record to the record: `SignedRecord` in postcard.
const RECORDS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("records");

/// A handle to the records. Clones are cheap.
#[derive(Clone)]
pub struct RecordStore {
    set: SingleWriter<RecordSet>,
    cluster: ClusterId,
    blocking: Arc<dyn Blocking>,
    actor: ActorRef<RecordStoreMessage>,
    changed: watch::Receiver<u64>,
}

impl RecordStore {
    /// Starts the actor with the loaded records.
    pub async fn start(
        env: &Env,
        loaded: LoadedRecords,
        me: NodeId,
        peers: PeerDialer,
        supervisor: &ActorCell,
    ) -> Result<Self, Failure> {
        let (change, changed) = watch::channel(0);
        let LoadedRecords { set, database, cluster } = loaded;
        let state = RecordStoreState {
            set: set.clone(),
            database,
            me,
            peers,
            exchanging: BTreeSet::new(),
            change_count: change,
            tasks: TaskGroup::new(),
        };
        let blocking = env.blocking.clone();
        let keeper = RecordStoreActor { cluster, blocking: blocking.clone(), changed: changed.clone() };
        let (actor, _) = Actor::spawn_linked(None, keeper, state, supervisor.clone())
            .await
            .map_err(|error| Failure::internal(format!("cannot start the record store: {error}")))?;
        Ok(Self { set, cluster, blocking, actor, changed })
    }

    /// The set, for readers.
    pub fn set(&self) -> &SingleWriter<RecordSet> {
        &self.set
    }

    /// Counts changes of the set.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }

    /// Verifies untrusted records. Fails if any is invalid.
    pub fn verify(&self, records: Vec<SignedRecord>) -> Result<Vec<Record>, Failure> {
        verify_records(records, &self.cluster)
    }

    /// Adds records. They are on disk when this returns.
    pub async fn insert(&self, records: Vec<Record>) -> Result<(), Failure> {
        ractor::call!(self.actor, |reply| RecordStoreMessage::Insert(records, reply))
            .map_err(|_| Failure::retry("the record store is restarting on this orchestrator: try again"))?
    }

    /// Verifies and adds a peer's records, all or none. Only new records are verified, on a blocking thread.
    #[env::boxed]
    pub async fn verify_and_insert(&self, mut records: Vec<SignedRecord>) -> Result<(), Failure> {
        {
            let set = self.set.read();
            records.retain(|signed| set.get(&signed.hash()).is_none());
        }
        let cluster = self.cluster;
        let records = run_blocking(&*self.blocking, move || verify_records(records, &cluster)).await?;
        if records.is_empty() { Ok(()) } else { self.insert(records).await }
    }

    /// Answers a peer that compares its records with those here.
    pub fn answer_reconcile(&self, call: &wire::Reconcile) -> Result<Vec<Part>, Failure> {
        self.set.read().by_hash().answer(&call.probes)
    }

    /// Gives a peer the records that it asks for.
    pub fn answer_fetch(&self, call: &wire::Fetch) -> Result<Vec<SignedRecord>, Failure> {
        if call.hashes.len() > limits::RECORDS_PER_FRAME_MAX {
            return Err(Failure::invalid(format!("a request for {} records exceeds the limit", call.hashes.len())));
        }
        Ok(self.set.read().fetch(&call.hashes).map(|record| record.signed().clone()).collect())
    }

    /// Starts reconciling these ranges with a peer, unless an exchange with it is in progress.
    pub fn reconcile(&self, peer: NodeId, ranges: Vec<Prefix>) {
        let _ = self.actor.cast(RecordStoreMessage::Reconcile(peer, ranges));
    }
}

fn verify_records(records: Vec<SignedRecord>, cluster: &ClusterId) -> Result<Vec<Record>, Failure> {
    if records.len() > limits::RECORDS_PER_FRAME_MAX {
        return Err(Failure::invalid(format!("a batch of {} records exceeds the limit", records.len())));
    }
    records.into_iter().map(|signed| Ok(Record::verify(signed, cluster)?)).collect()
}

/// The records as read from disk, before the actor runs.
pub struct LoadedRecords {
    /// The set.
    pub set: SingleWriter<RecordSet>,
    database: Db,
    cluster: ClusterId,
}

impl LoadedRecords {
    /// Reads the records of the cluster with this root key.
    pub async fn load(env: &Env, root: PublicKey) -> Result<Self, Failure> {
        let cluster = ClusterId::of_root(&root);
        let database = Db::open(env, DATABASE).await?;
        let read = move |transaction: &redb::WriteTransaction| {
            let mut records = Vec::new();
            for entry in transaction.open_table(RECORDS)?.iter()? {
                let (hash, bytes) = entry?;
                let record = codec::decode::<SignedRecord>("record", bytes.value())
                    .and_then(|signed| Record::decode_trusted(signed, &cluster))
                    .map_err(|error| redb::Error::Corrupted(error.to_string()))?;
                if record.hash().0 != *hash.value() {
                    return Err(redb::Error::Corrupted("a record does not match its hash".into()));
                }
                records.push(record);
            }
            Ok(RecordSet::restore(cluster, root, records))
        };
        // A write transaction, since the first one makes the table.
        let set = database.write(Durability::Immediate, read).await.map_err(|error| database.failure(&error))?;
        Ok(Self { set: SingleWriter::new(set), database, cluster })
    }
}

pub enum RecordStoreMessage {
    Insert(Vec<Record>, RpcReplyPort<Result<(), Failure>>),
    Reconcile(NodeId, Vec<Prefix>),
    Reconciled(NodeId),
}

struct RecordStoreActor {
    cluster: ClusterId,
    blocking: Arc<dyn Blocking>,
    changed: watch::Receiver<u64>,
}

struct RecordStoreState {
    set: SingleWriter<RecordSet>,
    database: Db,
    me: NodeId,
    peers: PeerDialer,
    /// The peers with which an exchange is under way.
    exchanging: BTreeSet<NodeId>,
    change_count: watch::Sender<u64>,
    tasks: TaskGroup,
}

impl Actor for RecordStoreActor {
    type Msg = RecordStoreMessage;
    type State = RecordStoreState;
    type Arguments = RecordStoreState;

    async fn pre_start(
        &self,
        _: ActorRef<RecordStoreMessage>,
        state: RecordStoreState,
    ) -> Result<RecordStoreState, ActorProcessingErr> {
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<RecordStoreMessage>,
        message: RecordStoreMessage,
        state: &mut RecordStoreState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RecordStoreMessage::Insert(records, reply) => {
                state.persist(records).await?;
                let _ = reply.send(Ok(()));
            }
            RecordStoreMessage::Reconcile(peer, ranges) => {
                if state.exchanging.insert(peer) {
                    let records = RecordStore {
                        set: state.set.clone(),
                        cluster: self.cluster,
                        blocking: self.blocking.clone(),
                        actor: myself.clone(),
                        changed: self.changed.clone(),
                    };
                    // Both peers may start at once. Opposite directions keep them from duplicating work.
                    let direction = if state.me < peer { ScanDirection::Up } else { ScanDirection::Down };
                    let exchange = RecordExchange { records, peers: state.peers.clone(), peer };
                    state.tasks.spawn(async move {
                        exchange.run(ranges, direction).await;
                        let _ = myself.cast(RecordStoreMessage::Reconciled(peer));
                    });
                }
            }
            RecordStoreMessage::Reconciled(peer) => _ = state.exchanging.remove(&peer),
        }
        Ok(())
    }
}

impl RecordStoreState {
    /// Writes records that are new to disk, then adds them to the set. A failed write
    /// ends the actor.
    async fn persist(&mut self, records: Vec<Record>) -> Result<(), ActorProcessingErr> {
        let DiskChanges { to_write: fresh, to_delete: replaced } = self.set.read().plan_insert(records);
        if fresh.is_empty() {
            return Ok(());
        }
        let rows: Vec<(Hash, Vec<u8>)> =
            fresh.iter().map(|record| (*record.hash(), codec::encode(record.signed()))).collect();
        let write = move |transaction: &redb::WriteTransaction| {
            let mut table = transaction.open_table(RECORDS)?;
            for hash in &replaced {
                table.remove(&hash.0)?;
            }
            for (hash, bytes) in &rows {
                table.insert(&hash.0, bytes.as_slice())?;
            }
            Ok(())
        };
        let written = self.database.write(Durability::Immediate, write).await;
        written.map_err(|error| self.database.failure(&error).message)?;
        self.set.write(|set| set.insert_all(fresh));
        self.change_count.send_modify(|count| *count += 1);
        Ok(())
    }
}
