//! The state of an index lookup: the chunks that it needs, and those found so far.

use std::collections::BTreeMap;

use protocol::{format::index::IndexObject, ids::ChunkId};

use super::{
    Home,
    segments::{Named, Origin},
};

/// Chunks that are looked up together.
pub(super) struct Wanted<'a> {
    ids: &'a [ChunkId],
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
    pub fn new(ids: &'a [ChunkId], all: bool) -> Self {
        let mut open: Vec<usize> = (0..ids.len()).collect();
        open.sort_unstable_by_key(|number| ids[*number]);
        Self { ids, open, all, takes_anything: false, found: vec![Vec::new(); ids.len()] }
    }

    /// The chunk of this number.
    pub fn id(&self, number: usize) -> &'a ChunkId {
        &self.ids[number]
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

    /// The chunks that are still wanted.
    pub fn open(&self) -> impl Iterator<Item = &'a ChunkId> {
        self.open.iter().map(|number| &self.ids[*number])
    }

    /// Groups the wanted chunks by the blocks of the segment that may contain them.
    pub fn by_block(&mut self, named: &Named, segment: &IndexObject) -> BTreeMap<usize, Vec<usize>> {
        if !self.all {
            self.open.retain(|number| self.found[*number].is_empty());
        }
        let mut blocks: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        // A large index has hundreds of segments, each for a narrow range of ids.
        for &number in self.open.iter().filter(|number| named.may_have(&self.ids[**number])) {
            for block in segment.blocks_of_chunk(&self.ids[number]) {
                blocks.entry(block).or_default().push(number);
            }
        }
        blocks
    }

    /// Records a location.
    pub fn found(&mut self, number: usize, home: Home, origin: Origin) {
        if self.all || self.found[number].is_empty() {
            self.found[number].push((home, origin));
        }
    }
}
