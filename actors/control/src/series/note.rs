//! The part of a manifest that says which backups its series is for. The client reads it to choose the next series.

use protocol::{
    codec::{self, blob::Blob, extensions::Extensions},
    format::manifest::Manifest,
    ids::SeriesId,
};
use serde::{Deserialize, Serialize};

/// The tag among the extensions of a manifest.
const TAG: u32 = 62;
/// Longer lists of sources are not recorded, because all extensions of a manifest must fit in 64 KiB.
const SOURCES_BYTES_MAX: usize = 8 << 10;
/// The most labels in a note, so that the rest of it takes less than 1 KiB.
pub(super) const LABELS_MAX: usize = 64;

/// The backups that a snapshot's series is for. This is a skippable extension of the manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesNote {
    /// The id that is derived from the backup's job and sources alone.
    pub derived: SeriesId,
    /// The sources as they were written. It is empty if no backup with more sources may continue the series.
    pub sources: Vec<Blob>,
    /// Whether a backup of the policy's sources has joined the series.
    pub is_of_policy: bool,
    /// Whether the backup had other exclusions than those of the policy.
    pub has_own_exclusions: bool,
    /// Whether the series began with fewer sources.
    pub is_extended: bool,
    /// The digests of the tags and exclusions that keep the series apart from others of the same sources.
    pub labels: Vec<u64>,
}

impl SeriesNote {
    /// The note in a manifest. Imports and some old snapshots have none.
    pub fn of(manifest: &Manifest) -> Option<Self> {
        manifest.more.read("manifest", TAG).ok().flatten()
    }

    /// The extensions of a manifest with this note.
    pub fn extensions(mut self) -> Extensions {
        if codec::encode(&self.sources).len() > SOURCES_BYTES_MAX {
            self.sources.clear();
        }
        let mut extensions = Extensions::default();
        extensions.set(TAG, &self);
        extensions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_has_the_bytes_of_the_specification() {
        let note = SeriesNote {
            derived: SeriesId([7; 16]),
            sources: vec![Blob(b"/a".to_vec())],
            is_of_policy: true,
            has_own_exclusions: false,
            is_extended: true,
            labels: vec![300],
        };
        let bytes = [&[7; 16][..], b"\x01\x02/a\x01\x00\x01\x01\xac\x02"].concat();
        assert_eq!(note.clone().extensions().get(62), Some(&bytes[..]));

        let long = SeriesNote { sources: vec![Blob(vec![b'a'; 100]); 100], ..note };
        assert!(codec::encode(&long.extensions()).len() < 100);
    }
}
