//! Spot checks of deduplicated data: before it commits, a backup reads a sample of the chunks that it reused from
//! others.
//!
//! Invariant: every reused chunk is equally likely to be sampled (Vitter's algorithm R, 1985), so a client that uploads
//! false chunks cannot predict which are checked.

use env::Rng;
use futures_util::{StreamExt as _, stream};
use protocol::{
    ids::ChunkId,
    limits,
    names::{ObjectKey, ObjectPrefix},
};

use super::{ChunkIndex, ChunkLocation, SEGMENTS_IN_FLIGHT, lock};
use crate::error::{RepoError, RepoErrorKind};

/// A reservoir sample of reused chunks.
#[derive(Default)]
pub(super) struct ReuseSample {
    offered_count: u64,
    chunks: Vec<(ChunkId, ChunkLocation)>,
}

impl ReuseSample {
    /// Offers a reused chunk to the sample. Once that is full, the chunk may replace a random one, so that all chunks
    /// are equally likely to be in it.
    pub fn offer(&mut self, id: ChunkId, location: ChunkLocation, rng: &dyn Rng) {
        self.offered_count += 1;
        if self.chunks.len() < limits::SAMPLE_CHUNKS_MAX {
            self.chunks.push((id, location));
            return;
        }
        let slot = u64::from_le_bytes(rng.array()) % self.offered_count;
        if let Some(sampled) = usize::try_from(slot).ok().and_then(|slot| self.chunks.get_mut(slot)) {
            *sampled = (id, location);
        }
    }
}

impl ChunkIndex {
    /// Verifies the sampled chunks. A bad one marks its pack as damaged and fails the run, which may depend on other
    /// chunks of that pack.
    pub async fn verify_reuse_sample(&self) -> Result<(), RepoError> {
        let mut sampled = std::mem::take(&mut *lock(&self.reuse_sample)).chunks;
        // Drop the chunks that would exceed the limit on downloads.
        let mut bytes_left = limits::SAMPLE_BYTES_MAX;
        sampled.retain(|(_, location)| match bytes_left.checked_sub(u64::from(location.len)) {
            Some(left) => {
                bytes_left = left;
                true
            }
            None => false,
        });
        let mut checks = stream::iter(sampled)
            .map(|(id, location)| async move {
                self.is_chunk_intact(&id, &location).await.map(|is_intact| (is_intact, location))
            })
            .buffer_unordered(SEGMENTS_IN_FLIGHT);
        let mut damaged_pack = None;
        while let Some((is_intact, location)) = checks.next().await.transpose()? {
            if !is_intact {
                let pack = self.context.keys.pack_object(location.pack.name);
                self.context.damaged_objects.add(pack);
                damaged_pack = Some(pack);
            }
        }
        match damaged_pack {
            None => Ok(()),
            Some(pack) => Err(RepoError::new(
                RepoErrorKind::Poisoned,
                format!(
                    "{pack}, whose chunks this backup reused, is missing, damaged or forged; run the backup again to \
                     upload them afresh"
                ),
            )),
        }
    }

    /// Fails if a pack was found missing or damaged during the run, which may already have reused its chunks.
    pub fn fail_if_pack_newly_damaged(&self) -> Result<(), RepoError> {
        let is_newly_damaged_pack =
            |key: &ObjectKey| matches!(key.prefix, ObjectPrefix::Pack(_)) && !self.avoided_at_start.contains(&key.name);
        match self.context.damaged_objects.keys().into_iter().find(is_newly_damaged_pack) {
            None => Ok(()),
            Some(pack) => Err(RepoError::new(
                RepoErrorKind::Poisoned,
                format!(
                    "{pack}, whose chunks this backup may have reused, is missing or damaged; run the backup again \
                     to upload them afresh"
                ),
            )),
        }
    }

    /// Downloads a chunk, and returns whether it matches its id. A chunk that is archived on purpose counts as intact.
    async fn is_chunk_intact(&self, id: &ChunkId, location: &ChunkLocation) -> Result<bool, RepoError> {
        match self.context.objects.get(&self.context.keys.pack_object(location.pack.name), Some(location.range())).await
        {
            // A chunk's id is the hash of its ciphertext, so the check needs no key.
            Ok(encrypted) => Ok(*blake3::hash(&encrypted).as_bytes() == id.0),
            Err(error) if error.is_archived_on_purpose() => Ok(true),
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
