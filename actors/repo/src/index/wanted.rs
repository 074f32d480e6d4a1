//! The state of an index lookup: the chunks that it needs, and those found so far.

use std::collections::BTreeMap;

use protocol::{format::index::IndexObject, ids::ChunkId};

use super::{
    ChunkLocation,
    segments::{ListedSegment, SegmentOrigin},
};

/// The positions of wanted chunks, by the block of a segment that may contain them.
pub(super) type ChunksByBlock = BTreeMap<usize, Vec<usize>>;

/// The locations of each chunk that a lookup must find.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WantedLocations {
    First,
    All,
}

/// Chunks that are looked up together.
pub(super) struct ChunkLookup<'a> {
    pub ids: &'a [ChunkId],
    /// The indexes into `ids` that are still being searched, sorted by id.
    unresolved: Vec<usize>,
    /// Whether to find all locations of each chunk, or only the first.
    pub wants_all_locations: bool,
    /// Whether locations in suspect or damaged packs are accepted.
    pub allows_suspect_packs: bool,
    /// Each chunk's locations, in the order found.
    pub locations: Vec<Vec<(ChunkLocation, SegmentOrigin)>>,
}

impl<'a> ChunkLookup<'a> {
    pub fn new(ids: &'a [ChunkId], wanted: WantedLocations) -> Self {
        let mut unresolved: Vec<usize> = (0..ids.len()).collect();
        unresolved.sort_unstable_by_key(|position| ids[*position]);
        Self {
            ids,
            unresolved,
            wants_all_locations: wanted == WantedLocations::All,
            allows_suspect_packs: false,
            locations: vec![Vec::new(); ids.len()],
        }
    }

    /// The id of the chunk at this position in the lookup.
    pub fn id(&self, position: usize) -> &'a ChunkId {
        &self.ids[position]
    }

    /// Whether nothing more is wanted.
    pub fn is_done(&self) -> bool {
        self.unresolved.is_empty()
    }

    /// Whether some chunk has no location yet.
    pub fn has_missing_chunks(&self) -> bool {
        self.locations.iter().any(Vec::is_empty)
    }

    /// Accepts suspect and damaged packs from now on.
    pub fn allow_suspect_packs(&mut self) {
        self.allows_suspect_packs = true;
    }

    /// Whether a location of this chunk is still wanted.
    pub fn needs_location(&self, position: usize) -> bool {
        self.wants_all_locations || self.locations[position].is_empty()
    }

    /// Ends the search for the chunks that have been found.
    pub fn resolve_found_chunks(&mut self) {
        self.unresolved.retain(|position| self.wants_all_locations || self.locations[*position].is_empty());
    }

    /// The wanted chunks in a segment's range of ids. A large index has hundreds of segments with narrow ranges.
    pub fn unresolved_in_range(&self, listed: &ListedSegment) -> &[usize] {
        let start =
            self.unresolved.partition_point(|position| self.ids[*position].leading_bits() < listed.first_id_prefix);
        let rest = &self.unresolved[start..];
        &rest[..rest.partition_point(|position| self.ids[*position].leading_bits() <= listed.last_id_prefix)]
    }

    /// Groups the wanted chunks by the blocks of the segment that may contain them.
    pub fn group_by_block(&self, listed: &ListedSegment, segment: &IndexObject) -> ChunksByBlock {
        let mut blocks = ChunksByBlock::new();
        for &position in self.unresolved_in_range(listed) {
            for block in segment.blocks_of_chunk(&self.ids[position]) {
                blocks.entry(block).or_default().push(position);
            }
        }
        blocks
    }

    pub fn add_location(&mut self, position: usize, location: ChunkLocation, origin: SegmentOrigin) {
        if self.needs_location(position) {
            // Nearly every chunk has one location, and a lookup may be for many chunks.
            self.locations[position].reserve_exact(1);
            self.locations[position].push((location, origin));
        }
    }
}

/// Keeps the chunk positions that `should_keep` accepts, and drops the blocks that are left without any.
pub(super) fn filter_chunks(chunks_by_block: &ChunksByBlock, should_keep: impl Fn(usize) -> bool) -> ChunksByBlock {
    let kept =
        |positions: &[usize]| positions.iter().copied().filter(|position| should_keep(*position)).collect::<Vec<_>>();
    chunks_by_block
        .iter()
        .map(|(block, positions)| (*block, kept(positions)))
        .filter(|(_, kept)| !kept.is_empty())
        .collect()
}
