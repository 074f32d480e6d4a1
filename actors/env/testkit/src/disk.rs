//! A data directory in memory.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};

use env::disk::{CopyFingerprint, Disk, DiskLockGuard, DiskSpace};
use redb::StorageBackend;

/// A file in memory. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Memory(Arc<Mutex<Vec<u8>>>);

impl Memory {
    /// Creates a file with this content.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Arc::new(Mutex::new(bytes.to_vec())))
    }

    /// The file's content.
    pub fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap()
    }
}

impl StorageBackend for Memory {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes().len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = self.bytes();
        let there = bytes.get(offset as usize..).and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(there.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.bytes().resize(len as usize, 0);
        Ok(())
    }
    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut bytes = self.bytes();
        let end = offset as usize + data.len();
        let len = bytes.len().max(end);
        bytes.resize(len, 0);
        bytes[offset as usize..end].copy_from_slice(data);
        Ok(())
    }
}

impl DiskLockGuard for Memory {}

type Files = Mutex<BTreeMap<String, Memory>>;

/// Opens or creates a file, unless it is open already.
fn open_exclusive(files: &Files, name: &str) -> io::Result<Memory> {
    let mut files = files.lock().unwrap();
    let file = files.entry(name.into()).or_default();
    if Arc::strong_count(&file.0) > 1 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(file.clone()) }
}

/// A data directory in memory. Open files and locks are exclusive, as on a real disk.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    files: Files,
    locks: Files,
    marker: Mutex<Option<CopyFingerprint>>,
    replaced: Mutex<Option<Instant>>,
}

impl MemoryDisk {
    /// Names of all files.
    pub fn names(&self) -> Vec<String> {
        self.files.lock().unwrap().keys().cloned().collect()
    }

    /// Sets the inode number and change time that all files report.
    pub fn set_marker(&self, inode: u64, changed_ns: i128) {
        *self.marker.lock().unwrap() = Some(CopyFingerprint { inode, born_ns: None, changed_ns, machine: None });
    }

    /// The real time of the last `replace`.
    pub fn replaced(&self) -> Option<Instant> {
        *self.replaced.lock().unwrap()
    }

    /// Sets the content of a file.
    pub fn set(&self, name: &str, bytes: &[u8]) {
        self.files.lock().unwrap().insert(name.into(), Memory::of(bytes));
    }
}

impl Disk for MemoryDisk {
    fn file(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(open_exclusive(&self.files, name)?))
    }
    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(self.files.lock().unwrap().contains_key(name))
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let files = self.files.lock().unwrap();
        Ok(files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes().clone())
    }
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.set(name, bytes);
        *self.replaced.lock().unwrap() = Some(Instant::now());
        Ok(())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.lock().unwrap().remove(name);
        Ok(())
    }
    fn lock(&self, name: &str) -> io::Result<Box<dyn DiskLockGuard>> {
        Ok(Box::new(open_exclusive(&self.locks, name)?))
    }
    fn marker(&self, _: &str) -> io::Result<CopyFingerprint> {
        self.marker.lock().unwrap().clone().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn space(&self) -> io::Result<DiskSpace> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn location(&self) -> String {
        "memory".into()
    }
}
