//! Reads each object from the primary, or from a copy if the primary is unreachable, lacks it or has it damaged.
//!
//! Invariant: a read that no copy can serve waits for the primary, as it would without copies. Only if a copy has the
//! whole snapshot does an unreachable object count as missing, so that the reader looks for its chunks elsewhere.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, OnceLock},
};

use actors_net::shared::SingleWriter;
use bytes::Bytes;
use env::{Env, run_blocking};
use protocol::{
    ids::Sha256,
    limits,
    names::{ObjectKey, ObjectPrefix},
    record::{Location, Storage},
};
use repo::{DamagedObjects, RepoError, RepoErrorKind, RepoObjects};

use super::{LastOutage, StorageLocations};
use crate::ticketed_objects::TicketedObjects;

/// A copy, which is opened when it is first needed.
struct LazyCopy {
    location: Location,
    objects: OnceLock<Result<TicketedObjects, RepoError>>,
    outage: LastOutage,
}

/// The objects of one repository in all of its locations.
pub struct FallbackObjects {
    env: Env,
    primary: TicketedObjects,
    primary_outage: LastOutage,
    last_fallback: LastOutage,
    copies: Vec<LazyCopy>,
    /// The commit of the snapshot that is read.
    commit_key: ObjectKey,
    /// Receives the objects that the primary has lost. The reader reports them, and the leader repairs them.
    damaged: Arc<DamagedObjects>,
    /// For each object that `find_intact` has examined, the copy to read it from, if any.
    intact_copies: SingleWriter<BTreeMap<ObjectKey, Option<usize>>>,
}

impl FallbackObjects {
    pub fn new(
        locations: &StorageLocations,
        storage: &Storage,
        primary: TicketedObjects,
        commit: ObjectKey,
        damaged: Arc<DamagedObjects>,
    ) -> Self {
        let env = locations.env.clone();
        let replica = |location: Location| LazyCopy {
            outage: locations.copy_outage(&location),
            location,
            objects: OnceLock::new(),
        };
        let copies = storage.copies().into_iter().map(replica).collect();
        let outage = locations.primary_outage.clone();
        let fallback = locations.last_fallback.clone();
        Self {
            env,
            primary,
            primary_outage: outage,
            last_fallback: fallback,
            copies,
            commit_key: commit,
            damaged,
            intact_copies: SingleWriter::new(BTreeMap::new()),
        }
    }

    /// Reads from the primary. Returns `None` if it is offline, and an error if the object is missing or damaged there.
    async fn read_primary(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Option<Bytes>, RepoError> {
        if self.primary_outage.is_recent(self.env.clock.monotonic()) {
            return Ok(None);
        }
        match self.read_checked(&self.primary, key, range).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_damage(&error) => Err(error),
            Err(_) => {
                self.primary_outage.record(self.env.clock.monotonic());
                Ok(None)
            }
        }
    }

    /// Reads from one copy, and records whether it has answered. A missing or damaged object is no outage.
    async fn read_copy(&self, copy: &LazyCopy, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let opened = copy.objects.get_or_init(|| self.primary.open_fallback_copy(&copy.location));
        let read = self.read_checked(opened.as_ref().map_err(RepoError::clone)?, key, range).await;
        let now = self.env.clock.monotonic();
        match &read {
            Ok(_) => {
                if !self.last_fallback.is_recent(now) {
                    let name = &copy.location.storage.name;
                    tracing::warn!("the storage is unreachable or damaged; reading from its copy {name:?}");
                }
                self.last_fallback.record(now);
                copy.outage.clear();
            }
            Err(error) if is_damage(error) => copy.outage.clear(),
            Err(_) => copy.outage.record(now),
        }
        read
    }

    /// Reads with few retries, and checks a whole object against the hash in its name.
    async fn read_checked(
        &self,
        objects: &TicketedObjects,
        key: &ObjectKey,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, RepoError> {
        let bytes = objects.get_with_few_retries(key, range.clone()).await?;
        let whole = bytes.clone();
        if range.is_none() && run_blocking(&*self.env.blocking, move || Sha256::of(&whole)).await != key.name.hash {
            return Err(RepoError::corrupt(format!("{key} does not match the hash in its name")));
        }
        Ok(bytes)
    }

    /// Reads from the first copy that has the object, and returns its position too. The error lists the copies that
    /// have answered that they lack it.
    async fn read_from_any_copy(
        &self,
        key: &ObjectKey,
        range: Option<Range<u64>>,
    ) -> Result<(usize, Bytes), Vec<&LazyCopy>> {
        let now = self.env.clock.monotonic();
        let mut without_object = Vec::<&LazyCopy>::new();
        let mut copies: Vec<(usize, &LazyCopy)> = self.copies.iter().enumerate().collect();
        copies.sort_by_key(|(_, copy)| copy.outage.is_recent(now));
        for (position, copy) in copies {
            match self.read_copy(copy, key, range.clone()).await {
                Ok(bytes) => return Ok((position, bytes)),
                Err(error) if error.kind == RepoErrorKind::NotFound => without_object.push(copy),
                Err(_) => {}
            }
        }
        if *key == self.commit_key
            && let Some(copy) = without_object.first()
        {
            tracing::warn!(
                "this snapshot is not in the copy yet; --from-copy {:?} reads the snapshots that are",
                copy.location.storage.name
            );
        }
        Err(without_object)
    }

    /// Reads an object that no copy could supply while the primary is offline, by retrying the primary. If one of the
    /// copies `without_object` has the snapshot, it fails with `NotFound` instead: at once for an index segment, and
    /// otherwise if the primary stays unreachable.
    async fn read_uncopied(
        &self,
        key: &ObjectKey,
        range: Option<Range<u64>>,
        without_object: Vec<&LazyCopy>,
    ) -> Result<Bytes, RepoError> {
        let mut is_snapshot_copied = false;
        for &copy in &without_object {
            is_snapshot_copied |= self.read_copy(copy, &self.commit_key, Some(0..1)).await.is_ok();
        }
        let not_copied =
            || RepoError::new(RepoErrorKind::NotFound, format!("the storage is unreachable, and no copy has {key}"));
        if is_snapshot_copied && matches!(key.prefix, ObjectPrefix::Index(_)) {
            return Err(not_copied());
        }
        // A pack may be newly repacked, but the copy may also have lost it, so the primary gets its usual retries.
        match self.primary.get(key, range).await {
            Err(error) if is_snapshot_copied && error.kind == RepoErrorKind::Retry => {
                self.primary_outage.record(self.env.clock.monotonic());
                Err(not_copied())
            }
            read => read,
        }
    }
}

fn is_damage(error: &RepoError) -> bool {
    matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt)
}

#[env::boxed]
impl RepoObjects for FallbackObjects {
    async fn put(&self, key: ObjectKey, body: Bytes) -> Result<(), RepoError> {
        self.primary.put(key, body).await
    }

    async fn get(&self, key: &ObjectKey, range: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        let intact = self.intact_copies.read().get(key).copied().flatten();
        if let Some(copy) = intact.and_then(|position| self.copies.get(position))
            && let Ok(bytes) = self.read_copy(copy, key, range.clone()).await
        {
            return Ok(bytes);
        }
        let is_lost = match self.read_primary(key, range.clone()).await {
            Ok(Some(bytes)) => return Ok(bytes),
            // The primary is offline, which says nothing about this object.
            Ok(None) => false,
            Err(_) => true,
        };
        match self.read_from_any_copy(key, range.clone()).await {
            Ok((_, bytes)) => {
                if is_lost {
                    self.damaged.add(*key);
                }
                Ok(bytes)
            }
            // The caller can use the intact parts of a damaged object.
            Err(_) if is_lost => self.primary.get(key, range).await,
            Err(without_object) => Box::pin(self.read_uncopied(key, range, without_object)).await,
        }
    }

    fn retry_count(&self) -> u64 {
        let copies = self.copies.iter().filter_map(|copy| copy.objects.get()?.as_ref().ok());
        self.primary.retry_count() + copies.map(RepoObjects::retry_count).sum::<u64>()
    }

    /// Reads a whole object to check its hash. Returns true if the primary cannot supply it intact and a copy can.
    /// Later reads then try that copy first.
    async fn switch_to_intact_copy(&self, key: &ObjectKey) -> bool {
        let examined = self.intact_copies.read().get(key).copied();
        if let Some(examined) = examined {
            return examined.is_some();
        }
        let primary = self.read_primary(key, None).await;
        let copy = match primary {
            Ok(Some(_)) => None,
            _ => self.read_from_any_copy(key, None).await.ok().map(|(position, _)| position),
        };
        if primary.is_err() {
            self.damaged.add(*key);
        }
        self.intact_copies.write(|intact| {
            if intact.len() >= limits::DAMAGED_OBJECTS_MAX {
                intact.clear();
            }
            intact.insert(*key, copy);
        });
        copy.is_some()
    }
}
