//! The stand-in for a data directory, for a reader whose keys come from elsewhere. A rescue system or a machine with a
//! full disk may have no writable place besides the destination of a restore.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ::env::{
    Disk,
    disk::{CopyFingerprint, DiskLockGuard, DiskSpace},
};
use redb::StorageBackend;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Small files and locks in memory, which end with the process. It has no databases.
#[derive(Debug, Default)]
pub struct MemoryDir {
    files: Mutex<BTreeMap<String, Vec<u8>>>,
    locks: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

#[derive(Debug)]
struct MemoryLock {
    _permit: OwnedSemaphorePermit,
}

impl DiskLockGuard for MemoryLock {}

impl MemoryDir {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The error of everything that needs a real directory.
pub(crate) fn no_directory() -> io::Error {
    io::Error::new(ErrorKind::Unsupported, "this command has no data directory")
}

impl Disk for MemoryDir {
    fn file(&self, _: &str) -> io::Result<Box<dyn StorageBackend>> {
        Err(no_directory())
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(self.files().contains_key(name))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.files().get(name).cloned().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.files().insert(name.into(), bytes.into());
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLockGuard>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        let lock = locks.entry(name.into()).or_insert_with(|| Arc::new(Semaphore::new(1)));
        let permit = lock.clone().try_acquire_owned().map_err(|_| ErrorKind::WouldBlock)?;
        Ok(Box::new(MemoryLock { _permit: permit }))
    }

    fn marker(&self, _: &str) -> io::Result<CopyFingerprint> {
        Err(no_directory())
    }

    fn space(&self) -> io::Result<DiskSpace> {
        Err(no_directory())
    }

    fn location(&self) -> String {
        "memory".into()
    }
}
