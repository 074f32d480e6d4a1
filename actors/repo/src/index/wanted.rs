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

    /// Whether a location of this chunk is still wanted.
    pub fn needs(&self, number: usize) -> bool {
        self.all || self.found[number].is_empty()
    }

    /// Ends the search for the chunks that have been found.
    pub fn close_found(&mut self) {
        self.open.retain(|number| self.all || self.found[*number].is_empty());
    }

    /// The wanted chunks in a segment's range of ids. A large index has hundreds of segments with narrow ranges.
    pub fn in_range_of(&self, named: &Named) -> &[usize] {
        let start = self.open.partition_point(|number| self.ids[*number].leading() < named.first);
        let rest = &self.open[start..];
        &rest[..rest.partition_point(|number| self.ids[*number].leading() <= named.last)]
    }

    /// Groups the wanted chunks by the blocks of the segment that may contain them.
    pub fn by_block(&self, named: &Named, segment: &IndexObject) -> Questions {
        let mut blocks = Questions::new();
        for &number in self.in_range_of(named) {
            for block in segment.blocks_of_chunk(&self.ids[number]) {
                blocks.entry(block).or_default().push(number);
            }
        }
        blocks
    }

    /// Records a location.
    pub fn found(&mut self, number: usize, home: Home, origin: Origin) {
        if self.needs(number) {
            // Nearly every chunk has one location, and a lookup may be for many chunks.
            self.found[number].reserve_exact(1);
            self.found[number].push((home, origin));
        }
    }
}

/// The questions about the chunks that `keeps` accepts.
pub(super) fn select(questions: &Questions, keeps: impl Fn(usize) -> bool) -> Questions {
    let kept = |numbers: &[usize]| numbers.iter().copied().filter(|number| keeps(*number)).collect::<Vec<_>>();
    questions.iter().map(|(block, numbers)| (*block, kept(numbers))).filter(|(_, kept)| !kept.is_empty()).collect()
}
