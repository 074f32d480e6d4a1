//! Verifies by a second reading that the stored content of a file is what its start was at one moment.
//!
//! That is needed for a file that grew while it was read, because a database grows and is rewritten at the same time,
//! and for one whose timestamps may hide a write. The bytes are hashed while they are read, and read once more
//! afterwards. If both readings agree, the stored content is exactly what the start of the file was between them.

use std::io;

use env::files::SourceFile;

/// The number of bytes that one call of [`SecondReading::step`] reads.
const STEP_BYTES: usize = 1 << 20;
/// The total length of holes above which a file is not verified, because holes are hashed as zeros.
const HOLES_BYTES_MAX: u64 = 4 << 30;

/// The hash of the first reading of a file.
#[derive(Default)]
pub struct FirstReadingHash {
    hasher: blake3::Hasher,
    hole_bytes: u64,
}

impl FirstReadingHash {
    /// Adds the next bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
    }

    /// Adds a hole. Returns false if the file has too many holes to be verified.
    pub fn add_hole(&mut self, len: u64) -> bool {
        self.hole_bytes = self.hole_bytes.saturating_add(len);
        self.hole_bytes <= HOLES_BYTES_MAX
            && io::copy(&mut io::Read::take(io::repeat(0), len), &mut self.hasher).is_ok()
    }

    pub fn finish(&self) -> ContentHash {
        ContentHash { hash: self.hasher.finalize(), len: self.hasher.count() }
    }
}

/// The hash and the length of a whole reading.
#[derive(Clone, Copy)]
pub struct ContentHash {
    hash: blake3::Hash,
    len: u64,
}

impl ContentHash {
    pub fn start_second_reading(&self, file: &mut dyn SourceFile) -> SecondReading {
        file.seek(0);
        let buffer = vec![0; usize::try_from(self.len).unwrap_or(STEP_BYTES).min(STEP_BYTES)];
        SecondReading { first_hash: self.hash, remaining_bytes: self.len, hasher: blake3::Hasher::new(), buffer }
    }

    /// Whether a file still starts with the bytes of the reading.
    pub fn matches(&self, file: &mut dyn SourceFile) -> bool {
        let mut reading = self.start_second_reading(file);
        loop {
            if let Some(readings_agree) = reading.step(file) {
                return readings_agree;
            }
        }
    }
}

/// The second reading of a file.
pub struct SecondReading {
    first_hash: blake3::Hash,
    remaining_bytes: u64,
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
}

impl SecondReading {
    /// Reads the next part of the file. Returns `None` while more remains, and then whether both readings agree. A read
    /// error or an early end counts as a difference.
    pub fn step(&mut self, file: &mut dyn SourceFile) -> Option<bool> {
        if self.remaining_bytes == 0 {
            return Some(self.hasher.finalize() == self.first_hash);
        }
        let read_len = usize::try_from(self.remaining_bytes).unwrap_or(STEP_BYTES).min(STEP_BYTES);
        match file.read(&mut self.buffer[..read_len]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return Some(false),
            Ok(len) => {
                self.hasher.update(&self.buffer[..len]);
                self.remaining_bytes -= len as u64;
            }
        }
        None
    }
}
