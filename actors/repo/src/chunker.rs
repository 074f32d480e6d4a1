//! Content-defined chunking: FastCDC (Xia et al., 2020) with a separate gear table for each domain.
//!
//! Invariant: a chunk's end depends only on the bytes from its start, so equal data is cut at the same boundaries.

use fastcdc::v2020::{Normalization, cut_gear, select_masks};
use protocol::{limits, record::Chunker};

use crate::error::RepoError;

/// Finds where chunks end.
pub struct Cutter {
    gear: Box<[u64; 256]>,
    /// Each entry of `gear` shifted left by one: the algorithm rolls two bytes at a time.
    gear_shifted: Box<[u64; 256]>,
    min: usize,
    average: usize,
    max: usize,
    mask_strict: u64,
    mask_loose: u64,
}

impl Cutter {
    /// A cutter of these sizes; refuses sizes that FastCDC cannot cut by.
    pub fn new(chunker: &Chunker, gear: &[u64; 256]) -> Result<Self, RepoError> {
        let min = chunker.min as usize;
        let average = chunker.average as usize;
        let max = chunker.max as usize;
        let even = min.is_multiple_of(2) && average.is_multiple_of(2) && max.is_multiple_of(2);
        let known = (256..=4 << 20).contains(&average) && min >= 64 && max <= limits::CHUNK_BYTES_MAX;
        if !even || !known || min > average || average > max {
            return Err(RepoError::invalid(format!("the domain's chunk sizes are invalid: {min}, {average}, {max}")));
        }
        let (mask_strict, mask_loose) = select_masks(average, Normalization::Level1);
        let gear_shifted = Box::new(gear.map(|word| word << 1));
        Ok(Self { gear: Box::new(*gear), gear_shifted, min, average, max, mask_strict, mask_loose })
    }

    /// The longest chunk.
    pub fn max(&self) -> usize {
        self.max
    }

    /// The target average chunk size.
    pub fn average(&self) -> usize {
        self.average
    }

    /// The length of the first chunk of the non-empty `data`, or `None` if more is needed. `last` marks the end of
    /// input.
    pub fn cut(&self, data: &[u8], last: bool) -> Option<usize> {
        let (_, len) = cut_gear(
            data,
            self.min,
            self.average,
            self.max,
            self.mask_strict,
            self.mask_loose,
            self.mask_strict << 1,
            self.mask_loose << 1,
            &self.gear[..],
            &self.gear_shifted[..],
        );
        // A boundary within the data does not depend on the bytes that follow.
        (len < data.len() || len == self.max || last).then_some(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boundary_is_the_same_however_much_data_follows() {
        let mut noise = blake3::Hasher::new().finalize_xof();
        let gear: [u64; 256] = std::array::from_fn(|_| {
            let mut word = [0; 8];
            noise.fill(&mut word);
            u64::from_le_bytes(word)
        });
        let cutter = Cutter::new(&Chunker { min: 64, average: 256, max: 512 }, &gear).unwrap();
        let mut data = vec![0; 16 << 10];
        // The zeros at the end give chunks without a content-defined boundary.
        noise.fill(&mut data[..14 << 10]);
        let mut rest = &data[..];
        while rest.len() > cutter.max() {
            let len = cutter.cut(rest, true).unwrap();
            for available in 1..=cutter.max() {
                match cutter.cut(&rest[..available], false) {
                    Some(early) => assert_eq!(early, len, "with {available} bytes"),
                    // The scan takes two bytes at a time.
                    None => assert!(available < (len + 2).min(cutter.max()), "{available} bytes for a chunk of {len}"),
                }
            }
            rest = &rest[len..];
        }
    }
}
