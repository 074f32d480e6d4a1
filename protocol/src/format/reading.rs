//! A manifest's record of how its files were read: from a file system snapshot, or live.

use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, PathProblem};
use crate::codec;

/// The tag among the extensions of a manifest.
const TAG: u32 = 18;
/// All extensions of a manifest must fit in 64 KiB, of which the exclusions may take 48.
const BYTES_MAX: usize = 15 << 10;

/// The way in which a source, or a volume or file in it, was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// Its path, for people: bytes that are not UTF-8 are replaced.
    pub path: String,
    /// [`Self::LIVE`], [`Self::REFLINK`], or the kind of snapshot, such as `btrfs`.
    pub method: String,
    /// The reason why it was read live, or else empty.
    pub reason: String,
}

impl Reading {
    /// The files were read one by one, while programs could write to them.
    pub const LIVE: &str = "live";
    /// One file was read from a copy that shares its blocks.
    pub const REFLINK: &str = "reflink";
}

impl Manifest {
    /// The recorded readings. `None` if the backup did not try to take file system snapshots.
    pub fn readings(&self) -> Option<Vec<Reading>> {
        self.more.read("readings", TAG).ok().flatten()
    }

    /// Records as many of the readings as fit.
    pub fn set_readings(&mut self, readings: &[Reading]) {
        let mut bytes = 0;
        let fits = |reading: &&Reading| {
            bytes += codec::encode(reading).len();
            bytes <= BYTES_MAX
        };
        if !readings.is_empty() {
            self.more.set(TAG, &readings.iter().take_while(fits).collect::<Vec<_>>());
        }
    }
}

impl PathProblem {
    /// The reason of a torn file. Readers recognise it by its first words, which all releases have written.
    pub const TORN: &str = "it changed while it was being read; the backup contains the data as it was read";

    /// The first words, in all releases, of the reason of an entry that was stored without all its extended attributes.
    pub const LOST_XATTRS: &str = "its extended attributes were not backed up";

    /// Whether the contents were stored, and only attributes are missing.
    pub fn is_about_attributes(&self) -> bool {
        self.reason.starts_with(Self::LOST_XATTRS)
    }

    /// Whether the file was stored although it changed while it was read.
    pub fn is_torn(&self) -> bool {
        self.reason.starts_with("it changed while it was ")
    }
}
