//! The state of an index lookup: the chunks that it needs, and those found so far.

use std::collections::BTreeMap;

use protocol::{format::index::IndexObject, ids::ChunkId};

use super::{
    Home,
    segments::{Named, Origin},
};

/// The positions of wanted chunks, by the block of a segment that may contain them.
pub(super) type Questions = BTreeMap<usize, Vec<usize>>;

/// Chunks that are looked up together.
pub(super) struct Wanted<'a> {
    pub ids: &'a [ChunkId],
    /// The indexes into `ids` that are still being searched, sorted by id.
    open: Vec<usize>,
    /// Whether to find all locations of each chunk, or only the first.
    pub all: bool,
    /// Whether locations in suspect or damaged packs are accepted.
    pub takes_anything: bool,
    /// Each chunk's locations, in the order found.
    pub found: Vec<Vec<(Home, Origin)>>,
}

impl<'a> Wanted<'a> {
    pub fn new(ids: &'a [ChunkId], wants_all_locations: bool) -> Self {
        let mut unresolved: Vec<usize> = (0..ids.len()).collect();
        unresolved.sort_unstable_by_key(|position| ids[*position]);
        Self {
            ids,
            open: unresolved,
            all: wants_all_locations,
            takes_anything: false,
            found: vec![Vec::new(); ids.len()],
        }
    }

    /// The chunk of this number.
    pub fn id(&self, position: usize) -> &'a ChunkId {
        &self.ids[position]
    }

    /// Whether nothing more is wanted.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether some chunk has no location yet.
    pub fn misses(&self) -> bool {
        self.found.iter().any(Vec::is_empty)
    }

    /// Accepts suspect and damaged packs from now on.
    pub fn ask_again(&mut self) {
        self.takes_anything = true;
    }

    /// Whether a location of this chunk is still wanted.
    pub fn needs(&self, position: usize) -> bool {
        self.all || self.found[position].is_empty()
    }

    /// Ends the search for the chunks that have been found.
    pub fn close_found(&mut self) {
        self.open.retain(|position| self.all || self.found[*position].is_empty());
    }

    /// The wanted chunks in a segment's range of ids. A large index has hundreds of segments with narrow ranges.
    pub fn in_range_of(&self, listed: &Named) -> &[usize] {
        let start = self.open.partition_point(|position| self.ids[*position].leading() < listed.first);
        let rest = &self.open[start..];
        &rest[..rest.partition_point(|position| self.ids[*position].leading() <= listed.last)]
    }

    /// Groups the wanted chunks by the blocks of the segment that may contain them.
    pub fn by_block(&self, listed: &Named, segment: &IndexObject) -> Questions {
        let mut blocks = Questions::new();
        for &position in self.in_range_of(listed) {
            for block in segment.blocks_of_chunk(&self.ids[position]) {
                blocks.entry(block).or_default().push(position);
            }
        }
        blocks
    }

    /// Records a location.
    pub fn found(&mut self, position: usize, location: Home, origin: Origin) {
        if self.needs(position) {
            // Nearly every chunk has one location, and a lookup may be for many chunks.
            self.found[position].reserve_exact(1);
            self.found[position].push((location, origin));
        }
    }
}

/// The questions about the chunks that `should_keep` accepts.
pub(super) fn select(chunks_by_block: &Questions, should_keep: impl Fn(usize) -> bool) -> Questions {
    let kept =
        |positions: &[usize]| positions.iter().copied().filter(|position| should_keep(*position)).collect::<Vec<_>>();
    chunks_by_block
        .iter()
        .map(|(block, positions)| (*block, kept(positions)))
        .filter(|(_, kept)| !kept.is_empty())
        .collect()
}
