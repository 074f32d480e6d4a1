//! A node without a network, for unit tests: its data directory is in memory, and its clock advances only when a task
//! sleeps.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use env::{
    Blocking, Cache, Clock, Disk, Env, Files, Net, ObjectStore, Rng, Storages, TicketedStore,
    blocking::Job,
    disk::{DiskSpace, Guard, Mark},
    files::Directory,
    store::StoreError,
};
use protocol::{
    record::{Storage, StorageCredential},
    time::UnixMillis,
};
use redb::StorageBackend;

/// A file in memory. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Memory(Arc<Mutex<Vec<u8>>>);

impl Memory {
    /// With these bytes.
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
        let (mut bytes, end) = (self.bytes(), offset as usize + data.len());
        let len = bytes.len().max(end);
        bytes.resize(len, 0);
        bytes[offset as usize..end].copy_from_slice(data);
        Ok(())
    }
}

/// Files in memory. One that is open is opened by nobody else.
#[derive(Default)]
pub struct MemoryDisk(Mutex<BTreeMap<String, Memory>>, Mutex<Option<Mark>>);

impl MemoryDisk {
    /// Names of all files.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().unwrap().keys().cloned().collect()
    }

    /// Sets the inode number and change time that all files report.
    pub fn mark_as(&self, inode: u64, changed_ns: i128) {
        *self.1.lock().unwrap() = Some(Mark { inode, born_ns: None, changed_ns, machine: None });
    }

    /// Replaces what is in a file.
    pub fn set(&self, name: &str, bytes: &[u8]) {
        self.0.lock().unwrap().insert(name.into(), Memory::of(bytes));
    }
}

impl Disk for MemoryDisk {
    fn file(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let mut files = self.0.lock().unwrap();
        let file = files.entry(name.into()).or_default();
        if Arc::strong_count(&file.0) > 1 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(file.clone()))
    }
    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(self.0.lock().unwrap().contains_key(name))
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let files = self.0.lock().unwrap();
        Ok(files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes().clone())
    }
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.set(name, bytes);
        Ok(())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().unwrap().remove(name);
        Ok(())
    }
    fn lock(&self, _: &str) -> io::Result<Box<dyn Guard>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn mark(&self, _: &str) -> io::Result<Mark> {
        self.1.lock().unwrap().clone().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn room(&self) -> io::Result<DiskSpace> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn place(&self) -> String {
        "memory".into()
    }
}

/// A test environment with this data directory.
pub fn env(disk: Arc<MemoryDisk>) -> Env {
    Env {
        clock: Arc::new(Waiting::default()),
        rng: Arc::new(Nothing),
        net: Arc::new(Nothing),
        disk,
        files: Arc::new(Nothing),
        storages: Arc::new(Nothing),
        cache: Arc::new(Nothing),
        blocking: Arc::new(Nothing),
        host: Arc::new(Nothing),
        notifier: Arc::new(Nothing),
    }
}

/// A clock, in milliseconds, that advances by the length of each sleep.
#[derive(Default)]
struct Waiting(AtomicU64);

#[async_trait]
impl Clock for Waiting {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(SeqCst))
    }
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(SeqCst))
    }
    async fn sleep(&self, duration: Duration) {
        self.0.fetch_add(duration.as_millis() as u64, SeqCst);
        tokio::task::yield_now().await;
    }
}

/// Zeros for randomness, no network, no files, no storage, nothing kept, and no threads.
struct Nothing;

const NONE: io::ErrorKind = io::ErrorKind::Unsupported;

impl Rng for Nothing {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

#[async_trait]
impl Net for Nothing {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Err(NONE.into())
    }
    fn runtime(&self) -> Arc<dyn quinn::Runtime> {
        panic!("whoever has no socket asks for none")
    }
    fn own_ip(&self) -> Option<IpAddr> {
        None
    }
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        Err(NONE.into())
    }
}

impl Files for Nothing {
    fn directory(&self, _: &Path) -> io::Result<Arc<dyn Directory>> {
        Err(NONE.into())
    }
    fn may_set_owner(&self) -> bool {
        false
    }
    fn mapped(&self) -> Option<BTreeSet<u64>> {
        None
    }
}

impl Storages for Nothing {
    fn ticketed(&self, _: &Storage) -> Result<Arc<dyn TicketedStore>, StoreError> {
        Err(StoreError::Invalid { reason: NONE.to_string() })
    }
    fn store(&self, _: &Storage, _: &StorageCredential) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Err(StoreError::Invalid { reason: NONE.to_string() })
    }
}

#[async_trait]
impl Cache for Nothing {
    async fn get(&self, _: &[u8; 32]) -> Option<Bytes> {
        None
    }
    fn insert(&self, _: [u8; 32], _: Bytes) {}
}

impl Blocking for Nothing {
    fn start(&self, job: Job) {
        job();
    }
    fn parallelism(&self) -> usize {
        1
    }
}

#[async_trait]
impl env::Host for Nothing {
    fn name(&self) -> String {
        "nothing".into()
    }
    fn time_zone(&self) -> jiff::tz::TimeZone {
        jiff::tz::TimeZone::UTC
    }
    async fn battery(&self) -> Option<u8> {
        None
    }
    async fn is_metered(&self) -> bool {
        false
    }
    fn be_nice(&self, _: u8) {}
    async fn run(&self, _: env::host::Hook<'_>) -> Result<(), String> {
        Err("there are no actions".into())
    }
    fn scratch(&self) -> io::Result<std::path::PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[async_trait]
impl env::Notifier for Nothing {
    async fn send(&self, _: &protocol::record::Channel, _: &env::notifier::Notice) -> Result<(), String> {
        Err("there is nobody".into())
    }
}
