//! Random draws that are a function of a seed and a purpose, on every machine.

/// Bytes that are drawn at once for small draws.
const BUFFER_BYTES: usize = 4096;

/// A stream of draws: the extendable output of BLAKE3.
pub struct Draws {
    stream: blake3::OutputReader,
    buffer: [u8; BUFFER_BYTES],
    at: usize,
}

impl Draws {
    /// Creates an independent stream for each seed and purpose.
    pub fn new(seed: u64, purpose: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("nuthatch 2026 benches corpus");
        hasher.update(&seed.to_le_bytes()).update(purpose.as_bytes());
        Self { stream: hasher.finalize_xof(), buffer: [0; BUFFER_BYTES], at: BUFFER_BYTES }
    }

    /// Fills `bytes` with noise that does not compress.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.stream.fill(bytes);
    }

    /// This many bytes of noise.
    pub fn noise(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.fill(&mut bytes);
        bytes
    }

    pub fn number(&mut self) -> u64 {
        if self.at == BUFFER_BYTES {
            self.stream.fill(&mut self.buffer);
            self.at = 0;
        }
        let mut eight = [0; 8];
        eight.copy_from_slice(&self.buffer[self.at..self.at + 8]);
        self.at += 8;
        u64::from_le_bytes(eight)
    }

    /// A number below `bound`, which must not be zero. The modulo bias is negligible.
    pub fn below(&mut self, bound: usize) -> usize {
        (self.number() % bound as u64) as usize
    }

    /// A number from `least` to `most`, both included.
    pub fn between(&mut self, least: usize, most: usize) -> usize {
        least + self.below(most - least + 1)
    }

    /// A number in `0.0..1.0`.
    pub fn unit(&mut self) -> f64 {
        (self.number() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// A number whose logarithm is normally distributed (Box and Muller 1958).
    pub fn log_normal(&mut self, mean: f64, deviation: f64) -> f64 {
        let radius = (-2.0 * (1.0 - self.unit()).ln()).sqrt();
        let angle = std::f64::consts::TAU * self.unit();
        (mean + deviation * radius * angle.cos()).exp()
    }

    /// A random element of a non-empty slice.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }

    /// Samples up to `count` elements without replacement.
    pub fn sample<T: Clone>(&mut self, from: &[T], count: usize) -> Vec<T> {
        let mut all = from.to_vec();
        let count = count.min(all.len());
        for index in 0..count {
            let other = self.between(index, all.len() - 1);
            all.swap(index, other);
        }
        all.truncate(count);
        all
    }
}
