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
    /// The amount of this measure to record, with the part of it that is unusual. Returns `None` if the amount is too
    /// small to matter. `usual` is `None` while nothing is known about the series, and then nothing is unusual.
    pub(super) fn judge(&self, measure: Measure, usual: Option<u64>) -> Option<ChangeAmount> {
        let (seen, replaced, notable) = match measure {
            Measure::EncryptedFiles => {
                let FileCounts { all, encrypted } = self.files;
                // Each replaced file has lost a chunk, which the orchestrator sees for itself.
                let replaced = if self.is_count_comparable { encrypted.min(self.lost_chunks) } else { 0 };
                (encrypted, replaced, notable_encrypted_files(all))
            }
            Measure::WipedChunks => {
                // Deleting a directory to save space must save it.
                let replaced = self.wiped_chunks.min(self.gained_chunks);
                (replaced, replaced, NOTABLE_WIPED_CHUNKS)
            }
        };
        let is_unusual = replaced >= notable && usual.is_some_and(|usual| !is_similar(usual, replaced));
        // Beside the hold of another series, even one encrypted file shows that an attack has reached this one.
        let has_encrypted_file = measure == Measure::EncryptedFiles && replaced > 0;
        (has_encrypted_file || is_similar(seen, notable))
            .then_some(ChangeAmount { seen, unusual: if is_unusual { replaced } else { 0 } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts of files in one backup, and the usual number of encrypted ones.
    struct Files {
        all: u64,
        encrypted: u64,
        lost: u64,
        usual: Option<u64>,
    }

    fn unusual_files(Files { all, encrypted, lost, usual }: Files) -> u64 {
        let files = FileCounts { all, encrypted };
        let change = PartialChange { files, is_count_comparable: true, lost_chunks: lost, ..PartialChange::default() };
        change.judge(Measure::EncryptedFiles, usual).unwrap_or_default().unusual
    }

    #[test]
    fn encrypted_files_are_unusual_if_they_are_many_and_new_for_the_series() {
        assert_eq!(unusual_files(Files { all: 100_000, encrypted: 200, lost: 200, usual: Some(0) }), 200);
        assert_eq!(
            unusual_files(Files { all: 10, encrypted: 10, lost: 10, usual: Some(0) }),
            10,
            "they are few, but most"
        );
        assert_eq!(unusual_files(Files { all: 1000, encrypted: 10, lost: 10, usual: Some(0) }), 0);
        assert_eq!(
            unusual_files(Files { all: 1000, encrypted: 200, lost: 3, usual: Some(0) }),
            0,
            "the orchestrator sees no such loss"
        );
        assert_eq!(
            unusual_files(Files { all: 1000, encrypted: 200, lost: 200, usual: Some(150) }),
            0,
            "an encrypted folder is in daily use"
        );
        assert_eq!(unusual_files(Files { all: 1000, encrypted: 200, lost: 200, usual: None }), 0);
    }

    #[test]
    fn a_few_encrypted_files_are_recorded_if_they_have_replaced_data() {
        let files = FileCounts { all: 3, encrypted: 2 };
        for (lost_chunks, expected) in [(2, Some(ChangeAmount { seen: 2, unusual: 0 })), (0, None)] {
            let change = PartialChange { files, is_count_comparable: true, lost_chunks, ..PartialChange::default() };
            assert_eq!(change.judge(Measure::EncryptedFiles, Some(0)), expected);
        }
    }

    #[test]
    fn the_first_count_after_an_upgrade_is_never_unusual() {
        let files = FileCounts { all: 1000, encrypted: 200 };
        let change = PartialChange { files, lost_chunks: 200, ..PartialChange::default() };
        assert_eq!(change.judge(Measure::EncryptedFiles, Some(0)), Some(ChangeAmount { seen: 200, unusual: 0 }));
    }
}
