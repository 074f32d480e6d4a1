//! An `Env` without a network, source files or storage, for unit tests.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use env::{
    Blocking, Cache, Env, Files, Net, ObjectStore, Rng, Storages, TicketedStore, blocking::BlockingTask,
    files::Directory, store::StoreError,
};
use protocol::record::{Storage, StorageCredential};

use crate::{FakeClock, MemoryDisk};

/// A test environment with this data directory.
pub fn env(disk: Arc<MemoryDisk>) -> Env {
    Env {
        clock: Arc::new(FakeClock::default()),
        rng: Arc::new(Nothing),
        net: Arc::new(Nothing),
        disk,
        files: Arc::new(Nothing),
        storages: Arc::new(Nothing),
        cache: Arc::new(Nothing),
        blocking: Arc::new(Inline(1)),
        host: Arc::new(Nothing),
        notifier: Arc::new(Nothing),
    }
}

/// Gives zeros for randomness, caches nothing, and refuses everything else.
struct Nothing;

const NONE: io::ErrorKind = io::ErrorKind::Unsupported;

impl Rng for Nothing {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}

#[env::boxed]
impl Net for Nothing {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Err(NONE.into())
    }
    fn runtime(&self) -> Arc<dyn quinn::Runtime> {
        panic!("the test environment has no network")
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

#[env::boxed]
impl Cache for Nothing {
    async fn get(&self, _: &[u8; 32]) -> Option<Bytes> {
        None
    }
    fn insert(&self, _: [u8; 32], _: Bytes) {}
}

/// Runs jobs at once on the caller's thread, and reports this number of cores.
pub struct Inline(pub usize);

impl Blocking for Inline {
    fn start(&self, job: BlockingTask) {
        job();
    }
    fn parallelism(&self) -> usize {
        self.0
    }
}

#[env::boxed]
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
    fn set_nice(&self, _: u8) {}
    async fn run(&self, _: env::host::Hook<'_>) -> Result<(), String> {
        Err("there are no hooks".into())
    }
    fn scratch(&self) -> io::Result<std::path::PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[env::boxed]
impl env::Notifier for Nothing {
    async fn send(
        &self,
        _: &protocol::record::Target,
        _: &env::notifier::Notice,
    ) -> Result<(), env::notifier::SendError> {
        Err("there are no channels".into())
    }
}
