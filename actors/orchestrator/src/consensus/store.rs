//! The Raft log on disk: entries and the vote in one redb database. The Raft snapshot (`raft_snapshot`) is in another,
//! so that writing it delays no entry.
//!
//! Invariant: everything reported to openraft as durable has been fsynced (`Durability::Immediate`). The commit index
//! and the peers' promises are only saved with the next entry, since a separate transaction would double the pages
//! written. That is safe: the index is a hint, as a restarted leader must be re-elected (see `read_vote`), and the
//! promises only guard against rare accidents.

#![expect(clippy::result_large_err, reason = "openraft chose the size of its errors")]

use std::{
    fmt::Debug,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use actors_net::{
    db,
    db::{Db, DbResult},
};
use control::Ledger;
use env::Env;
use openraft::{
    LogState, OptionalSend, RaftLogReader, Vote,
    storage::{LogFlushed, RaftLogStorage},
};
use protocol::{
    codec,
    failure::Failure,
    replicated::cluster_version::{self, ClusterVersions},
    wire::Promise,
};
use redb::{Durability, ReadTransaction, ReadableTable, TableDefinition};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::watch;

use super::{
    cluster_version::VersionMarker,
    promises::PromiseTracker,
    raft_snapshot::{META, RaftSnapshotStore, SavedRaftSnapshot, read_meta_value, undecodable},
    types::{LogId, RaftEntry, RaftStorageError, TypeConfig},
};

/// Advice for a damaged log or Raft snapshot.
pub const REMEDY: &str = "this node can no longer vote, because it may have lost votes or log entries that it \
                          acknowledged: remove it from the cluster and replace it with a node that has an empty data \
                          directory, which fetches the log from the others";
const DATABASE: db::DbSpec = db::DbSpec { name: "log", remedy: REMEDY };
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
const PROMISES: &str = "promises";
const CLUSTER_VERSION: &str = "level";
const LOST: &str = "lost";

/// The log's storage. Clones share one database.
#[derive(Clone)]
pub struct RaftLogStore {
    database: Db,
    promises: PromiseTracker,
    version_marker: VersionMarker,
    snapshots: RaftSnapshotStore,
    /// The last commit index from openraft. The saved one may be an entry behind.
    committed: Arc<Mutex<Option<LogId>>>,
    /// Whether the log is lost while a Raft snapshot remains.
    is_lost: bool,
    snapshot_coverage: watch::Sender<SnapshotCoverage>,
}

/// The part of the log that the current Raft snapshot covers.
#[derive(Debug, Clone, Copy, Default)]
struct SnapshotCoverage {
    /// The last covered entry.
    index: Option<u64>,
    /// Whether installing a received snapshot has failed.
    has_install_failed: bool,
}

impl RaftLogStore {
    /// Opens the log in the data directory. `empty_ledger` is the ledger before the first entry. An unsupported cluster
    /// version is `Invalid`, and the log is left unchanged.
    pub async fn open(env: &Env, voter: u64, versions: ClusterVersions, empty_ledger: Ledger) -> Result<Self, Failure> {
        let database = Db::open(env, DATABASE).await?;
        // Both tables exist from the start, so that readers never meet a missing one.
        let create_tables = |transaction: &redb::WriteTransaction| {
            transaction.open_table(ENTRIES)?;
            transaction.open_table(META)?;
            Ok(())
        };
        database.write(Durability::Immediate, create_tables).await.map_err(|error| database.failure(&error))?;

        let version = database
            .read(|transaction| read_meta_value(transaction, CLUSTER_VERSION))
            .map_err(|error| database.failure(&error))?;
        let version_marker =
            VersionMarker::new(versions, version.unwrap_or(cluster_version::FIRST), &env.disk.location())?;
        let (snapshots, newest) = RaftSnapshotStore::open(env, versions, empty_ledger).await?;
        if let Some(newest) = &newest {
            version_marker.raise(newest.snapshot.0.cluster_version());
        }
        let snapshot_end = newest.and_then(|newest| newest.last_log_id());

        let read_state = |transaction: &ReadTransaction| {
            let lacks_vote = read_meta_value::<Vote<u64>>(transaction, VOTE)?.is_none() && snapshot_end.is_some();
            let is_lost = lacks_vote || read_meta_value(transaction, LOST)?.unwrap_or(false);
            let own_promise = promise_on_disk(transaction, snapshot_end)?;
            let promises = read_meta_value(transaction, PROMISES)?;
            let committed = read_meta_value::<Option<LogId>>(transaction, COMMITTED)?.flatten();
            let purged = read_meta_value(transaction, PURGED)?;
            Ok((own_promise, promises, committed, purged, is_lost))
        };
        let state = database.read(read_state).map_err(|error| database.failure(&error))?;
        let (own_promise, promises, committed, purged, is_lost) = state;

        // A snapshot without a vote means that the log was lost. Save that fact, so that a later vote cannot hide it.
        if is_lost {
            let mark_lost = |transaction: &redb::WriteTransaction| {
                transaction.open_table(META)?.insert(LOST, codec::encode(&true).as_slice())?;
                Ok(())
            };
            database.write(Durability::Immediate, mark_lost).await.map_err(|error| database.failure(&error))?;
        }
        let has_gap_after_snapshot = purged > snapshot_end;
        if has_gap_after_snapshot {
            return Err(Failure::corrupt(format!(
                "the Raft snapshot in {} is missing, is older than the start of the log, or was written by a \
                 pre-release build: {REMEDY}",
                env.disk.location()
            )));
        }
        Ok(Self {
            snapshot_coverage: watch::Sender::new(SnapshotCoverage {
                index: snapshot_end.map(|end| end.index),
                has_install_failed: false,
            }),
            database,
            promises: PromiseTracker::new(voter, own_promise, promises.unwrap_or_default()),
            version_marker,
            snapshots,
            committed: Arc::new(Mutex::new(committed)),
            is_lost,
        })
    }

    /// The highest cluster version in the log.
    pub fn version_marker(&self) -> &VersionMarker {
        &self.version_marker
    }

    /// Whether the log is lost while a Raft snapshot remains, which does not record this node's promises.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The voters' promises.
    pub fn promises(&self) -> &PromiseTracker {
        &self.promises
    }

    fn committed(&self) -> MutexGuard<'_, Option<LogId>> {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one write transaction, which is durable when this returns.
    async fn write<F>(&self, work: F) -> Result<(), RaftStorageError>
    where
        F: FnOnce(&redb::WriteTransaction) -> DbResult<()> + Send + 'static,
    {
        self.database.write(Durability::Immediate, work).await.map_err(|error| self.write_error(error))
    }

    /// Logs the error with its remedy, which openraft's own message omits.
    fn read_error(&self, error: redb::Error) -> RaftStorageError {
        tracing::error!("{}", self.database.failure(&error));
        openraft::StorageIOError::read(&error).into()
    }

    fn write_error(&self, error: redb::Error) -> RaftStorageError {
        tracing::error!("{}", self.database.failure(&error));
        openraft::StorageIOError::write(&error).into()
    }

    async fn write_meta<T: Serialize>(&self, key: &'static str, value: &T) -> Result<(), RaftStorageError> {
        let bytes = codec::encode(value);
        self.write(move |transaction| {
            transaction.open_table(META)?.insert(key, bytes.as_slice())?;
            Ok(())
        })
        .await
    }

    fn read_meta<T: DeserializeOwned>(&self, key: &'static str) -> Result<Option<T>, RaftStorageError> {
        self.database.read(|transaction| read_meta_value(transaction, key)).map_err(|error| self.read_error(error))
    }

    /// Saves the commit index if it has risen since the last entry was written.
    pub async fn save_commit_index(&self) -> Result<(), RaftStorageError> {
        let Some(index) = *self.committed() else { return Ok(()) };
        if self.read_meta::<Option<LogId>>(COMMITTED)?.flatten() >= Some(index) {
            return Ok(());
        }
        let last = self.database.read(last_entry).map_err(|error| self.read_error(error))?;
        // A restart applies the entries up to the saved index, so they must be on this disk.
        if last.is_none_or(|entry| entry.log_id < index) {
            return Ok(());
        }
        self.write_meta(COMMITTED, &Some(index)).await
    }

    /// Saves a Raft snapshot as the current one, unless that is newer.
    pub async fn save_raft_snapshot(&self, saved: SavedRaftSnapshot) -> Result<(), RaftStorageError> {
        let last = saved.last_log_id();
        let version = saved.snapshot.0.cluster_version();
        let is_saved = self.snapshots.save(saved).await.map_err(|error| {
            let failure = self.snapshots.failure(&error);
            tracing::error!("{failure}");
            RaftStorageError::from(openraft::StorageIOError::write_snapshot(None, &failure))
        })?;
        if is_saved {
            self.version_marker.raise(version);
            // A newer snapshot may have been saved meanwhile.
            self.snapshot_coverage
                .send_modify(|covered| covered.index = covered.index.max(last.map(|last| last.index)));
        }
        Ok(())
    }

    /// Signals that a received snapshot could not be installed, so that `purge` stops waiting.
    pub fn report_failed_install(&self) {
        self.snapshot_coverage.send_modify(|covered| covered.has_install_failed = true);
    }

    pub fn snapshots(&self) -> &RaftSnapshotStore {
        &self.snapshots
    }
}

fn last_entry(transaction: &ReadTransaction) -> DbResult<Option<RaftEntry>> {
    let table = transaction.open_table(ENTRIES)?;
    let Some((_, bytes)) = table.last()? else { return Ok(None) };
    codec::decode("log entry", bytes.value()).map(Some).map_err(|error| undecodable(&error))
}

/// This node's latest promise according to its disk: the saved vote, and the highest index in the log or in the Raft
/// snapshot, whose position is `snapshot_end`.
fn promise_on_disk(transaction: &ReadTransaction, snapshot_end: Option<LogId>) -> DbResult<Promise> {
    let vote: Option<Vote<u64>> = read_meta_value(transaction, VOTE)?;
    let purged: Option<LogId> = read_meta_value(transaction, PURGED)?;
    let last = last_entry(transaction)?.map(|entry| entry.log_id);
    let ends = [last, purged, snapshot_end];
    let leader = vote.map(|vote| *vote.leader_id()).unwrap_or_default();
    Ok(Promise {
        term: leader.term,
        candidate: leader.voted_for().unwrap_or_default(),
        index: ends.into_iter().flatten().map(|end| end.index).max().unwrap_or(0),
    })
}

impl RaftLogReader<TypeConfig> for RaftLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<RaftEntry>, RaftStorageError> {
        let read = |transaction: &ReadTransaction| {
            let table = transaction.open_table(ENTRIES)?;
            let entries = table.range(range)?;
            let entry = |bytes: &[u8]| codec::decode("log entry", bytes).map_err(|error| undecodable(&error));
            entries.map(|row| entry(row?.1.value())).collect()
        };
        self.database.read(read).map_err(|error| self.read_error(error))
    }
}

impl RaftLogStorage<TypeConfig> for RaftLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, RaftStorageError> {
        let last_purged_log_id: Option<LogId> = self.read_meta(PURGED)?;
        let last = self.database.read(last_entry).map_err(|error| self.read_error(error))?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), RaftStorageError> {
        self.write_meta(VOTE, vote).await
    }

    /// A restarted leader must stand for election again: in its old term it could
    /// answer "linearizable" reads from before acknowledged writes.
    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, RaftStorageError> {
        let vote: Option<Vote<u64>> = self.read_meta(VOTE)?;
        Ok(vote.map(|vote| Vote { committed: false, ..vote }))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), RaftStorageError> {
        *self.committed() = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, RaftStorageError> {
        Ok(*self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftEntry> = entries.into_iter().collect();
        let raised_version = self.version_marker.raised_by(&entries);
        let entries: Vec<(u64, Vec<u8>)> =
            entries.iter().map(|entry| (entry.log_id.index, codec::encode(entry))).collect();
        let committed = codec::encode(&*self.committed());
        let promises = self.promises.take_unsaved().map(|promises| codec::encode(&promises));
        self.write(move |transaction| {
            let mut table = transaction.open_table(ENTRIES)?;
            for (index, bytes) in &entries {
                table.insert(index, bytes.as_slice())?;
            }
            let mut table = transaction.open_table(META)?;
            table.insert(COMMITTED, committed.as_slice())?;
            if let Some(promises) = promises {
                table.insert(PROMISES, promises.as_slice())?;
            }
            if let Some(raised_version) = raised_version {
                table.insert(CLUSTER_VERSION, codec::encode(&raised_version).as_slice())?;
            }
            Ok(())
        })
        .await?;
        if let Some(raised_version) = raised_version {
            self.version_marker.raise(raised_version);
        }
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), RaftStorageError> {
        probe::sometimes("entries that were never decided are cut off the log");
        self.write(move |transaction| {
            transaction.open_table(ENTRIES)?.retain_in(from.index.., |_, _| false)?;
            Ok(())
        })
        .await
    }

    /// Waits until a saved snapshot covers `through`. A received snapshot is installed concurrently; until then these
    /// entries are the only copy, and new ones must not leave a gap after them.
    async fn purge(&mut self, through: LogId) -> Result<(), RaftStorageError> {
        let mut covered = self.snapshot_coverage.subscribe();
        let is_settled =
            |covered: &SnapshotCoverage| covered.has_install_failed || covered.index >= Some(through.index);
        // `self` holds the sender.
        let is_broken = covered.wait_for(is_settled).await.is_ok_and(|covered| covered.has_install_failed);
        if is_broken {
            let failure = Failure::internal("cannot install a received Raft snapshot");
            return Err(openraft::StorageIOError::write(&failure).into());
        }
        let marker = codec::encode(&through);
        self.write(move |transaction| {
            transaction.open_table(META)?.insert(PURGED, marker.as_slice())?;
            transaction.open_table(ENTRIES)?.retain_in(..=through.index, |_, _| false)?;
            Ok(())
        })
        .await
    }
}
