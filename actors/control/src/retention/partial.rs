//! Judges the replacement of a part of a series, such as the documents beside a photo library.
//!
//! The shape of a tree cannot tell ransomware from an upgrade, so directories whose data was all replaced only keep the
//! snapshot before them for a while. Files that have come to look encrypted, which only the client can count, hold it.
//!
//! Invariant: a snapshot is judged once, when it is measured, and its comparison records the result. Dropping the
//! records that showed what was usual therefore changes no hold.

use protocol::replicated::{ChangeAmount, FileCounts, Measure};

use super::thresholds::{is_similar, notable_encrypted_files};

/// The replaced chunks that are notable. A file of less than a chunk counts as one.
const NOTABLE_WIPED_CHUNKS: u64 = 200;

/// The difference between a snapshot and its predecessor.
#[derive(Debug, Clone, Copy, Default)]
pub struct PartialChange {
    /// The client's counts of the snapshot's files.
    pub files: FileCounts,
    /// Whether the client's count can be unusual. It cannot be if the predecessor has none.
    pub is_count_comparable: bool,
    /// The predecessor's file chunks that the snapshot lacks.
    pub lost_chunks: u64,
    /// Those of them in directories that have lost all their data.
    pub wiped_chunks: u64,
    /// The snapshot's file chunks that the predecessor lacks.
    pub gained_chunks: u64,
}

impl PartialChange {
    /// The amount of this measure that has replaced earlier data, and the least that is notable.
    pub(super) fn replaced_and_notable(&self, measure: Measure) -> (u64, u64) {
        match measure {
            Measure::EncryptedFiles => {
                // Each replaced file has lost a chunk, which the orchestrator sees for itself.
                let replaced = if self.is_count_comparable { self.files.encrypted.min(self.lost_chunks) } else { 0 };
                (replaced, notable_encrypted_files(self.files.all))
            }
            // Deleting a directory to save space must save it.
            Measure::WipedChunks => (self.wiped_chunks.min(self.gained_chunks), NOTABLE_WIPED_CHUNKS),
        }
    }

    /// The amount of this measure to record, unless it is too small to matter.
    pub(super) fn amount(&self, measure: Measure, is_unusual: bool) -> Option<ChangeAmount> {
        let (replaced, notable) = self.replaced_and_notable(measure);
        let seen = if measure == Measure::EncryptedFiles { self.files.encrypted } else { replaced };
        // Even one encrypted file shows when an attack has begun, and which jobs it has reached.
        let has_encrypted_file = measure == Measure::EncryptedFiles && replaced > 0;
        (has_encrypted_file || is_similar(seen, notable))
            .then_some(ChangeAmount { seen, unusual: if is_unusual { replaced } else { 0 } })
    }
}
