//! A wrapper around the redb databases in the node's data directory.
//!
//! Invariant: however a file is damaged, a read returns what was written, or an error that names the file and a remedy.
//! Opening verifies every page before anything is written. A panic in redb fails only the current operation.

mod overlay;
#[cfg(test)]
mod tests;

use std::{
    cell::Cell,
    io,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use env::{Blocking, Disk, Env, run_blocking};
use protocol::failure::Failure;
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, StorageBackend, WriteTransaction};

use self::overlay::CopyOnWriteOverlay;
use crate::small_file;

/// Memory that one small database may use for its pages. Ours hold kilobytes to a
/// few megabytes; redb's default is a gigabyte.
const CACHE_BYTES: usize = 16 << 20;

/// The result of a database operation.
pub type DbResult<T> = Result<T, redb::Error>;

/// A database of a node, and what a person can do when it is damaged.
#[derive(Debug, Clone, Copy)]
pub struct DbSpec {
    /// The name of its file.
    pub name: &'static str,
    /// Advice for a damaged file: a sentence without its full stop.
    pub remedy: &'static str,
}

/// An open database. Clones share it.
#[derive(Clone)]
pub struct Db {
    blocking: Arc<dyn Blocking>,
    file: Arc<DbFile>,
}

impl Db {
    /// Opens a database of the node, creating it empty, and checks all of it.
    #[env::boxed]
    pub async fn open(env: &Env, spec: DbSpec) -> Result<Self, Failure> {
        let disk = env.disk.clone();
        let file = run_blocking(&*env.blocking, move || DbFile::open(disk, spec)).await?;
        Ok(Self { blocking: env.blocking.clone(), file: Arc::new(file) })
    }

    /// Runs a read transaction on the calling thread.
    pub fn read<T>(&self, work: impl FnOnce(&ReadTransaction) -> DbResult<T>) -> DbResult<T> {
        self.file.database().read(work)
    }

    /// Runs a write transaction on a blocking thread. After an I/O error, such as a full disk, the next write reopens
    /// the file.
    pub async fn write<T, F>(&self, durability: Durability, work: F) -> DbResult<T>
    where
        T: Send + 'static,
        F: FnOnce(&WriteTransaction) -> DbResult<T> + Send + 'static,
    {
        let file = self.file.clone();
        run_blocking(&*self.blocking, move || file.write(durability, work)).await
    }

    /// Converts a database error into a message for the operator.
    pub fn failure(&self, error: &redb::Error) -> Failure {
        self.file.spec.failure(&self.file.disk.location(), error)
    }
}

/// The shared state of a `Db`. Its methods block.
struct DbFile {
    spec: DbSpec,
    disk: Arc<dyn Disk>,
    database: RwLock<PanicSafeDb>,
    /// Whether the disk failed a write: redb then refuses all others.
    has_failed: AtomicBool,
}

impl DbFile {
    fn open(disk: Arc<dyn Disk>, spec: DbSpec) -> Result<Self, Failure> {
        let database = RwLock::new(spec.open_or_create(&*disk)?);
        Ok(Self { spec, disk, database, has_failed: AtomicBool::new(false) })
    }

    fn database(&self) -> RwLockReadGuard<'_, PanicSafeDb> {
        self.database.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write<T>(&self, durability: Durability, work: impl FnOnce(&WriteTransaction) -> DbResult<T>) -> DbResult<T> {
        if self.has_failed.load(Ordering::Acquire) {
            self.reopen()?;
        }
        let result = self.database().write(durability, work);
        if matches!(result, Err(redb::Error::Io(_) | redb::Error::PreviousIo)) {
            self.has_failed.store(true, Ordering::Release);
        }
        result
    }

    /// Reopens the database after a failed write, unless another thread has done so while this one waited for the lock.
    fn reopen(&self) -> DbResult<()> {
        let mut database = self.database.write().unwrap_or_else(PoisonError::into_inner);
        if self.has_failed.load(Ordering::Acquire) {
            // Close the file first: it cannot be open twice.
            *database = PanicSafeDb(None);
            *database = open(self.disk.file(self.spec.name)?)?;
            self.has_failed.store(false, Ordering::Release);
            probe::sometimes("a database that a full disk stopped goes on");
        }
        Ok(())
    }
}

impl DbSpec {
    /// Opens or creates the database. redb's creation is not atomic, so an `.unmade` marker exists meanwhile. A file
    /// with that marker was left by a crash and is recreated; an invalid file without it is damage.
    fn open_or_create(self, disk: &dyn Disk) -> Result<PanicSafeDb, Failure> {
        let failed = |error: io::Error| small_file::disk_failure("open", disk, &error);
        let creation_marker = format!("{}.unmade", self.name);
        let file = disk.file(self.name).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Failure::retry(format!(
                "{} in {} is in use: another nuthatch process is using this data directory",
                self.name,
                disk.location()
            )),
            _ => failed(error),
        })?;
        let was_interrupted = disk.exists(&creation_marker).map_err(failed)?;
        let is_new = was_interrupted || file.len().map_err(failed)? == 0;
        if is_new {
            if was_interrupted {
                probe::sometimes("a database that a crash left unmade is made");
            }
            disk.replace(&creation_marker, &[]).map_err(failed)?;
            file.set_len(0).map_err(failed)?;
        }
        let database = open(file).map_err(|error| self.failure(&disk.location(), &error))?;
        if is_new {
            disk.remove(&creation_marker).map_err(failed)?;
        }
        Ok(database)
    }

    fn failure(&self, directory: &str, error: &redb::Error) -> Failure {
        let Self { name, remedy } = self;
        match error {
            redb::Error::Corrupted(reason) => {
                Failure::corrupt(format!("the database {name} in {directory} is damaged ({reason}): {remedy}"))
            }
            redb::Error::Io(error) if error.kind() == io::ErrorKind::StorageFull => Failure::internal(format!(
                "the database {name} in {directory} cannot grow: free some space on that disk"
            )),
            _ => Failure::internal(format!("the database {name} in {directory} failed: {error}")),
        }
    }
}

/// Opens a database in this backend, creating it if the backend is empty.
///
/// redb's crash recovery cannot distinguish a power loss from damage, and may roll back a transaction. So it first runs
/// on an in-memory overlay, and the real file is opened only if that passes the integrity check.
pub fn open(backend: Box<dyn StorageBackend>) -> DbResult<PanicSafeDb> {
    let file: Arc<dyn StorageBackend> = Arc::from(backend);
    catch_panic(|| {
        let mut copy = create(CopyOnWriteOverlay::new(file.clone())?)?;
        match copy.check_integrity() {
            Ok(true) => Ok(()),
            Ok(false) => Err(redb::Error::Corrupted("its pages do not match their checksums".into())),
            Err(error) => Err(redb::Error::from(error)),
        }
    })
    .map_err(reclassify_as_damage)?;
    catch_panic(|| create(BoxedBackend(file))).map(|database| PanicSafeDb(Some(database))).map_err(reclassify_as_damage)
}

fn create(backend: impl StorageBackend) -> DbResult<Database> {
    Ok(redb::Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(backend)?)
}

/// Reclassifies the I/O errors that redb returns for a truncated or foreign file as corruption.
fn reclassify_as_damage(error: redb::Error) -> redb::Error {
    match error {
        redb::Error::Io(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
            redb::Error::Corrupted(error.to_string())
        }
        other => other,
    }
}

/// A database whose panics end the operation only.
pub struct PanicSafeDb(Option<Database>);

impl PanicSafeDb {
    /// Runs one read transaction.
    pub fn read<T>(&self, work: impl FnOnce(&ReadTransaction) -> DbResult<T>) -> DbResult<T> {
        catch_panic(|| work(&self.database()?.begin_read()?))
    }

    /// Runs one write transaction.
    pub fn write<T>(&self, durability: Durability, work: impl FnOnce(&WriteTransaction) -> DbResult<T>) -> DbResult<T> {
        catch_panic(|| {
            let mut transaction = self.database()?.begin_write()?;
            transaction.set_durability(durability).map_err(|error| redb::Error::Corrupted(error.to_string()))?;
            let result = work(&transaction)?;
            transaction.commit()?;
            Ok(result)
        })
    }

    fn database(&self) -> DbResult<&Database> {
        self.0.as_ref().ok_or(redb::Error::DatabaseClosed)
    }
}

impl Drop for PanicSafeDb {
    fn drop(&mut self) {
        let database = self.0.take();
        // Ignore errors: `drop` cannot return them, and any damage was reported when it was found.
        let _ = catch_panic(|| {
            drop(database);
            Ok(())
        });
    }
}

thread_local! {
    /// Whether what runs on this thread has its panics turned into errors.
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Suppresses the unhelpful messages of panics that this module turns into errors. The hook is global, so call this at
/// process start.
pub fn silence_caught_panics() {
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !is_catching_panics() {
            before(panic);
        }
    }));
}

/// Whether a panic on this thread, now, becomes an error.
pub fn is_catching_panics() -> bool {
    GUARDED.get()
}

fn catch_panic<T>(work: impl FnOnce() -> DbResult<T>) -> DbResult<T> {
    let was_guarded = GUARDED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    GUARDED.set(was_guarded);
    result.unwrap_or_else(|_| Err(redb::Error::Corrupted("the database library failed while reading it".into())))
}

/// redb takes a concrete backend; `Disk` gives a boxed one.
#[derive(Debug)]
struct BoxedBackend(Arc<dyn StorageBackend>);

impl StorageBackend for BoxedBackend {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
    fn close(&self) -> io::Result<()> {
        self.0.close()
    }
}
