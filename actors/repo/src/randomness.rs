//! Recognizes compressed or encrypted data by short samples.

/// The length of a sample.
pub const SAMPLE_BYTES: usize = 256;
/// Random bytes have 162 different values in a sample, and almost never fewer than this. Text has under 100.
const RANDOM_VALUES_MIN: usize = 140;
/// The samples that stand for a chunk.
const SAMPLE_COUNT: usize = 8;

/// Whether a sample has about as many different values as random bytes.
pub fn is_random(sample: &[u8]) -> bool {
    let mut is_present = [false; 256];
    for byte in sample {
        is_present[usize::from(*byte)] = true;
    }
    is_present.into_iter().filter(|is_present| *is_present).count() >= RANDOM_VALUES_MIN
}

/// Whether evenly spread samples are all random. The id of a chunk depends on the answer, so the rule must not change.
pub fn is_random_throughout(data: &[u8]) -> bool {
    let part_len = data.len() / SAMPLE_COUNT;
    part_len >= SAMPLE_BYTES && data.chunks_exact(part_len).all(|part| is_random(&part[part_len - SAMPLE_BYTES..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_compressible_part_makes_a_chunk_worth_the_slower_level() {
        let mut data = vec![0; 10_000];
        blake3::Hasher::new().finalize_xof().fill(&mut data);
        assert!(is_random_throughout(&data) && !is_random_throughout(&data[..1000]));
        data[8000..9250].fill(b'a');
        assert!(!is_random_throughout(&data));
    }
}
