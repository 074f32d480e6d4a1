//! Content-defined chunking: FastCDC (Xia et al., 2020) with a separate gear table for each domain.
//!
//! Invariant: the boundary that a scan finds depends only on the bytes from the chunk's start, so equal data is cut at
//! the same boundaries.

use fastcdc::v2020::{Normalization, cut_gear, select_masks};
use protocol::{limits, record::Chunker};

use crate::error::RepoError;

/// The rolling hash depends on this many preceding bytes, so a scan can begin that far before any position.
const WINDOW_BYTES: usize = 64;

/// Finds where chunks end.
pub struct ChunkCutter {
    gear: Box<[u64; 256]>,
    /// Each entry of `gear` shifted left by one: the algorithm rolls two bytes at a time.
    gear_shifted: Box<[u64; 256]>,
    min_len: usize,
    average_len: usize,
    max_len: usize,
    mask_strict: u64,
    mask_loose: u64,
}

impl ChunkCutter {
    /// A cutter of these sizes; refuses sizes that FastCDC cannot cut by.
    pub fn new(chunker: &Chunker, gear: &[u64; 256]) -> Result<Self, RepoError> {
        let min = chunker.min as usize;
        let average = chunker.average as usize;
        let max = chunker.max as usize;
        // The rolling hash takes two bytes at a time.
        let are_even = min.is_multiple_of(2) && average.is_multiple_of(2) && max.is_multiple_of(2);
        let is_within_limits = (256..=4 << 20).contains(&average) && min >= 64 && max <= limits::CHUNK_BYTES_MAX;
        if !are_even || !is_within_limits || min > average || average > max {
            return Err(RepoError::invalid(format!("the domain's chunk sizes are invalid: {min}, {average}, {max}")));
        }
        let (mask_strict, mask_loose) = select_masks(average, Normalization::Level1);
        let gear_shifted = Box::new(gear.map(|word| word << 1));
        Ok(Self {
            gear: Box::new(*gear),
            gear_shifted,
            min_len: min,
            average_len: average,
            max_len: max,
            mask_strict,
            mask_loose,
        })
    }

    /// The longest chunk.
    pub fn max_len(&self) -> usize {
        self.max_len
    }

    /// The target average chunk size.
    pub fn average_len(&self) -> usize {
        self.average_len
    }

    /// The length of the first chunk of the non-empty `data`, or `None` if more is needed. `is_end_of_input` marks the
    /// end of input. `scanned_len` is the length of the data for which an earlier call returned `None`, or zero.
    pub fn first_chunk_len(&self, data: &[u8], scanned_len: usize, is_end_of_input: bool) -> Option<usize> {
        // The scan takes two bytes at a time, so it may have left out the last one.
        let resumed_boundary = self.resume_scan_at(data, scanned_len.saturating_sub(1));
        let len = resumed_boundary.unwrap_or_else(|| self.scan_for_boundary(data, self.min_len));
        // A boundary within the data does not depend on the bytes that follow.
        (len < data.len() || len == self.max_len || is_end_of_input).then_some(len)
    }

    /// Whether the content has a boundary after `len` bytes. An earlier one is not looked for, so this reads only a
    /// few bytes.
    pub fn is_boundary(&self, data: &[u8], len: usize) -> bool {
        // The scan takes two bytes at a time, so it needs two beyond `len` to find a boundary there.
        let Some(data) = data.get(..len + 2) else { return false };
        len < self.max_len && self.resume_scan_at(data, len) == Some(len)
    }

    /// The first boundary from `position` on, or the end of the scan. `None` if only a scan from the start can tell.
    fn resume_scan_at(&self, data: &[u8], position: usize) -> Option<usize> {
        // The scan takes two bytes at a time, so it starts at an even offset.
        let start = position.checked_sub(WINDOW_BYTES)? & !1;
        if start < self.min_len {
            return None;
        }
        // Before `position`, the hash lacks a part of its window and may match by accident.
        Some(self.scan_for_boundary(data, start)).filter(|len| *len >= position)
    }

    fn scan_for_boundary(&self, data: &[u8], start: usize) -> usize {
        let (_, len) = cut_gear(
            data,
            start,
            self.average_len,
            self.max_len,
            self.mask_strict,
            self.mask_loose,
            self.mask_strict << 1,
            self.mask_loose << 1,
            &self.gear[..],
            &self.gear_shifted[..],
        );
        len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cutter of small chunks, and data for it.
    fn sample() -> (ChunkCutter, Vec<u8>) {
        let mut noise = blake3::Hasher::new().finalize_xof();
        let gear: [u64; 256] = std::array::from_fn(|_| {
            let mut word = [0; 8];
            noise.fill(&mut word);
            u64::from_le_bytes(word)
        });
        let cutter = ChunkCutter::new(&Chunker { min: 64, average: 256, max: 512 }, &gear).unwrap();
        let mut data = vec![0; 16 << 10];
        // The zeros at the end give chunks without a content-defined boundary.
        noise.fill(&mut data[..14 << 10]);
        (cutter, data)
    }

    #[test]
    fn a_boundary_is_the_same_however_much_data_follows() {
        let (cutter, data) = sample();
        let mut rest = &data[..];
        while rest.len() > cutter.max_len() {
            let len = cutter.first_chunk_len(rest, 0, true).unwrap();
            for available in 1..=cutter.max_len() {
                if let Some(early) = cutter.first_chunk_len(&rest[..available], 0, false) {
                    assert_eq!(early, len, "with {available} bytes");
                    continue;
                }
                // The scan takes two bytes at a time.
                assert!(available < (len + 2).min(cutter.max_len()), "{available} bytes for a chunk of {len}");
                assert_eq!(
                    cutter.first_chunk_len(rest, available, false),
                    Some(len),
                    "resumed after {available} bytes"
                );
                assert_eq!(cutter.first_chunk_len(&rest[..available], available, true), Some(available));
            }
            rest = &rest[len..];
        }
    }

    #[test]
    fn only_a_content_defined_boundary_is_confirmed() {
        let (cutter, data) = sample();
        let mut rest = &data[..];
        let mut confirmed = 0;
        while rest.len() > cutter.max_len() {
            let len = cutter.first_chunk_len(rest, 0, true).unwrap();
            assert!((0..len).all(|earlier| !cutter.is_boundary(rest, earlier)));
            assert!(!cutter.is_boundary(rest, cutter.max_len()));
            assert!(!cutter.is_boundary(&rest[..len], len));
            confirmed += usize::from(cutter.is_boundary(rest, len));
            rest = &rest[len..];
        }
        assert!(confirmed > 20, "{confirmed}");
    }
}
