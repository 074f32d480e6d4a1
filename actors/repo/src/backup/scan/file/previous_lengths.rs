//! Predicts the length of a modified file's next chunk from the lengths that its chunks had in the parent snapshot.
//!
//! Checking a predicted boundary reads a few bytes, whereas a scan reads the whole chunk (RapidCDC; Ni and Jiang,
//! 2019). A prediction can pass over a boundary that an edit has created. A backup without this parent then cuts
//! that one chunk differently, and stores it again.

use std::collections::VecDeque;

/// Shorter chunks are cheap to scan.
const PREDICTED_BYTES_MIN: usize = 64 << 10;
/// The number of lengths that are kept, which covers the look-ahead even with chunks of the smallest size.
const LENGTHS_MAX: usize = 2048;

/// The previous lengths of the chunks around the read position, in order.
#[derive(Default)]
pub struct PreviousLengths {
    lengths: VecDeque<usize>,
    /// The index of the chunk that is expected next.
    next_index: usize,
}

impl PreviousLengths {
    /// Appends the length of the parent's next chunk.
    pub fn push(&mut self, len: usize) {
        if self.lengths.len() == LENGTHS_MAX {
            self.lengths.pop_front();
            self.next_index = self.next_index.saturating_sub(1);
        }
        self.lengths.push_back(len);
    }

    /// The likely length of the next chunk.
    pub fn predict_next(&self) -> Option<usize> {
        self.lengths.get(self.next_index).copied().filter(|len| *len >= PREDICTED_BYTES_MIN)
    }

    /// Moves past a chunk that was cut. Lengths rarely repeat, so a known one finds the position again after an edit.
    pub fn advance(&mut self, len: usize) {
        let mut candidates = (self.next_index..self.lengths.len()).chain(0..self.next_index);
        let matching_index = candidates.find(|index| self.lengths[*index] == len);
        self.next_index = (matching_index.unwrap_or(self.next_index) + 1).min(self.lengths.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: usize = PREDICTED_BYTES_MIN;

    fn previous(count: usize) -> PreviousLengths {
        let mut previous = PreviousLengths::default();
        for number in 0..count {
            previous.push(BASE + number);
        }
        previous
    }

    #[test]
    fn prediction_follows_edits_insertions_and_deletions() {
        let mut previous = previous(10);
        assert_eq!(previous.predict_next(), Some(BASE));

        // The first chunk has a new length, and two chunks were inserted after it.
        previous.advance(1);
        assert_eq!(previous.predict_next(), Some(BASE + 1));
        previous.advance(2);
        previous.advance(3);
        previous.advance(BASE + 1);
        assert_eq!(previous.predict_next(), Some(BASE + 2));

        // Five chunks were deleted.
        previous.advance(BASE + 7);
        assert_eq!(previous.predict_next(), Some(BASE + 8));
        previous.advance(BASE + 9);
        previous.advance(4);
        assert_eq!(previous.predict_next(), None);
    }

    #[test]
    fn old_lengths_are_dropped_without_losing_the_position() {
        let mut previous = previous(LENGTHS_MAX);
        previous.advance(BASE + 5);
        previous.push(1);
        assert_eq!(previous.lengths.len(), LENGTHS_MAX);
        assert_eq!(previous.predict_next(), Some(BASE + 6));
    }
}
