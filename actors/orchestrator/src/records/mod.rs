//! An orchestrator's store of signed records: kept on disk, and reconciled with peers whose records differ.
//!
//! Invariant: a record is on disk before it is acknowledged, and the same transaction deletes those that it replaces.
//! This actor is the only writer of the shared set.

mod exchange;

use std::{collections::BTreeSet, sync::Arc};

use actors_net::{Peers, db, db::Db, shared::Shared, tasks::Tasks};
use control::records::{RecordSet, Sifted, reconcile::Direction};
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

use self::exchange::Exchange;

const DATABASE: db::What = db::What {
    name: "records",
    remedy: "stop this node, move the file away and start the node again; it then fetches the records from the other \
             orchestrators. If this is the only orchestrator, restore the data directory from a copy",
};
/// Hash of a record to the record: `SignedRecord` in postcard.
const RECORDS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("records");

/// A handle to the records. Clones are cheap.
#[derive(Clone)]
pub struct Records {
    set: Shared<RecordSet>,
    cluster: ClusterId,
    blocking: Arc<dyn Blocking>,
    actor: ActorRef<Message>,
    changed: watch::Receiver<u64>,
}

impl Records {
    /// Starts the actor with the loaded records.
    pub async fn start(
        env: &Env,
        loaded: Loaded,
        me: NodeId,
        peers: Peers,
        supervisor: &ActorCell,
    ) -> Result<Self, Failure> {
        let (change, changed) = watch::channel(0);
        let Loaded { set, database, cluster } = loaded;
        let state =
            State { set: set.clone(), database, me, peers, exchanging: BTreeSet::new(), change, tasks: Tasks::new() };
        let blocking = env.blocking.clone();
        let keeper = Keeper { cluster, blocking: blocking.clone(), changed: changed.clone() };
        let (actor, _) = Actor::spawn_linked(None, keeper, state, supervisor.clone())
            .await
            .map_err(|error| Failure::internal(format!("cannot start the record store: {error}")))?;
        Ok(Self { set, cluster, blocking, actor, changed })
    }

    /// The set, for readers.
    pub fn set(&self) -> &Shared<RecordSet> {
        &self.set
    }

    /// Counts changes of the set.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }

    /// Verifies untrusted records. Fails if any is invalid.
    pub fn open(&self, records: Vec<SignedRecord>) -> Result<Vec<Record>, Failure> {
        open(records, &self.cluster)
    }

    /// Adds records. They are on disk when this returns.
    pub async fn insert(&self, records: Vec<Record>) -> Result<(), Failure> {
        ractor::call!(self.actor, |reply| Message::Insert(records, reply))
            .map_err(|_| Failure::retry("the record store is restarting on this orchestrator: try again"))?
    }

    /// Verifies and adds a peer's records, all or none. Only new records are verified, on a blocking thread.
    #[env::boxed]
    pub async fn take(&self, mut records: Vec<SignedRecord>) -> Result<(), Failure> {
        {
            let set = self.set.read();
            records.retain(|signed| set.get(&signed.hash()).is_none());
        }
        let cluster = self.cluster;
        let records = run_blocking(&*self.blocking, move || open(records, &cluster)).await?;
        if records.is_empty() { Ok(()) } else { self.insert(records).await }
    }

    /// Answers a peer that compares its records with those here.
    pub fn answer(&self, call: &wire::Reconcile) -> Result<Vec<Part>, Failure> {
        self.set.read().by_hash().answer(&call.probes)
    }

    /// Gives a peer the records that it asks for.
    pub fn give(&self, call: &wire::Fetch) -> Result<Vec<SignedRecord>, Failure> {
        if call.hashes.len() > limits::RECORDS_PER_FRAME_MAX {
            return Err(Failure::invalid(format!("a request for {} records exceeds the limit", call.hashes.len())));
        }
        Ok(self.set.read().fetch(&call.hashes).map(|record| record.signed().clone()).collect())
    }

    /// Starts reconciling these ranges with a peer, unless an exchange with it is in progress.
    pub fn reconcile(&self, peer: NodeId, ranges: Vec<Prefix>) {
        let _ = self.actor.cast(Message::Reconcile(peer, ranges));
    }
}

fn open(records: Vec<SignedRecord>, cluster: &ClusterId) -> Result<Vec<Record>, Failure> {
    if records.len() > limits::RECORDS_PER_FRAME_MAX {
        return Err(Failure::invalid(format!("a batch of {} records exceeds the limit", records.len())));
    }
    records.into_iter().map(|signed| Ok(Record::open(signed, cluster)?)).collect()
}

/// The records as read from disk, before the actor runs.
pub struct Loaded {
    /// The set.
    pub set: Shared<RecordSet>,
    database: Db,
    cluster: ClusterId,
}

impl Loaded {
    /// Reads the records of the cluster with this root key.
    pub async fn load(env: &Env, root: PublicKey) -> Result<Self, Failure> {
        let cluster = ClusterId::of_root(&root);
        let database = Db::open(env, DATABASE).await?;
        let read = move |transaction: &redb::WriteTransaction| {
            let mut records = Vec::new();
            for entry in transaction.open_table(RECORDS)?.iter()? {
                let (hash, bytes) = entry?;
                let record = codec::decode::<SignedRecord>("record", bytes.value())
                    .and_then(|signed| Record::reopen(signed, &cluster))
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
        Ok(Self { set: Shared::new(set), database, cluster })
    }
}

pub enum Message {
    Insert(Vec<Record>, RpcReplyPort<Result<(), Failure>>),
    Reconcile(NodeId, Vec<Prefix>),
    Reconciled(NodeId),
}

struct Keeper {
    cluster: ClusterId,
    blocking: Arc<dyn Blocking>,
    changed: watch::Receiver<u64>,
}

struct State {
    set: Shared<RecordSet>,
    database: Db,
    me: NodeId,
    peers: Peers,
    /// The peers with which an exchange is under way.
    exchanging: BTreeSet<NodeId>,
    change: watch::Sender<u64>,
    tasks: Tasks,
}

impl Actor for Keeper {
    type Msg = Message;
    type State = State;
    type Arguments = State;

    async fn pre_start(&self, _: ActorRef<Message>, state: State) -> Result<State, ActorProcessingErr> {
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Insert(records, reply) => {
                state.keep(records).await?;
                let _ = reply.send(Ok(()));
            }
            Message::Reconcile(peer, ranges) => {
                if state.exchanging.insert(peer) {
                    let records = Records {
                        set: state.set.clone(),
                        cluster: self.cluster,
                        blocking: self.blocking.clone(),
                        actor: myself.clone(),
                        changed: self.changed.clone(),
                    };
                    // Both peers may start at once. Opposite directions keep them from duplicating work.
                    let direction = if state.me < peer { Direction::Up } else { Direction::Down };
                    let exchange = Exchange { records, peers: state.peers.clone(), peer };
                    state.tasks.spawn(async move {
                        exchange.run(ranges, direction).await;
                        let _ = myself.cast(Message::Reconciled(peer));
                    });
                }
            }
            Message::Reconciled(peer) => _ = state.exchanging.remove(&peer),
        }
        Ok(())
    }
}

impl State {
    /// Writes records that are new to disk, then adds them to the set. A failed write
    /// ends the actor.
    async fn keep(&mut self, records: Vec<Record>) -> Result<(), ActorProcessingErr> {
        let Sifted { fresh, replaced } = self.set.read().sift(records);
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
        self.change.send_modify(|count| *count += 1);
        Ok(())
    }
}
