//! The set of objects that a run found missing, damaged or forged, to be reported to the orchestrators.
//!
//! Invariant: a run does not reuse an object in this set, whichever run found the damage.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use protocol::{
    limits,
    names::{ObjectKey, ObjectName},
};

/// The objects that a run treats as damaged: at most `limits::DAMAGED_OBJECTS_MAX`.
#[derive(Debug, Default)]
pub struct DamagedObjects {
    objects: Mutex<BTreeMap<ObjectName, DamageRecord>>,
    /// Index segments that must be read from the storage instead of the cache.
    segments_to_reread: Mutex<BTreeSet<ObjectName>>,
    /// Another set that also receives this run's findings.
    listener: Option<Arc<DamagedObjects>>,
}

#[derive(Debug, Clone, Copy)]
struct DamageRecord {
    key: ObjectKey,
    is_found_by_this_run: bool,
}

impl DamagedObjects {
    /// Creates an empty set that forwards its findings to `listener`.
    pub(crate) fn with_listener(listener: Arc<Self>) -> Self {
        Self { listener: Some(listener), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectName, DamageRecord>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes an object that an earlier run found.
    pub fn add_from_earlier_run(&self, key: ObjectKey) {
        self.lock().entry(key.name).or_insert(DamageRecord { key, is_found_by_this_run: false });
    }

    /// Notes an index segment that an earlier run could not read.
    pub fn bypass_cache_for(&self, segment: ObjectName) {
        self.segments_to_reread.lock().unwrap_or_else(PoisonError::into_inner).insert(segment);
    }

    /// Whether the cached copy of an index segment may be used.
    pub(crate) fn may_use_cached(&self, segment: &ObjectName) -> bool {
        !self.segments_to_reread.lock().unwrap_or_else(PoisonError::into_inner).contains(segment)
    }

    /// Notes an object that this run found.
    pub fn add(&self, key: ObjectKey) {
        let mut objects = self.lock();
        if objects.len() < limits::DAMAGED_OBJECTS_MAX || objects.contains_key(&key.name) {
            objects.insert(key.name, DamageRecord { key, is_found_by_this_run: true });
        }
        drop(objects);
        if let Some(listener) = &self.listener {
            listener.add(key);
        }
    }

    /// Whether an object of this name is not to be trusted.
    pub fn contains(&self, name: &ObjectName) -> bool {
        self.lock().contains_key(name)
    }

    /// All objects in the set.
    pub fn keys(&self) -> Vec<ObjectKey> {
        self.lock().values().map(|object| object.key).collect()
    }

    /// The objects that this run found damaged.
    pub fn found_by_this_run(&self) -> Vec<ObjectKey> {
        self.lock().values().filter(|object| object.is_found_by_this_run).map(|object| object.key).collect()
    }
}
