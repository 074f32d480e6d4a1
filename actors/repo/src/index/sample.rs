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

use super::{Home, Index, READS_IN_FLIGHT, lock};
use crate::error::{Kind, RepoError};

/// A reservoir sample of reused chunks.
#[derive(Default)]
pub(super) struct Sample {
    offered: u64,
    taken: Vec<(ChunkId, Home)>,
}

impl Sample {
    /// Offers a reused chunk to the sample. Once that is full, the chunk may replace a random one, so that all chunks
    /// are equally likely to be in it.
    pub fn offer(&mut self, id: ChunkId, location: Home, rng: &dyn Rng) {
        self.offered += 1;
        if self.taken.len() < limits::SAMPLE_CHUNKS_MAX {
            self.taken.push((id, location));
            return;
        }
        let slot = u64::from_le_bytes(rng.array()) % self.offered;
        if let Some(sampled) = usize::try_from(slot).ok().and_then(|slot| self.taken.get_mut(slot)) {
            *sampled = (id, location);
        }
    }
}

impl Index {
    /// Verifies the sampled chunks. A bad one marks its pack as damaged and fails the run, which may depend on other
    /// chunks of that pack.
    pub async fn check_sample(&self) -> Result<(), RepoError> {
        let mut sampled = std::mem::take(&mut *lock(&self.sample)).taken;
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
                self.check_chunk(&id, &location).await.map(|is_intact| (is_intact, location))
            })
            .buffer_unordered(READS_IN_FLIGHT);
        let mut damaged_pack = None;
        while let Some((is_intact, location)) = checks.next().await.transpose()? {
            if !is_intact {
                let pack = self.context.keys.pack(location.pack.name);
                self.context.damaged.add(pack);
                damaged_pack = Some(pack);
            }
        }
        match damaged_pack {
            None => Ok(()),
            Some(pack) => Err(RepoError::new(
                Kind::Poisoned,
                format!(
                    "{pack}, whose chunks this backup reused, is missing, damaged or forged; run the backup again to \
                     upload them afresh"
                ),
            )),
        }
    }

    /// Fails if a pack was found missing or damaged during the run, which may already have reused its chunks.
    pub fn check_trust(&self) -> Result<(), RepoError> {
        let is_newly_damaged_pack =
            |key: &ObjectKey| matches!(key.prefix, ObjectPrefix::Pack(_)) && !self.avoided_at_start.contains(&key.name);
        match self.context.damaged.keys().into_iter().find(is_newly_damaged_pack) {
            None => Ok(()),
            Some(pack) => Err(RepoError::new(
                Kind::Poisoned,
                format!(
                    "{pack}, whose chunks this backup may have reused, is missing or damaged; run the backup again \
                     to upload them afresh"
                ),
            )),
        }
    }

    /// Downloads a chunk, and returns whether it matches its id. A chunk that is archived on purpose counts as intact.
    async fn check_chunk(&self, id: &ChunkId, location: &Home) -> Result<bool, RepoError> {
        match self.context.objects.get(&self.context.keys.pack(location.pack.name), Some(location.range())).await {
            Ok(encrypted) => Ok(*blake3::hash(&encrypted).as_bytes() == id.0),
            Err(error) if error.is_intended_archive() => Ok(true),
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
