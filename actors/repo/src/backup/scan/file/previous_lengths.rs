//! Compares the lengths of a modified file's chunks with those in the parent snapshot.
//!
//! They predict the next boundary. Checking that reads a few bytes, whereas a scan reads the whole chunk (RapidCDC; Ni
//! and Jiang, 2019). A prediction can pass over a boundary that an edit has created. A backup without this parent then
//! cuts that one chunk differently, and stores it again.
//!
//! They also tell an edit from a replacement. Boundaries depend on the content, so an edited chunk keeps about its
//! length, and a file that is compressed or encrypted anew has unrelated lengths.

use std::collections::VecDeque;

/// Shorter chunks are cheap to scan.
const PREDICTED_BYTES_MIN: usize = 64 << 10;
/// The number of lengths that are kept, which covers the look-ahead even with chunks of the smallest size.
const LENGTHS_MAX: usize = 2048;
/// Two lengths are similar if they differ by at most one part in this many. Under 1% of unrelated chunks are.
const SIMILAR_DIVISOR: usize = 256;

/// The relation of a chunk to the one that the parent has in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Likeness {
    Unrelated,
    /// It is that chunk or an edit of it.
    Whole,
    /// The parent has small chunks there, whose list does not show where the whole ones ended.
    Split,
}

/// A whole chunk, or the unread rest of consecutive split ones.
#[derive(Clone, Copy)]
struct PreviousLength {
    len: usize,
    is_split: bool,
}

/// The previous lengths of the chunks around the read position, in order.
#[derive(Default)]
pub struct PreviousLengths {
    lengths: VecDeque<PreviousLength>,
    /// The index of the chunk that is expected next.
    next_index: usize,
    /// Whether the last chunk was similar to the expected one.
    was_last_similar: bool,
}

impl PreviousLengths {
    /// Appends the length of the parent's next chunk.
    pub fn push_whole(&mut self, len: usize) {
        self.push(PreviousLength { len, is_split: false });
    }

    /// Appends the length of the parent's next list of small chunks.
    pub fn push_split(&mut self, len: usize) {
        let has_unread_length = self.next_index < self.lengths.len();
        match self.lengths.back_mut().filter(|last| last.is_split && has_unread_length) {
            Some(last) => last.len = last.len.saturating_add(len),
            None => self.push(PreviousLength { len, is_split: true }),
        }
    }

    fn push(&mut self, length: PreviousLength) {
        if self.lengths.len() == LENGTHS_MAX {
            self.lengths.pop_front();
            self.next_index = self.next_index.saturating_sub(1);
        }
        self.lengths.push_back(length);
    }

    /// The likely length of the next chunk.
    pub fn predict_next(&self) -> Option<usize> {
        let next = self.lengths.get(self.next_index).filter(|next| !next.is_split)?;
        Some(next.len).filter(|len| *len >= PREDICTED_BYTES_MIN)
    }

    /// Moves past a chunk that was cut. A length that is not content-defined, such as the rest of a file, proves less.
    pub fn advance(&mut self, len: usize, is_content_defined: bool) -> Likeness {
        if let Some(split) = self.lengths.get_mut(self.next_index).filter(|next| next.is_split) {
            split.len = split.len.saturating_sub(len);
            // Edits may have shortened the split chunks a little.
            self.next_index += usize::from(split.len < len / 8);
            self.was_last_similar = true;
            return Likeness::Split;
        }

        let is_similar = |previous: &PreviousLength| previous.len.abs_diff(len) <= len / SIMILAR_DIVISOR;
        let expected = self.lengths.get(self.next_index).copied().filter(is_similar);
        let was_last_similar = std::mem::replace(&mut self.was_last_similar, expected.is_some());
        let Some(expected) = expected else {
            // Lengths rarely repeat, so the closest one finds the position again after an insertion or a deletion.
            let candidates = (self.next_index..self.lengths.len()).chain(0..self.next_index);
            let whole_candidates = candidates.filter(|index| !self.lengths[*index].is_split);
            let closest = whole_candidates.min_by_key(|index| self.lengths[*index].len.abs_diff(len));
            let matching_index = closest.filter(|index| is_similar(&self.lengths[*index]));
            self.next_index = (matching_index.unwrap_or(self.next_index) + 1).min(self.lengths.len());
            return Likeness::Unrelated;
        };

        self.next_index += 1;
        // One similar length may be chance, so something must confirm it.
        let is_exact = is_content_defined && expected.len == len;
        if is_exact || was_last_similar { Likeness::Whole } else { Likeness::Unrelated }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length of the parent's chunk with this number. Neighbours are not similar.
    fn len_of(number: usize) -> usize {
        PREDICTED_BYTES_MIN + 1000 * number
    }

    fn previous(count: usize) -> PreviousLengths {
        let mut previous = PreviousLengths::default();
        for number in 0..count {
            previous.push_whole(len_of(number));
        }
        previous
    }

    #[test]
    fn prediction_follows_edits_insertions_and_deletions() {
        let mut previous = previous(10);
        assert_eq!(previous.predict_next(), Some(len_of(0)));

        // The first chunk has a new length, and two chunks were inserted after it.
        previous.advance(1, true);
        assert_eq!(previous.predict_next(), Some(len_of(1)));
        previous.advance(2, true);
        previous.advance(3, true);
        previous.advance(len_of(1), true);
        assert_eq!(previous.predict_next(), Some(len_of(2)));

        // Five chunks were deleted, and a row was added to the next.
        previous.advance(len_of(7) + 90, true);
        assert_eq!(previous.predict_next(), Some(len_of(8)));
        previous.advance(len_of(9), true);
        previous.advance(4, true);
        assert_eq!(previous.predict_next(), None);
    }

    #[test]
    fn one_similar_length_is_no_sign_of_an_edit() {
        let mut previous = previous(7);
        previous.push_split(len_of(20));
        previous.push_split(len_of(20));
        previous.push_whole(len_of(8));
        let chunks = [
            (len_of(0), false, Likeness::Unrelated),
            (1, true, Likeness::Unrelated),
            (len_of(2), true, Likeness::Whole),
            (1, true, Likeness::Unrelated),
            (len_of(4) + 90, true, Likeness::Unrelated),
            (len_of(5) - 90, true, Likeness::Whole),
            (len_of(6) + 400, true, Likeness::Unrelated),
            (len_of(25), true, Likeness::Split),
            (len_of(14), true, Likeness::Split),
            (len_of(8) + 90, true, Likeness::Whole),
        ];
        for (number, (len, is_content_defined, likeness)) in chunks.into_iter().enumerate() {
            assert_eq!(previous.advance(len, is_content_defined), likeness, "chunk {number}");
        }
    }

    #[test]
    fn old_lengths_are_dropped_without_losing_the_position() {
        let mut previous = previous(LENGTHS_MAX);
        previous.advance(len_of(5), true);
        previous.push_whole(1);
        assert_eq!(previous.lengths.len(), LENGTHS_MAX);
        assert_eq!(previous.predict_next(), Some(len_of(6)));
    }
}
