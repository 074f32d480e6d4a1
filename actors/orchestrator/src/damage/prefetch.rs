//! Sends the requests of a storage check all at once, so that a backup waits for one round trip instead of five.
//!
//! `inventory` works in steps, because the result of each decides what the next may mark as suspect. Usually nothing
//! is wrong, and its requests can be predicted. They are sent here while the storage's marker is being read.
//!
//! Invariant: nothing is decided or changed here, and only successful answers are kept. `inventory` repeats every
//! request that failed, was not predicted or was answered too long ago. No answer outlives the call that asked for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::{join, join_all};
use protocol::{
    format::index::PackRow,
    ids::{ClientId, RepositoryId},
    names::{ObjectKey, ObjectName},
};
use tokio::sync::Semaphore;

use super::{
    crowds::CrowdDetector,
    inventory::{self, PACKS_CHECKED},
};
use crate::{
    context::Context,
    index::{lookup, lookup::NewestPacks, store::DomainStore},
};

/// Requests in flight for all clients together. It covers a usual check, and stays below the number of new
/// connections that the built-in storage admits at once.
const REQUESTS_MAX: usize = 48;
/// A prefetch that takes longer is abandoned, which bounds the delay that a hanging request adds to a check.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which answers stay valid. A check that had to wait, such as for an election, asks again.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);
/// Segments whose newest packs are remembered, at about a kilobyte each. Beyond that, all are forgotten.
const SEGMENTS_MAX: usize = 4096;

/// The answers to the requests that were sent ahead of one check.
#[derive(Default)]
pub struct PrefetchedAnswers {
    /// The time from the first request until the answers expire, by the monotonic clock. None if nothing was sent.
    valid_during: Option<Range<Duration>>,
    lengths: BTreeMap<ObjectKey, u64>,
    packs: BTreeMap<ObjectName, Vec<PackRow>>,
    /// Whether so many members ask for checks that they should share the domain's part.
    pub(super) is_crowded: bool,
}

impl PrefetchedAnswers {
    /// Returns the time before which no request was sent.
    pub fn began(&self) -> Option<Duration> {
        self.valid_during.as_ref().map(|period| period.start)
    }

    /// Returns the length of an object, if the storage has just reported it.
    pub fn fresh_length(&self, key: &ObjectKey, now: Duration) -> Option<u64> {
        if self.is_fresh(now) { self.lengths.get(key).copied() } else { None }
    }

    /// Returns the newest packs that a segment names, if it has just been read.
    pub fn fresh_packs(&self, segment: &ObjectName, now: Duration) -> Option<&[PackRow]> {
        if self.is_fresh(now) { self.packs.get(segment).map(Vec::as_slice) } else { None }
    }

    fn is_fresh(&self, now: Duration) -> bool {
        self.valid_during.as_ref().is_some_and(|period| period.contains(&now))
    }
}

/// Runs the prefetches of one orchestrator. Clones share the limit and the predictions.
#[derive(Clone)]
pub struct InventoryPrefetcher {
    request_permits: Arc<Semaphore>,
    /// The result of the last reading of each segment, which predicts the next one.
    known_segments: Arc<Mutex<BTreeMap<ObjectName, NewestPacks>>>,
    crowds: Arc<Mutex<CrowdDetector>>,
}

impl Default for InventoryPrefetcher {
    fn default() -> Self {
        Self {
            request_permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            known_segments: Arc::default(),
            crowds: Arc::default(),
        }
    }
}

impl InventoryPrefetcher {
    /// Sends the requests that a check for this client is expected to make. A busy orchestrator sends none, because its
    /// clients share the steps of their checks instead.
    pub async fn prefetch(&self, context: &Context, repository: RepositoryId, client: ClientId) -> PrefetchedAnswers {
        let domain = context.log.ledger().read().enrollment(&client).map(|enrollment| enrollment.domain);
        let Some(domain) = domain else { return PrefetchedAnswers::default() };
        let now = context.env.clock.monotonic();
        let is_crowded = self.crowds().record_request((repository, domain), client, now);
        if is_crowded {
            return PrefetchedAnswers { is_crowded, ..PrefetchedAnswers::default() };
        }
        let Ok(store) = DomainStore::open(context, repository, domain) else { return PrefetchedAnswers::default() };
        if self.request_permits.available_permits() == 0 {
            return PrefetchedAnswers::default();
        }
        let (commits, segments) = inventory::newest_objects(context, &store, client);
        tokio::time::timeout(PREFETCH_TIMEOUT, self.fetch(&store, commits, segments)).await.unwrap_or_default()
    }

    /// Reads these segments, and asks for the lengths of these commits and of the segments' newest packs. Suspect
    /// objects are skipped.
    async fn fetch(
        &self,
        store: &DomainStore,
        commits: Vec<ObjectKey>,
        segments: Vec<ObjectName>,
    ) -> PrefetchedAnswers {
        let began = store.env.clock.monotonic();
        let suspects = store.suspect_keys();
        let segments: BTreeSet<ObjectName> =
            segments.into_iter().filter(|name| !suspects.contains(&store.segment_key(*name))).collect();

        // The commits, and the packs of segments that were read before, can be checked while the segments are read.
        let mut predicted: BTreeSet<ObjectKey> = commits.into_iter().collect();
        let mut reads = Vec::new();
        for name in segments {
            let cached = self.known_segments().get(&name).cloned();
            if let Some(cached) = &cached {
                predicted.extend(cached.packs.iter().map(|pack| store.pack_key(pack.name)));
            }
            reads.push(self.read_segment(store, name, cached));
        }
        let check_at_once: Vec<ObjectKey> = predicted.difference(&suspects).copied().collect();

        let read_and_check_rest = async {
            let packs: BTreeMap<ObjectName, Vec<PackRow>> = join_all(reads).await.into_iter().flatten().collect();
            let mut keys: BTreeSet<ObjectKey> =
                packs.values().flatten().map(|pack| store.pack_key(pack.name)).collect();
            keys.retain(|key| !predicted.contains(key) && !suspects.contains(key));
            (self.fetch_lengths(store, keys.into_iter().collect()).await, packs)
        };
        let ((other_lengths, packs), mut lengths) =
            join(read_and_check_rest, self.fetch_lengths(store, check_at_once)).await;
        lengths.extend(other_lengths);
        PrefetchedAnswers {
            valid_during: Some(began..store.env.clock.monotonic() + ANSWER_LIFETIME),
            lengths,
            packs,
            is_crowded: false,
        }
    }

    /// Returns the newest packs of a segment. A segment that is `cached` is read again all the same, because the check
    /// must notice if it has become unreadable, but its parts can be requested together.
    async fn read_segment(
        &self,
        store: &DomainStore,
        name: ObjectName,
        cached: Option<NewestPacks>,
    ) -> Option<(ObjectName, Vec<PackRow>)> {
        if let Some(NewestPacks { packs, read_hashes: reads }) = cached {
            let mut comparisons = Vec::new();
            for (range, hash) in reads {
                comparisons.push(self.is_unchanged(store, name, range, hash));
            }
            if join_all(comparisons).await.contains(&false) {
                self.known_segments().remove(&name);
                return None;
            }
            return Some((name, packs));
        }

        let _permit = self.request_permits.acquire().await.ok()?;
        let NewestPacks { packs, read_hashes: reads } = lookup::peek_newest_packs(store, name).await?;
        let packs: Vec<PackRow> = packs.into_iter().rev().take(PACKS_CHECKED).collect();

        let mut segments = self.known_segments();
        if segments.len() >= SEGMENTS_MAX {
            segments.clear();
        }
        segments.insert(name, NewestPacks { packs: packs.clone(), read_hashes: reads });
        Some((name, packs))
    }

    async fn is_unchanged(&self, store: &DomainStore, name: ObjectName, range: Range<u64>, hash: blake3::Hash) -> bool {
        let _permit = self.request_permits.acquire().await;
        let path = store.segment_key(name).to_string();
        store.objects.get_range(&path, range).await.is_ok_and(|bytes| blake3::hash(&bytes) == hash)
    }

    async fn fetch_lengths(&self, store: &DomainStore, keys: Vec<ObjectKey>) -> BTreeMap<ObjectKey, u64> {
        let heads = keys.into_iter().map(|key| async move {
            let _permit = self.request_permits.acquire().await;
            store.objects.head(&key.to_string()).await.ok().map(|len| (key, len))
        });
        join_all(heads).await.into_iter().flatten().collect()
    }

    fn crowds(&self) -> MutexGuard<'_, CrowdDetector> {
        self.crowds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known_segments(&self) -> MutexGuard<'_, BTreeMap<ObjectName, NewestPacks>> {
        self.known_segments.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        ids::{DomainId, LeaseId, Sha256},
        names::ObjectPrefix,
    };

    use super::*;

    #[test]
    fn answers_are_used_only_for_their_object_and_until_they_expire() {
        let name = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let key = |index| ObjectPrefix::Index(DomainId([1; 16])).object(name(index));
        let began = Duration::from_secs(5);
        let expired = Duration::from_secs(6);
        let prefetched = PrefetchedAnswers {
            valid_during: Some(began..expired),
            lengths: BTreeMap::from([(key(1), 10)]),
            packs: BTreeMap::from([(name(1), Vec::new())]),
            is_crowded: false,
        };
        assert_eq!(prefetched.began(), Some(began));
        for (index, now, is_used) in [(1, began, true), (2, began, false), (1, expired, false)] {
            assert_eq!(prefetched.fresh_length(&key(index), now), is_used.then_some(10));
            assert_eq!(prefetched.fresh_packs(&name(index), now).is_some(), is_used);
        }
    }
}
