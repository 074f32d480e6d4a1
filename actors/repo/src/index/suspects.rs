//! Suspect chunks, which were in lost packs. An entry is reused from a snapshot that predates the loss only if it needs
//! none of them.

use std::collections::BTreeSet;

use protocol::{
    format::index::{ChunkRow, PackRow},
    ids::ChunkId,
    limits,
    names::ObjectName,
};

use super::{ChunkIndex, cache::LoadedSegment};
use crate::error::RepoError;

/// The batch size of lookups, whose results take more memory than the ids.
const LOOKUP_BATCH: usize = 32 << 10;

/// The chunks with no remaining copy, sorted.
#[derive(Debug, Default)]
pub struct LostChunks(Vec<ChunkId>);

impl LostChunks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn remove_found(&mut self, found: BTreeSet<ChunkId>) {
        self.0.retain(|id| !found.contains(id));
    }

    pub fn contains(&self, id: &ChunkId) -> bool {
        self.0.binary_search(id).is_ok()
    }
}

impl ChunkIndex {
    /// The chunks whose only copies were in these packs. Returns `None` if a segment is damaged or there are too many;
    /// then no entry of an earlier snapshot may be reused.
    pub async fn find_lost_chunks(&self, lost_packs: &BTreeSet<ObjectName>) -> Result<Option<LostChunks>, RepoError> {
        let mut lost = BTreeSet::new();
        let segments_to_search = if lost_packs.is_empty() { &[] } else { self.initial_segments.as_slice() };
        for &listed in segments_to_search {
            match self.load_segment(listed).await? {
                Some(loaded) => self.collect_chunks_in_packs(&loaded, lost_packs, &mut lost).await?,
                None if self.segments.suspects.contains(&listed.name) => {}
                // An unreadable segment may hide chunks of the lost packs.
                None => return Ok(None),
            }
            super::lock(&self.header_cache).evict_down_to(limits::INDEX_HEADS_BYTES_MAX);
            if lost.len() > limits::SUSPECT_CHUNKS_MAX {
                // Most of them may have been stored anew since.
                lost = self.without_other_location(lost).await?.into_iter().collect();
            }
            if lost.len() > limits::SUSPECT_CHUNKS_MAX {
                return Ok(None);
            }
        }
        let lost = self.without_other_location(lost).await?;
        // A damaged block reads as empty, so it too may have hidden chunks of the lost packs.
        Ok(self.damaged_segments_so_far().is_empty().then_some(LostChunks(lost)))
    }

    /// Returns those of the `lost` chunks for which the index has no other usable location.
    async fn without_other_location(&self, lost: BTreeSet<ChunkId>) -> Result<Vec<ChunkId>, RepoError> {
        let candidates = lost.into_iter().collect::<Vec<ChunkId>>();
        let mut lost = Vec::new();
        for batch in candidates.chunks(LOOKUP_BATCH) {
            let locations = self.locate_all(batch).await?;
            lost.extend(batch.iter().zip(locations).filter(|(_, location)| location.is_none()).map(|(id, _)| *id));
        }
        Ok(lost)
    }

    /// Adds to `lost` the chunks that a segment locates in `lost_packs`.
    async fn collect_chunks_in_packs(
        &self,
        loaded: &LoadedSegment,
        lost_packs: &BTreeSet<ObjectName>,
        lost: &mut BTreeSet<ChunkId>,
    ) -> Result<(), RepoError> {
        let segment = &loaded.header;
        let mut pack_numbers = BTreeSet::new();
        for lost_pack in lost_packs {
            for block in segment.blocks_of_pack(lost_pack) {
                let packs = self.read_block::<PackRow>(loaded, block).await?;
                let row_position = packs.binary_search_by_key(lost_pack, |pack| pack.name).ok();
                pack_numbers
                    .extend(row_position.map(|row_position| segment.first_row::<PackRow>(block) + row_position as u32));
            }
        }
        // Chunk rows are sorted by id, so finding those of a pack means reading every block. Avoid that if possible.
        if pack_numbers.is_empty() {
            return Ok(());
        }
        for block in 0..segment.block_count::<ChunkRow>() {
            let rows = self.read_block::<ChunkRow>(loaded, block).await?;
            lost.extend(rows.iter().filter(|row| pack_numbers.contains(&row.pack)).map(|row| row.id));
        }
        Ok(())
    }
}
