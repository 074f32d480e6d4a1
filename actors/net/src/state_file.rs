//! Small files that a node can work without, each declared with its type, its lock and its response to damage.
//!
//! Invariant: a damaged or unreadable file never passes for an absent one. It causes a warning that says what is lost.

use std::{
    io::ErrorKind,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use env::{Disk, Env, disk::DiskLockGuard, run_blocking};
use protocol::{
    codec,
    failure::{Code, Failure},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::small_file;

/// The attempts to take a lock whose holders only rewrite a small file.
const LOCK_TRIES: u32 = 125;
/// The attempts to read a file before a change replaces it, so that a passing I/O error loses nothing.
const READ_TRIES: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A lock in the data directory. It is a file of its own, because a lock on a replaced file stays with the old inode.
#[derive(Debug, Clone, Copy)]
pub struct DataDirLock {
    /// The name of its file, whose content does not matter.
    pub name: &'static str,
}

impl DataDirLock {
    /// Takes the lock. Returns `None` if it is held.
    pub fn try_take(self, disk: &dyn Disk) -> Result<Option<Box<dyn DiskLockGuard>>, Failure> {
        match disk.lock(self.name) {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(small_file::disk_failure("lock", disk, &error)),
        }
    }

    /// Takes the lock, and fails if it is held.
    pub fn take(self, disk: &dyn Disk) -> Result<Box<dyn DiskLockGuard>, Failure> {
        let busy = || Failure::retry("another nuthatch command is using this data directory: try again");
        self.try_take(disk)?.ok_or_else(busy)
    }

    /// Like `take`, but waits briefly for the current holder.
    #[env::boxed]
    pub async fn take_soon(self, env: &Env) -> Result<Box<dyn DiskLockGuard>, Failure> {
        for _ in 0..LOCK_TRIES {
            if let Some(guard) = self.try_take(&*env.disk)? {
                return Ok(guard);
            }
            env.clock.sleep(RETRY_DELAY).await;
        }
        self.take(&*env.disk)
    }

    /// Whether the lock is held. The test holds it for a moment if it is free.
    pub fn is_held(self, disk: &dyn Disk) -> bool {
        matches!(self.try_take(disk), Ok(None))
    }
}

/// The way in which the writers of a file exclude each other.
#[derive(Debug, Clone, Copy)]
pub enum WriterLocking {
    /// Each change takes this lock.
    PerChange(DataDirLock),
    /// The only writer holds this lock for as long as it runs.
    HeldByWriter(DataDirLock),
    /// The value is replaced whole, and the last writer wins.
    Unlocked,
}

/// The value that stands for a damaged or unreadable file.
pub enum OnDamage<T> {
    /// No value, as before the file was first written.
    Discard,
    /// The result of this function.
    Substitute(fn() -> T),
}

/// A small file that holds a `T`.
pub struct StateFile<T> {
    /// Its name in the data directory.
    pub name: &'static str,
    locking: WriterLocking,
    on_damage: OnDamage<T>,
    /// The effect of its loss, which ends the warning.
    pub consequence: &'static str,
    /// An agent reads some files every few seconds, and warns only once until the file is readable again.
    has_warned: AtomicBool,
}

impl<T: Serialize + DeserializeOwned + Send + 'static> StateFile<T> {
    /// Declares a file.
    pub const fn new(
        name: &'static str,
        locking: WriterLocking,
        on_damage: OnDamage<T>,
        consequence: &'static str,
    ) -> Self {
        Self { name, locking, on_damage, consequence, has_warned: AtomicBool::new(false) }
    }

    /// Reads the file, or responds to its damage as declared. Never writes.
    pub fn load(&self, disk: &dyn Disk) -> Option<T> {
        self.read(disk).unwrap_or_else(|failure| self.warn_and_substitute(disk, &failure))
    }

    /// Replaces the file without taking a lock. Blocks.
    pub fn write(&self, disk: &dyn Disk, value: &T) -> Result<(), Failure> {
        small_file::write(disk, self.name, value)
    }

    /// Replaces the file.
    pub async fn save(&self, env: &Env, value: T) -> Result<(), Failure> {
        let guard = self.lock(env).await?;
        self.write_and_unlock(env, value, guard).await
    }

    /// Reads and modifies the value, and writes it unless the file already holds it.
    pub async fn change<R>(&self, env: &Env, change: impl FnOnce(&mut T) -> R) -> Result<R, Failure>
    where
        T: Default,
    {
        let guard = self.lock(env).await?;
        let read = self.read_with_retries(env).await;
        let is_lost = read.as_ref().is_err_and(is_damage);
        let mut value =
            read.unwrap_or_else(|failure| self.warn_and_substitute(&*env.disk, &failure)).unwrap_or_default();

        let before = codec::encode(&value);
        let result = change(&mut value);
        if is_lost || codec::encode(&value) != before {
            self.write_and_unlock(env, value, guard).await?;
        }
        Ok(result)
    }

    /// Makes the response to damage permanent, which ends the warnings. A file that only cannot be read stays, because
    /// it may be intact. Blocks.
    pub fn repair(&self, disk: &dyn Disk) -> Result<(), Failure> {
        if self.read(disk).is_ok() {
            return Ok(());
        }
        let _guard = match self.locking {
            WriterLocking::PerChange(lock) => Some(lock.take(disk)?),
            WriterLocking::HeldByWriter(_) | WriterLocking::Unlocked => None,
        };
        // The last holder of the lock may have replaced the file.
        let Err(failure) = self.read(disk) else { return Ok(()) };

        match self.warn_and_substitute(disk, &failure) {
            _ if !is_damage(&failure) => Ok(()),
            Some(substitute) => self.write(disk, &substitute),
            None => disk.remove(self.name).map_err(|error| small_file::disk_failure("write", disk, &error)),
        }
    }

    fn read(&self, disk: &dyn Disk) -> Result<Option<T>, Failure> {
        small_file::read(disk, self.name).inspect(|_| self.has_warned.store(false, Relaxed))
    }

    async fn read_with_retries(&self, env: &Env) -> Result<Option<T>, Failure> {
        for _ in 1..READ_TRIES {
            match self.read(&*env.disk) {
                Err(failure) if !is_damage(&failure) => env.clock.sleep(RETRY_DELAY).await,
                read => return read,
            }
        }
        self.read(&*env.disk)
    }

    /// Warns once about a damaged or unreadable file, and returns the value that is declared to stand in for it.
    fn warn_and_substitute(&self, disk: &dyn Disk, failure: &Failure) -> Option<T> {
        if !self.has_warned.swap(true, Relaxed) {
            let fault = if is_damage(failure) { "damaged".into() } else { format!("unreadable ({})", failure.message) };
            tracing::warn!("the file {} in {} is {fault}: {}", self.name, disk.location(), self.consequence);
        }
        match self.on_damage {
            OnDamage::Discard => None,
            OnDamage::Substitute(substitute) => Some(substitute()),
        }
    }

    async fn lock(&self, env: &Env) -> Result<Option<Box<dyn DiskLockGuard>>, Failure> {
        match self.locking {
            WriterLocking::PerChange(lock) => lock.take_soon(env).await.map(Some),
            WriterLocking::HeldByWriter(_) | WriterLocking::Unlocked => Ok(None),
        }
    }

    async fn write_and_unlock(
        &self,
        env: &Env,
        value: T,
        guard: Option<Box<dyn DiskLockGuard>>,
    ) -> Result<(), Failure> {
        let disk = env.disk.clone();
        let name = self.name;
        let write = move || {
            // The closure owns the lock, so it is held until the write ends even if this future is dropped.
            let _guard = guard;
            small_file::write(&*disk, name, &value)
        };
        run_blocking(&*env.blocking, write).await
    }
}

fn is_damage(failure: &Failure) -> bool {
    failure.code == Code::Corrupt
}
