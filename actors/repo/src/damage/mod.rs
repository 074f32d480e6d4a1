//! The set of objects that a job found missing, damaged or forged, to be reported to the orchestrators.
//!
//! Invariant: what stands here is not used again by the job that found it, or was told of it.

pub(crate) mod recheck;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use protocol::{
    limits,
    names::{ObjectKey, ObjectName},
};

/// What a job does not trust any more: at most `limits::DAMAGED_OBJECTS_MAX`.
#[derive(Debug, Default)]
pub struct DamagedObjects {
    objects: Mutex<BTreeMap<ObjectName, Object>>,
    /// Index segments that count only as the storage gives them, and not as the cache has them.
    reread: Mutex<BTreeSet<ObjectName>>,
    /// Who hears of everything as well.
    listener: Option<Arc<DamagedObjects>>,
}

#[derive(Debug, Clone, Copy)]
struct Object {
    key: ObjectKey,
    /// Whether this job found it, and was not only told.
    is_found: bool,
}

impl DamagedObjects {
    /// An empty one that tells another what comes to it.
    pub(crate) fn telling(listener: Arc<Self>) -> Self {
        Self { listener: Some(listener), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectName, Object>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes an object that an earlier job found.
    pub fn tell(&self, key: ObjectKey) {
        self.lock().entry(key.name).or_insert(Object { key, is_found: false });
    }

    /// Notes an index segment that an earlier job could not read.
    pub fn reread(&self, segment: ObjectName) {
        self.reread.lock().unwrap_or_else(PoisonError::into_inner).insert(segment);
    }

    /// Whether an index segment counts as the cache has it.
    pub(crate) fn spares_cached(&self, segment: &ObjectName) -> bool {
        !self.reread.lock().unwrap_or_else(PoisonError::into_inner).contains(segment)
    }

    /// Notes an object that this job found.
    pub fn add(&self, key: ObjectKey) {
        let mut objects = self.lock();
        if objects.len() < limits::DAMAGED_OBJECTS_MAX || objects.contains_key(&key.name) {
            objects.insert(key.name, Object { key, is_found: true });
        }
        drop(objects);
        if let Some(listener) = &self.listener {
            listener.add(key);
        }
    }

    /// Whether an object of this name is not to be trusted.
    pub fn has(&self, name: &ObjectName) -> bool {
        self.lock().contains_key(name)
    }

    /// All of it.
    pub fn keys(&self) -> Vec<ObjectKey> {
        self.lock().values().map(|object| object.key).collect()
    }

    /// What this job found.
    pub fn found(&self) -> Vec<ObjectKey> {
        self.lock().values().filter(|object| object.is_found).map(|object| object.key).collect()
    }
}
