//! The context of a run, such as one backup or restore: its keys, its objects and its parts of the environment.

use std::sync::Arc;

use env::{Blocking, Cache, Clock, Env, Files, Host, Rng, run_blocking};
use protocol::{limits, names::ObjectName};

use crate::{
    damaged_objects::DamagedObjects,
    keys::RepoKeys,
    objects::RepoObjects,
    relay::AgentRelay,
    spool::{Spool, SpoolDiskLimits},
    window::{self, WorkMeter, WorkReading},
};

/// The environment and keys of a run.
#[derive(Clone)]
pub struct RepoContext {
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// Randomness: for the keys of manifests, and for samples.
    pub rng: Arc<dyn Rng>,
    /// Source and target trees.
    pub files: Arc<dyn Files>,
    /// Index pages, trees and chunk references that were seen before.
    pub cache: Arc<dyn Cache>,
    /// Threads.
    pub blocking: Arc<dyn Blocking>,
    /// The machine, which a long run keeps awake.
    pub host: Arc<dyn Host>,
    /// The store.
    pub objects: Arc<dyn RepoObjects>,
    /// The client's keys.
    pub keys: Arc<RepoKeys>,
    /// The objects that the run found missing, damaged or forged.
    pub damaged_objects: Arc<DamagedObjects>,
    /// The agent, if the run is a local user's. It then replaces the index and the store.
    pub relay: Option<Arc<dyn AgentRelay>>,
    /// The time of the run's tasks, which tells whether it waits for the network.
    pub work_meter: Arc<WorkMeter>,
}

impl RepoContext {
    /// Takes what it needs of a node's environment.
    pub fn new(env: &Env, objects: Arc<dyn RepoObjects>, keys: Arc<RepoKeys>) -> Self {
        Self {
            clock: env.clock.clone(),
            rng: env.rng.clone(),
            files: env.files.clone(),
            cache: env.cache.clone(),
            blocking: env.blocking.clone(),
            host: env.host.clone(),
            objects,
            keys,
            damaged_objects: Arc::default(),
            relay: None,
            work_meter: Arc::default(),
        }
    }

    pub(crate) async fn run_blocking<T, F>(&self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let work_meter = self.work_meter.clone();
        let clock = self.clock.clone();
        run_blocking(&*self.blocking, move || work_meter.measure(&*clock, work)).await
    }

    pub(crate) fn read_work_meter(&self) -> WorkReading {
        self.work_meter.read(&*self.clock)
    }

    pub(crate) fn new_spool(&self, limits: SpoolDiskLimits) -> Spool<ObjectName> {
        Spool::new(self.cache.clone(), self.blocking.clone(), limits)
    }

    /// The memory for a run's data in flight: at most `requested_bytes`, and a share of the machine's.
    pub(crate) fn memory_budget(&self, requested_bytes: usize) -> usize {
        requested_bytes.clamp(limits::MEMORY_BYTES_MIN, window::memory_budget(self.host.memory_bytes()))
    }

    /// The number of CPU-bound tasks to run in parallel.
    pub(crate) fn cores(&self) -> usize {
        self.blocking.parallelism().clamp(1, 64)
    }
}
