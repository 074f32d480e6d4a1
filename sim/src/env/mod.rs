//! The `env` traits, implemented for a simulated machine.
//!
//! Invariant: every handle belongs to one `Life`, and has no effect once that life has ended. The world owns all state
//! that survives a crash: disks, files and the storage.

pub mod cache;
pub mod clock;
pub mod disk;
pub mod files;
pub mod host;
pub mod net;
pub mod store;

use std::sync::Arc;

use crate::kernel::{Life, interpose};

/// The state of a machine that survives crashes.
#[derive(Debug, Clone)]
pub struct Belongings {
    /// Its data directory.
    pub disk: Arc<disk::Drive>,
    /// Its source and target trees.
    pub files: Arc<files::FileSystem>,
    /// Its page cache.
    pub cache: Arc<cache::MemoryCache>,
}

/// Builds the `Env` that a node gets at boot.
pub fn assemble(life: &Life, belongings: &Belongings, store: &Arc<store::StorageServer>) -> env::Env {
    env::Env {
        clock: Arc::new(clock::SimClock::new(life.clone())),
        rng: Arc::new(clock::SimRng::new(life)),
        net: Arc::new(net::SimNet::new(life.clone())),
        disk: Arc::new(disk::SimDisk::new(life.clone(), Arc::clone(&belongings.disk))),
        files: Arc::new(files::SimFiles::new(life.clone(), Arc::clone(&belongings.files))),
        storages: Arc::new(store::SimStorages::new(life.clone(), Arc::clone(store))),
        cache: belongings.cache.clone(),
        blocking: Arc::new(testkit::Inline(interpose::PROCESSORS)),
        host: Arc::new(host::Plain),
        notifier: Arc::new(host::Plain),
    }
}
