//! A compact set of snapshots, because a search keeps one for every version that it finds.

const WORD_BITS: usize = u64::BITS as usize;

/// A set of positions in a list of snapshots, with one bit for each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotSet(Vec<u64>);

impl SnapshotSet {
    pub(super) fn insert(&mut self, position: usize) {
        self.grow_to_words(position / WORD_BITS + 1);
        self.0[position / WORD_BITS] |= 1 << (position % WORD_BITS);
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        self.grow_to_words(other.0.len());
        for (word, other) in self.0.iter_mut().zip(&other.0) {
            *word |= other;
        }
    }

    fn grow_to_words(&mut self, words: usize) {
        self.0.resize(self.0.len().max(words), 0);
    }

    /// The number of snapshots.
    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the snapshot at this position is in the set.
    pub fn contains(&self, position: usize) -> bool {
        self.0.get(position / WORD_BITS).is_some_and(|word| (word >> (position % WORD_BITS)) & 1 == 1)
    }

    /// The positions in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = usize> {
        (0..self.0.len() * WORD_BITS).filter(|position| self.contains(*position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_of_different_lengths_are_united() {
        let mut short = SnapshotSet::default();
        let mut long = SnapshotSet::default();
        short.insert(63);
        long.insert(200);
        long.insert(64);
        short.add_all(&long);
        assert_eq!(short.iter().collect::<Vec<_>>(), [63, 64, 200]);
        assert_eq!((short.count(), short.contains(0), short.contains(9000)), (3, false, false));
    }
}
