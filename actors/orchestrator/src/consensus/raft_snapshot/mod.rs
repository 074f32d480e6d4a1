//! The Raft snapshot: the ledger's state at one log position, which lets the entries up to there be deleted.
//!
//! Invariant: a snapshot becomes current only when it is completely on disk, and reads back as the same ledger. It is
//! stored in parts, and only changed parts are rewritten.

#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use actors_net::{
    db,
    db::{Db, DbResult},
    shared::SingleWriter,
};
use control::{Ledger, ledger::PartKey};
use env::{Env, run_blocking};
use protocol::{
    codec::{self, DecodeError},
    failure::Failure,
    replicated::cluster_version::{self, ClusterVersions},
};
use redb::{Durability, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::{
    cluster_version::VersionMarker,
    types::{LogId, SnapshotMeta},
};

const DATABASE: db::DbSpec = db::DbSpec { name: "ledger", remedy: super::store::REMEDY };
const PARTS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("parts");
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const CLUSTER_VERSION: &str = "level";
const POSITION: &str = "place";

/// An immutable copy of the ledger. Clones share it.
#[derive(Clone)]
pub struct RaftSnapshot(pub Arc<Ledger>);

impl fmt::Debug for RaftSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RaftSnapshot({:?})", self.0.applied_index())
    }
}

/// A Raft snapshot with openraft's metadata.
#[derive(Debug, Clone)]
pub struct SavedRaftSnapshot {
    pub meta: SnapshotMeta,
    pub snapshot: RaftSnapshot,
}

impl SavedRaftSnapshot {
    /// The last entry in it.
    pub fn last_log_id(&self) -> Option<LogId> {
        self.meta.last_log_id
    }
}

/// Stores a node's current Raft snapshot. Clones share it.
#[derive(Clone)]
pub struct RaftSnapshotStore {
    database: Db,
    empty: RaftSnapshot,
    current: SingleWriter<Option<SavedRaftSnapshot>>,
    /// The snapshot on disk. `None` if there is none, or if it is unknown after a failed write.
    on_disk: Arc<Mutex<Option<RaftSnapshot>>>,
}

impl RaftSnapshotStore {
    /// Opens the store and reads its snapshot into `empty`. An unsupported cluster version is `Invalid`, and the
    /// snapshot is left unchanged.
    pub async fn open(
        env: &Env,
        versions: ClusterVersions,
        empty: Ledger,
    ) -> Result<(Self, Option<SavedRaftSnapshot>), Failure> {
        let database = Db::open(env, DATABASE).await?;
        // Both tables exist from the start, so that readers never meet a missing one.
        let create_tables = |transaction: &WriteTransaction| {
            transaction.open_table(PARTS)?;
            transaction.open_table(META)?;
            Ok(())
        };
        database.write(Durability::Immediate, create_tables).await.map_err(|error| database.failure(&error))?;
        let version = database
            .read(|transaction| read_meta_value(transaction, CLUSTER_VERSION))
            .map_err(|error| database.failure(&error))?;
        VersionMarker::new(versions, version.unwrap_or(cluster_version::FIRST), &env.disk.location())?;
        let reading = database.clone();
        let ledger = empty.clone();
        let saved =
            run_blocking(&*env.blocking, move || reading.read(|transaction| read_snapshot(transaction, ledger))).await;
        let saved = saved.map_err(|error| database.failure(&error))?;
        let on_disk = Arc::new(Mutex::new(saved.as_ref().map(|saved| saved.snapshot.clone())));
        let store =
            Self { database, empty: RaftSnapshot(Arc::new(empty)), current: SingleWriter::new(saved.clone()), on_disk };
        Ok((store, saved))
    }

    /// Durably saves a snapshot as the current one. Returns false, without saving, if the current one is newer.
    pub async fn save(&self, new: SavedRaftSnapshot) -> DbResult<bool> {
        // A received snapshot and a locally built one may be ready at the same time.
        let mut on_disk = self.on_disk.lock().await;
        if self.current.read().as_ref().is_some_and(|current| current.last_log_id() > new.last_log_id()) {
            return Ok(false);
        }
        let before = on_disk.take();
        let next = new.clone();
        self.database
            .write(Durability::Immediate, move |transaction| write_changed_parts(transaction, before.as_ref(), &next))
            .await?;
        *on_disk = Some(new.snapshot.clone());
        self.current.write(|current| *current = Some(new));
        Ok(true)
    }

    /// The current snapshot.
    pub fn current(&self) -> Option<SavedRaftSnapshot> {
        self.current.read().clone()
    }

    /// A ledger before its first entry.
    pub fn empty(&self) -> RaftSnapshot {
        self.empty.clone()
    }

    /// Converts a database error into a message for the operator.
    pub fn failure(&self, error: &redb::Error) -> Failure {
        self.database.failure(error)
    }
}

/// Writes the parts that differ from `before`, or all parts without it.
fn write_changed_parts(
    transaction: &WriteTransaction,
    before: Option<&RaftSnapshot>,
    SavedRaftSnapshot { meta, snapshot }: &SavedRaftSnapshot,
) -> DbResult<()> {
    if before.is_none() {
        transaction.delete_table(PARTS)?;
    }
    let mut parts = transaction.open_table(PARTS)?;
    for (key, bytes) in snapshot.0.parts_changed_since(before.map(|before| &*before.0)) {
        let key = codec::encode(&key);
        match bytes {
            Some(bytes) => _ = parts.insert(key.as_slice(), bytes.as_slice())?,
            None => _ = parts.remove(key.as_slice())?,
        }
    }
    let mut table = transaction.open_table(META)?;
    table.insert(CLUSTER_VERSION, codec::encode(&snapshot.0.cluster_version()).as_slice())?;
    table.insert(POSITION, codec::encode(meta).as_slice())?;
    Ok(())
}

/// Reads the stored snapshot, if any, into an empty ledger.
fn read_snapshot(transaction: &ReadTransaction, mut ledger: Ledger) -> DbResult<Option<SavedRaftSnapshot>> {
    let Some(meta) = read_meta_value(transaction, POSITION)? else { return Ok(None) };
    for part in transaction.open_table(PARTS)?.iter()? {
        let (key, bytes) = part?;
        let key: PartKey = decode("key of a part", key.value())?;
        ledger.load_part(&key, bytes.value()).map_err(|error| undecodable(&error))?;
    }
    Ok(Some(SavedRaftSnapshot { meta, snapshot: RaftSnapshot(Arc::new(ledger)) }))
}

/// Reads a value from the `META` table.
pub(super) fn read_meta_value<T: DeserializeOwned>(
    transaction: &ReadTransaction,
    key: &'static str,
) -> DbResult<Option<T>> {
    let table = transaction.open_table(META)?;
    let bytes = table.get(key)?;
    bytes.map(|bytes| decode(key, bytes.value())).transpose()
}

fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> DbResult<T> {
    codec::decode(what, bytes).map_err(|error| undecodable(&error))
}

pub(super) fn undecodable(error: &DecodeError) -> redb::Error {
    redb::Error::Corrupted(error.to_string())
}
