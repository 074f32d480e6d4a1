//! The table of a spool, which maps ranges of objects to memory or to positions in a file.
//!
//! Invariant: the ranges of an object do not overlap.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use env::cache::TemporaryFile;

/// The number of ranges at which the table starts again, and then takes about 40 MB.
const RANGES_MAX: usize = 256 << 10;

/// The location of spooled bytes.
#[derive(Clone)]
pub enum SpoolBacking {
    Memory(Bytes),
    File(Arc<dyn TemporaryFile>, u64),
}

/// A range of an object that is either spooled in one piece, or not at all.
pub struct SpoolPart {
    pub range: Range<u64>,
    pub backing: Option<SpoolBacking>,
}

impl SpoolPart {
    pub fn len(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    /// Returns None for a gap, and if the file cannot be read.
    pub fn load(&self) -> Option<Bytes> {
        match self.backing.as_ref()? {
            SpoolBacking::Memory(bytes) => Some(bytes.slice(..self.len())),
            SpoolBacking::File(file, position) => {
                let mut bytes = vec![0; self.len()];
                file.read_at(*position, &mut bytes).ok()?;
                Some(bytes.into())
            }
        }
    }
}

pub struct SpooledRanges<K> {
    /// The end and the location of each range, by its object and start.
    by_start: BTreeMap<(K, u64), (u64, SpoolBacking)>,
    /// The ranges that were put into memory, oldest first. One that has been removed still counts until it is evicted.
    in_memory: VecDeque<(K, Range<u64>)>,
    memory_bytes: usize,
    pub has_evicted: bool,
}

impl<K> Default for SpooledRanges<K> {
    fn default() -> Self {
        Self { by_start: BTreeMap::new(), in_memory: VecDeque::new(), memory_bytes: 0, has_evicted: false }
    }
}

impl<K: Copy + Ord> SpooledRanges<K> {
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Divides a range into spooled parts and the gaps between them.
    pub fn split_into_parts(&self, object: K, range: Range<u64>) -> Vec<SpoolPart> {
        let mut parts = Vec::new();
        let mut offset = range.start;
        for (spooled, backing) in self.overlapping(object, &range) {
            if offset < spooled.start {
                parts.push(SpoolPart { range: offset..spooled.start, backing: None });
                offset = spooled.start;
            }
            let skipped = offset - spooled.start;
            let backing = match backing {
                SpoolBacking::Memory(bytes) => SpoolBacking::Memory(bytes.slice(skipped as usize..)),
                SpoolBacking::File(file, position) => SpoolBacking::File(file.clone(), position + skipped),
            };
            let end = spooled.end.min(range.end);
            parts.push(SpoolPart { range: offset..end, backing: Some(backing) });
            offset = end;
        }
        if offset < range.end {
            parts.push(SpoolPart { range: offset..range.end, backing: None });
        }
        parts
    }

    /// The spooled ranges that have a byte of `range`, in order.
    fn overlapping(&self, object: K, range: &Range<u64>) -> Vec<(Range<u64>, &SpoolBacking)> {
        let before_end = self.by_start.range((object, 0)..(object, range.end)).rev();
        let spooled = before_end.map(|((_, start), (end, backing))| (*start..*end, backing));
        let mut overlapping: Vec<_> =
            spooled.take_while(|(spooled_range, _)| spooled_range.end > range.start && !range.is_empty()).collect();
        overlapping.reverse();
        overlapping
    }

    /// Adds a range in place of those that it overlaps.
    pub fn insert(&mut self, object: K, range: Range<u64>, backing: SpoolBacking) {
        if range.is_empty() {
            return;
        }
        // Forgetting everything bounds the table's memory, and only costs repeated downloads.
        if self.by_start.len().max(self.in_memory.len()) >= RANGES_MAX {
            *self = Self::default();
        }
        self.remove(object, range.clone());
        if let SpoolBacking::Memory(bytes) = &backing {
            self.memory_bytes += bytes.len();
            self.in_memory.push_back((object, range.clone()));
        }
        self.by_start.insert((object, range.start), (range.end, backing));
    }

    /// Removes the ranges that have a byte of `range`.
    pub fn remove(&mut self, object: K, range: Range<u64>) {
        let starts: Vec<u64> = self.overlapping(object, &range).iter().map(|(spooled, _)| spooled.start).collect();
        for start in starts {
            self.by_start.remove(&(object, start));
        }
    }

    /// Drops the oldest ranges in memory until the rest fit into `bytes_max`.
    pub fn evict_from_memory(&mut self, bytes_max: usize) {
        while self.memory_bytes > bytes_max
            && let Some((object, range)) = self.in_memory.pop_front()
        {
            self.memory_bytes -= (range.end - range.start) as usize;
            self.has_evicted = true;
            self.remove(object, range);
        }
    }
}
