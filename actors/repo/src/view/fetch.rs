//! Fetches many chunks at once: adjacent chunks in one request, several requests in flight, and decryption on all
//! cores.
//!
//! Invariant: a chunk is returned only if it hashes to its id and its key is the hash of its payload. If one copy is
//! damaged, the others are tried.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use protocol::{
    format::chunk::{self, ChunkRef},
    ids::ChunkId,
    limits,
    names::ObjectName,
};
use tokio::sync::Semaphore;

use crate::{
    buffers::{BufferPool, PooledBuffer},
    context::RepoContext,
    decrypt::ChunkDecryptor,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, ChunkLocation},
    keys::RepoKeys,
    packs::{RangeLimits, join_ranges},
    view::{downloads::slice_response, pack_read_ahead::PackReadAhead, relay, trees},
};

/// The largest gap between two chunks that one request spans.
const GAP_MAX: u32 = 256 << 10;
/// The longest range of one request: large enough to hide latency, and small enough to decrypt a file on all cores.
const RANGE_MAX: u32 = 4 << 20;
/// Most plaintext of one request.
const RANGE_PLAIN_MAX: u64 = 8 << 20;
/// The capacity of the buffers that are reused. It holds the plaintext of a request, or a restore's batch with its last chunk.
const BUFFER_BYTES: usize = RANGE_PLAIN_MAX as usize + (256 << 10);

/// Fetches chunks.
#[derive(Clone)]
pub struct ChunkFetcher {
    context: RepoContext,
    index: Arc<ChunkIndex>,
    requests_max: usize,
    /// Limits concurrent requests across all fetches.
    request_permits: Arc<Semaphore>,
    read_ahead: Option<Arc<PackReadAhead>>,
    decryptor: BatchDecryptor,
}

/// Decrypts several chunks into one buffer.
#[derive(Clone)]
pub(super) struct BatchDecryptor {
    buffers: Option<Arc<BufferPool>>,
    /// Decryptors that are not in use, each with a buffer as large as a chunk. There is at most one for each core.
    idle_decryptors: Arc<Mutex<Vec<ChunkDecryptor>>>,
    /// The keys that decrypt the chunks. Without them, the stored bytes are returned.
    keys: Option<Arc<RepoKeys>>,
}

/// The result of a fetch.
#[derive(Default)]
pub struct FetchedChunks {
    /// Plaintext, or why there is none.
    pub chunks: BTreeMap<ChunkId, Result<Bytes, RepoError>>,
    /// Bytes that came from the store.
    pub bytes_fetched: u64,
    /// Packs that were damaged where a chunk was first looked for, found elsewhere or not.
    pub damaged_packs: Vec<(ObjectName, RepoError)>,
}

/// Wanted chunks that lie close together in one pack, by their offset.
type NeighbouringChunks = Vec<(ChunkLocation, ChunkRef)>;

/// The decryption result of each chunk.
type DecryptedChunks = Vec<(ChunkId, Result<Bytes, RepoError>)>;

impl ChunkFetcher {
    /// Makes up to `in_flight` requests at a time, however many fetches are under way.
    pub fn new(context: RepoContext, index: Arc<ChunkIndex>, in_flight: usize) -> Self {
        let buffers = Some(BufferPool::new(limits::MEMORY_BYTES_MIN));
        let in_flight = in_flight.clamp(1, limits::TRANSFERS_MAX);
        let decryptor = BatchDecryptor { buffers, idle_decryptors: Arc::default(), keys: Some(context.keys.clone()) };
        Self {
            context,
            index,
            requests_max: in_flight,
            request_permits: Arc::new(Semaphore::new(in_flight)),
            read_ahead: None,
            decryptor,
        }
    }

    /// Allocates exactly what each request needs. A small chunk in a cache must not keep a large buffer alive.
    pub fn without_buffer_pool(mut self) -> Self {
        self.decryptor.buffers = None;
        self
    }

    /// Returns the stored bytes of chunks, checked only against their ids. The keys in the references are not used.
    pub fn without_decryption(mut self) -> Self {
        self.decryptor.keys = None;
        self
    }

    /// Reads ahead in packs, for fetches whose chunks are scattered.
    pub fn with_read_ahead(self) -> Self {
        Self { read_ahead: Some(Arc::new(PackReadAhead::new(self.context.clone()))), ..self }
    }

    pub(super) fn decryptor(&self) -> BatchDecryptor {
        self.decryptor.clone()
    }

    /// Fetches these chunks; fails only if the store does not answer.
    #[env::boxed]
    pub async fn fetch(&self, references: &[ChunkRef]) -> Result<FetchedChunks, RepoError> {
        if let Some(agent) = &self.context.relay {
            // A local user's process has no index or storage, and asks the agent instead.
            return Box::pin(relay::fetch_chunks(&self.context, &**agent, references)).await;
        }
        let mut fetched = FetchedChunks::default();
        // Sort by id, so that each index block is read once.
        let wanted: BTreeMap<ChunkId, ChunkRef> =
            references.iter().map(|reference| (reference.id, *reference)).collect();
        let ids: Vec<ChunkId> = wanted.keys().copied().collect();
        let mut locations = Vec::with_capacity(wanted.len());
        for (reference, location) in wanted.into_values().zip(self.index.locate_all(&ids).await?) {
            match location {
                Some(location) => locations.push((location, reference)),
                None => {
                    let error = trees::unindexed_chunk_error(&self.index, &reference.id).await?;
                    fetched.chunks.insert(reference.id, Err(error));
                }
            }
        }
        locations.sort_unstable_by_key(|(location, _)| (location.pack.name, location.offset));
        let ranges = group_neighbours(locations);
        // Only scattered data gains from reading ahead. Consecutive data can take two ranges, at the end of a pack.
        let is_scattered = ranges.len() > 2;
        let requests: Vec<_> = ranges.into_iter().map(|range| self.clone().fetch_range(range, is_scattered)).collect();
        let mut replies = stream::iter(requests).buffer_unordered(self.requests_max);
        while let Some(reply) = replies.next().await {
            let reply = reply?;
            fetched.bytes_fetched += reply.bytes_fetched;
            fetched.chunks.extend(reply.chunks);
            fetched.damaged_packs.extend(reply.damaged_packs);
        }
        Ok(fetched)
    }

    /// Downloads neighbouring chunks of one pack in one request, and decrypts them. A damaged chunk is retried at its
    /// other locations. `is_scattered` allows reading ahead in the pack.
    async fn fetch_range(self, range: NeighbouringChunks, is_scattered: bool) -> Result<FetchedChunks, RepoError> {
        let mut reply = FetchedChunks::default();
        let Some(((first, _), (last, _))) = range.first().zip(range.last()) else { return Ok(reply) };
        let pack = first.pack.name;
        let start = first.range().start;
        let end = last.range().end;
        let key = self.context.keys.pack_object(pack);

        // The semaphore is never closed.
        let permit = self.request_permits.clone().acquire_owned().await;
        let response = match &self.read_ahead {
            Some(read_ahead) if is_scattered => read_ahead.read(&first.pack, start..end).await,
            _ => self.context.objects.get(&key, Some(start..end)).await,
        };
        drop(permit);
        // If the pack is missing or damaged, each chunk fails to decrypt, and is then looked for elsewhere.
        let (encrypted, read_error) = match response {
            Ok(encrypted) => (encrypted, None),
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                (Bytes::new(), Some(error))
            }
            Err(error) => return Err(error),
        };
        reply.bytes_fetched = encrypted.len() as u64;

        let encrypted_chunk =
            |location: &ChunkLocation| slice_response(&encrypted, start, &location.range()).unwrap_or_default();
        let stored: Vec<_> =
            range.iter().map(|(location, reference)| (*reference, encrypted_chunk(location))).collect();
        let buffer_len = BatchDecryptor::buffer_len(range.iter().map(|(_, reference)| reference));
        let decryptor = self.decryptor();
        let decrypted = self.context.run_blocking(move || decryptor.decrypt_all(buffer_len, stored)).await?;

        let archive_error = read_error.as_ref().filter(|error| error.is_archived_on_purpose());
        for ((location, reference), (_, decrypted)) in range.into_iter().zip(decrypted) {
            // A pack that is archived on purpose is not reported as damaged.
            if let Some(archive_error) = archive_error {
                let elsewhere = self.retry_at_each_location(&reference, location, Some(archive_error)).await?;
                reply
                    .chunks
                    .insert(reference.id, elsewhere.map(|(plain, _)| plain).ok_or_else(|| archive_error.clone()));
                continue;
            }
            let chunk = match decrypted {
                Err(error) if error.kind == RepoErrorKind::Corrupt => {
                    let damage = RepoError::corrupt(format!("{key} is damaged at chunk {}", reference.id));
                    let damage = damage.because(read_error.clone().unwrap_or(error));
                    let retried = self.retry_at_each_location(&reference, location, read_error.as_ref()).await?;
                    // If a retry from the same pack succeeded, only the response was corrupt.
                    let was_transient =
                        read_error.is_none() && retried.as_ref().is_some_and(|(_, source)| *source == pack);
                    if reply.damaged_packs.is_empty() && !was_transient {
                        tracing::warn!(%key, error = damage.full_message(), "a pack is damaged");
                        self.context.damaged_objects.add(key);
                        reply.damaged_packs.push((pack, damage.clone()));
                    }
                    retried.map(|(plain, _)| plain).ok_or(damage)
                }
                decrypted => decrypted,
            };
            reply.chunks.insert(reference.id, chunk);
        }
        Ok(reply)
    }

    /// Retries a chunk that failed in a combined request at each of its locations, and returns it with the pack that
    /// had it, or `None` if no copy is intact. `read_error` is the error of that request, if it failed as a whole.
    async fn retry_at_each_location(
        &self,
        reference: &ChunkRef,
        location: ChunkLocation,
        read_error: Option<&RepoError>,
    ) -> Result<Option<(Bytes, ObjectName)>, RepoError> {
        // The request succeeded but its bytes were bad, so a copy of the storage may have the same pack intact.
        if read_error.is_none()
            && self.context.objects.switch_to_intact_copy(&self.context.keys.pack_object(location.pack.name)).await
            && let Some(plain) = self.read_chunk(reference, &location).await?
        {
            return Ok(Some((plain, location.pack.name)));
        }
        let mut locations = self.index.all_locations(&reference.id).await?;
        // One index entry may have a false offset while another for the same pack is correct.
        locations.retain(|other| *other != location);
        match read_error {
            // Perhaps only the response was corrupt, so try the same location first.
            None => locations.insert(0, location),
            // The whole pack is unavailable, so no other offset in it can help.
            Some(error) if error.kind == RepoErrorKind::NotFound || error.is_archived_on_purpose() => {
                locations.retain(|other| other.pack.name != location.pack.name)
            }
            // Try it last, because another failure may take minutes.
            Some(_) => locations.push(location),
        }
        if let Some(intact) = self.first_intact_copy(reference, &locations).await? {
            return Ok(Some(intact));
        }
        let mut last_resorts = self.index.last_resort_locations(&reference.id).await?;
        last_resorts.retain(|other| *other != location && !locations.contains(other));
        self.first_intact_copy(reference, &last_resorts).await
    }

    /// Returns the first intact copy among these locations, with its pack.
    async fn first_intact_copy(
        &self,
        reference: &ChunkRef,
        locations: &[ChunkLocation],
    ) -> Result<Option<(Bytes, ObjectName)>, RepoError> {
        for location in locations {
            let mut plain = self.read_chunk(reference, location).await?;
            // A copy of the storage may have the same pack intact.
            if plain.is_none()
                && self.context.objects.switch_to_intact_copy(&self.context.keys.pack_object(location.pack.name)).await
            {
                plain = self.read_chunk(reference, location).await?;
            }
            if let Some(plain) = plain {
                return Ok(Some((plain, location.pack.name)));
            }
        }
        Ok(None)
    }

    /// Reads a chunk from one location. Returns None if it is missing or damaged there.
    async fn read_chunk(&self, reference: &ChunkRef, location: &ChunkLocation) -> Result<Option<Bytes>, RepoError> {
        let encrypted = match self
            .context
            .objects
            .get(&self.context.keys.pack_object(location.pack.name), Some(location.range()))
            .await
        {
            Ok(encrypted) => encrypted,
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut plain = Vec::new();
        let decrypted = decrypt_or_verify_into(
            &mut ChunkDecryptor::new()?,
            self.decryptor.keys.as_deref(),
            &encrypted,
            reference,
            &mut plain,
        );
        Ok(decrypted.ok().map(|range| Bytes::from(plain).slice(range)))
    }
}

/// Appends a chunk's plaintext to `out`, or without keys its verified bytes, and returns their range.
fn decrypt_or_verify_into(
    decryptor: &mut ChunkDecryptor,
    keys: Option<&RepoKeys>,
    encrypted: &[u8],
    reference: &ChunkRef,
    out: &mut Vec<u8>,
) -> Result<Range<usize>, RepoError> {
    if let Some(keys) = keys {
        return decryptor.decrypt_chunk_into(keys, encrypted, reference, out);
    }
    trees::check_id(&reference.id, encrypted)?;
    let start = out.len();
    out.extend_from_slice(encrypted);
    Ok(start..out.len())
}

impl BatchDecryptor {
    /// The space that the decryption of these chunks needs.
    pub fn buffer_len<'a>(references: impl Iterator<Item = &'a ChunkRef>) -> usize {
        references.map(|reference| reference.len as usize + chunk::OVERHEAD).sum()
    }

    /// Decrypts chunks, given with their stored bytes, and keeps their order. Blocks.
    pub fn decrypt_all(
        &self,
        buffer_len: usize,
        chunks: impl IntoIterator<Item = (ChunkRef, Bytes)>,
    ) -> Result<DecryptedChunks, RepoError> {
        let idle = || self.idle_decryptors.lock().unwrap_or_else(PoisonError::into_inner);
        let reused = idle().pop();
        let mut decryptor = reused.map_or_else(ChunkDecryptor::new, Ok)?;
        let mut plain = self.buffer_for(buffer_len, BUFFER_BYTES);
        plain.clear();
        plain.reserve_exact(buffer_len);
        let mut decrypted = Vec::new();
        for (reference, encrypted) in chunks {
            let result =
                decrypt_or_verify_into(&mut decryptor, self.keys.as_deref(), &encrypted, &reference, &mut plain);
            decrypted.push((reference.id, result));
        }
        idle().push(decryptor);
        let plain = plain.into_bytes();
        Ok(decrypted.into_iter().map(|(id, range)| (id, range.map(|range| plain.slice(range)))).collect())
    }

    /// A buffer for the stored bytes of one chunk.
    pub fn chunk_buffer(&self, len: usize) -> PooledBuffer {
        self.buffer_for(len, BUFFER_BYTES / 2)
    }

    /// A buffer of the pool if `len` bytes fill a fair part of `capacity`, and otherwise one that has yet to grow.
    fn buffer_for(&self, len: usize, capacity: usize) -> PooledBuffer {
        let pool = self.buffers.as_ref().filter(|_| (capacity / 5..=capacity).contains(&len));
        pool.map(|pool| pool.take(capacity)).unwrap_or_default()
    }
}

/// Groups chunks, sorted by pack and offset, into ranges that one request each can fetch.
fn group_neighbours(locations: Vec<(ChunkLocation, ChunkRef)>) -> Vec<NeighbouringChunks> {
    let limits = RangeLimits { gap: GAP_MAX, len: RANGE_MAX, plain_len: RANGE_PLAIN_MAX };
    join_ranges(locations, limits, |(location, reference)| {
        (location.pack.name, location.offset, location.len, reference.len)
    })
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::{
            chunk::{MessageKey, Under},
            index::PackRow,
            pack::PackTail,
        },
        ids::{Hash, LeaseId, Sha256},
    };

    use super::*;

    #[test]
    fn neighbours_are_fetched_together() {
        let reference = ChunkRef { id: ChunkId([0; 32]), key: MessageKey([0; 32]), len: 1, under: Under::Own(1) };
        let home = |pack: u64, offset, len| {
            let name = ObjectName { lease: LeaseId { incarnation: 0, index: pack }, hash: Sha256([0; 32]) };
            (
                ChunkLocation {
                    pack: PackRow { name, len: 0, tail: PackTail { len: 0, hash: Hash([0; 32]) } },
                    offset,
                    len,
                },
                reference,
            )
        };
        let apart = |homes: &[(ChunkLocation, ChunkRef)]| {
            group_neighbours(homes.to_vec()).iter().map(|range| range.len()).collect::<Vec<_>>()
        };
        assert_eq!(apart(&[home(1, 0, 100), home(1, 100, 50), home(1, 150 + GAP_MAX, 10)]), [3]);
        assert_eq!(apart(&[home(1, 0, 100), home(1, 101 + GAP_MAX, 10)]), [1, 1], "too far");
        assert_eq!(apart(&[home(1, 0, 100), home(2, 100, 10)]), [1, 1], "another pack");
        assert_eq!(apart(&[home(1, 0, RANGE_MAX - 10), home(1, RANGE_MAX - 10, 10), home(1, RANGE_MAX, 1)]), [2, 1]);
    }
}
