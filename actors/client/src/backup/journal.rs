//! The on-disk journal of packs that this client has uploaded and no commit names yet.
//!
//! Invariant: a journal failure never fails a backup; a lost row only costs an upload. Rows are dropped unless the
//! ledger lists their lease as uncommitted.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors_net::{
    db::{Db, DbResult, DbSpec},
    tasks::TaskGroup,
};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    format::{index::PackRow, pack::PackTail},
    ids::{Hash, LeaseId, RepositoryId, Sha256},
    limits,
    names::ObjectName,
    replicated::Lease,
};
use redb::{Durability, ReadableTable as _, TableDefinition};
use repo::StoredPack;
use tokio::sync::Notify;

use crate::state;

const DATABASE: DbSpec = DbSpec {
    name: state::JOURNAL.name,
    remedy: "remove the file; data from an interrupted backup will then be uploaded again",
};

/// `repository ‖ lease (incarnation, index; big-endian) ‖ SHA-256` → length, length of
/// the tail, its hash, whether it holds trees.
const PACKS: TableDefinition<'_, &[u8; KEY_LEN], JournalRow<'_>> = TableDefinition::new("stored");
type JournalRow<'a> = (u32, u32, &'a [u8; 32], bool);
const KEY_LEN: usize = RepositoryId::LEN + 4 + 8 + Sha256::LEN;

/// The journal of one data directory. Clones share it.
#[derive(Clone)]
pub struct UploadJournal(Arc<JournalState>);

struct JournalState {
    /// None if it cannot be used.
    db: Option<Db>,
    repository: RepositoryId,
    /// Packs that are not on disk yet.
    unwritten_packs: Mutex<Vec<StoredPack>>,
    wake_writer: Arc<Notify>,
    /// Held while rows are written.
    write_lock: tokio::sync::Mutex<()>,
    tasks: TaskGroup,
}

impl UploadJournal {
    /// Opens the journal, and resets it if it is corrupt. If it is unusable, the backup runs without it.
    pub async fn open(env: &Env, repository: RepositoryId) -> Self {
        let db = match Db::open(env, DATABASE).await {
            Err(failure) if failure.code == Code::Corrupt => {
                tracing::warn!(%failure, "resetting the journal of uploaded packs");
                reset(env).await
            }
            opened => opened,
        };
        let db =
            db.inspect_err(|failure| tracing::warn!(%failure, "continuing without a journal of uploaded packs")).ok();
        let inner = JournalState {
            db,
            repository,
            unwritten_packs: Mutex::default(),
            wake_writer: Arc::default(),
            write_lock: tokio::sync::Mutex::default(),
            tasks: TaskGroup::new(),
        };
        let journal = Self(Arc::new(inner));
        // The task does not hold the journal while it sleeps, or neither would ever end.
        let inner = Arc::downgrade(&journal.0);
        let wake = journal.0.wake_writer.clone();
        journal.0.tasks.spawn(async move {
            loop {
                wake.notified().await;
                match inner.upgrade() {
                    Some(journal) => journal.flush().await,
                    None => return,
                }
            }
        });
        journal
    }

    /// Returns the packs of the uncommitted leases that `lease` may adopt, and deletes the repository's other rows.
    pub async fn adoptable_packs(&self, lease: &Lease) -> Vec<StoredPack> {
        self.0.flush().await;
        let uncommitted_leases = lease.view.left.clone();
        let repository = self.0.repository;
        let drop_stale_rows = move |transaction: &redb::WriteTransaction| {
            let mut table = transaction.open_table(PACKS)?;
            let mut packs = Vec::new();
            let mut stale = Vec::new();
            let from = encode_key(&repository, &LOWEST_NAME);
            let to = encode_key(&repository, &HIGHEST_NAME);
            // Newest first, so that those are kept if there are too many.
            for row in table.range::<&[u8; KEY_LEN]>(&from..=&to)?.rev() {
                let (key, value) = row?;
                let pack = decode_row(key.value(), value.value());
                if uncommitted_leases.contains(&pack.pack.name.lease) && packs.len() < limits::LEFTOVER_PACKS_MAX {
                    packs.push(pack);
                } else {
                    stale.push(*key.value());
                }
            }
            for key in &stale {
                table.remove(key)?;
            }
            Ok(packs)
        };
        self.0.try_write(drop_stale_rows).await.unwrap_or_default()
    }

    /// Returns when the rows of all uploaded packs are on disk.
    pub async fn flush(&self) {
        self.0.flush().await;
    }

    /// Deletes the rows of the packs that this lease's commit covers.
    pub async fn forget_committed(&self, lease: &Lease) {
        self.0.flush().await;
        let mut leases = lease.view.left.clone();
        leases.push(lease.id);
        let repository = self.0.repository;
        let forget = move |transaction: &redb::WriteTransaction| {
            let mut table = transaction.open_table(PACKS)?;
            for lease in leases {
                let name = |hash| ObjectName { lease, hash: Sha256([hash; 32]) };
                let from = encode_key(&repository, &name(0));
                let to = encode_key(&repository, &name(u8::MAX));
                table.retain_in::<&[u8; KEY_LEN], _>(&from..=&to, |_, _| false)?;
            }
            Ok(())
        };
        self.0.try_write(forget).await;
    }
}

impl repo::PackJournal for UploadJournal {
    fn record_pack(&self, pack: StoredPack) {
        self.0.lock_unwritten_packs().push(pack);
        self.0.wake_writer.notify_one();
    }
}

impl JournalState {
    fn lock_unwritten_packs(&self) -> MutexGuard<'_, Vec<StoredPack>> {
        self.unwritten_packs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the pending rows durably.
    async fn flush(&self) {
        let _lock = self.write_lock.lock().await;
        let packs = std::mem::take(&mut *self.lock_unwritten_packs());
        if packs.is_empty() {
            return;
        }
        let repository = self.repository;
        let write = move |transaction: &redb::WriteTransaction| {
            let mut table = transaction.open_table(PACKS)?;
            for StoredPack { pack, is_tree_pack: trees } in &packs {
                table.insert(
                    &encode_key(&repository, &pack.name),
                    (pack.len, pack.tail.len, &pack.tail.hash.0, *trees),
                )?;
            }
            Ok(())
        };
        self.try_write(write).await;
    }

    /// Runs a write transaction. On failure, logs the error and returns None.
    async fn try_write<T, F>(&self, work: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(&redb::WriteTransaction) -> DbResult<T> + Send + 'static,
    {
        let db = self.db.as_ref()?;
        let result = db.write(Durability::Immediate, work).await;
        result
            .inspect_err(
                |error| tracing::warn!(failure = %db.failure(error), "cannot write the journal of uploaded packs"),
            )
            .ok()
    }
}

async fn reset(env: &Env) -> Result<Db, Failure> {
    let disk = env.disk.clone();
    let emptied = env::run_blocking(&*env.blocking, move || disk.file(DATABASE.name)?.set_len(0)).await;
    emptied.map_err(|error| actors_net::small_file::disk_failure("empty the journal in", &*env.disk, &error))?;
    Db::open(env, DATABASE).await
}

const LOWEST_NAME: ObjectName = ObjectName { lease: LeaseId { incarnation: 0, index: 0 }, hash: Sha256([0; 32]) };
const HIGHEST_NAME: ObjectName =
    ObjectName { lease: LeaseId { incarnation: u32::MAX, index: u64::MAX }, hash: Sha256([u8::MAX; 32]) };

fn encode_key(repository: &RepositoryId, name: &ObjectName) -> [u8; KEY_LEN] {
    let mut key = [0; KEY_LEN];
    key[..16].copy_from_slice(&repository.0);
    key[16..20].copy_from_slice(&name.lease.incarnation.to_be_bytes());
    key[20..28].copy_from_slice(&name.lease.index.to_be_bytes());
    key[28..].copy_from_slice(&name.hash.0);
    key
}

fn decode_row(key: &[u8; KEY_LEN], (len, tail_len, tail_hash, trees): JournalRow<'_>) -> StoredPack {
    let mut incarnation = [0; 4];
    let mut index = [0; 8];
    let mut hash = [0; 32];
    incarnation.copy_from_slice(&key[16..20]);
    index.copy_from_slice(&key[20..28]);
    hash.copy_from_slice(&key[28..]);
    let lease = LeaseId { incarnation: u32::from_be_bytes(incarnation), index: u64::from_be_bytes(index) };
    let tail = PackTail { len: tail_len, hash: Hash(*tail_hash) };
    StoredPack { pack: PackRow { name: ObjectName { lease, hash: Sha256(hash) }, len, tail }, is_tree_pack: trees }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, SeriesId},
        replicated::View,
        time::UnixMillis,
    };
    use repo::PackJournal as _;
    use testkit::MemoryDisk;

    use super::*;

    const LEFT: LeaseId = LeaseId { incarnation: 1, index: 5 };

    fn lease() -> Lease {
        let view = View { left: vec![LEFT], ..View::default() };
        Lease {
            id: LeaseId { index: 6, ..LEFT },
            repository: RepositoryId([1; 16]),
            domain: DomainId([2; 16]),
            granted: UnixMillis(0),
            expires: UnixMillis(1),
            view,
            parent: None,
            parent_complete: None,
            series: SeriesId([5; 16]),
            previous: None,
            sequence: 1,
        }
    }

    #[tokio::test]
    async fn journal_recovers_packs_of_interrupted_backup() {
        let disk = Arc::new(MemoryDisk::default());
        let env = testkit::env(disk.clone());
        let name = ObjectName { lease: LEFT, hash: Sha256([3; 32]) };
        let pack = PackRow { name, len: 100, tail: PackTail { len: 10, hash: Hash([4; 32]) } };
        let stored = StoredPack { pack, is_tree_pack: true };
        for before in [&b""[..], &[b'x'; 10_000]] {
            disk.set(DATABASE.name, before);
            let journal = UploadJournal::open(&env, RepositoryId([1; 16])).await;
            journal.record_pack(stored);
            journal.flush().await;
            drop(journal);
            let journal = UploadJournal::open(&env, RepositoryId([1; 16])).await;
            assert_eq!(journal.adoptable_packs(&lease()).await, std::slice::from_ref(&stored));
            journal.forget_committed(&lease()).await;
            assert!(journal.adoptable_packs(&lease()).await.is_empty());
        }
    }
}
