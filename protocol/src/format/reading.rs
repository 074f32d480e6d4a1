//! A manifest's record of how its files were read: from a file system snapshot, or live.

use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, PathProblem};
use crate::codec;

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
    /// Records as many of the readings as fit.
    pub fn set_readings(&mut self, readings: &[Reading]) {
        let mut bytes = 0;
        let fits = |reading: &&Reading| {
            bytes += codec::encode(reading).len();
            bytes <= BYTES_MAX
        };
        if !readings.is_empty() {
            self.readings = Some(readings.iter().take_while(fits).cloned().collect());
        }
    }
}

/// The effect of a problem on its entry. A manifest stores it as the first words of the reason, which never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    /// The entry could not be read. Its reason has no fixed words.
    Unreadable,
    /// The file was stored although it changed while it was read.
    Torn,
    /// The contents were stored, and only extended attributes are missing.
    LostAttributes,
}

impl PathProblem {
    /// The reason of an ordinary torn file.
    pub const TORN: &str = "it changed while it was being read; the backup contains the data as it was read";
    /// The first words of the reason of [`ProblemKind::LostAttributes`].
    pub const LOST_XATTRS: &str = "its extended attributes were not backed up";
    const KIND_PREFIXES: [(&str, ProblemKind); 2] =
        [("it changed while it was ", ProblemKind::Torn), (Self::LOST_XATTRS, ProblemKind::LostAttributes)];

    /// Decodes the kind, whichever release has stored the problem.
    pub fn kind(&self) -> ProblemKind {
        let known = Self::KIND_PREFIXES.into_iter().find(|(prefix, _)| self.reason.starts_with(prefix));
        known.map_or(ProblemKind::Unreadable, |(_, kind)| kind)
    }

    /// Whether its kind is [`ProblemKind::LostAttributes`].
    pub fn is_about_attributes(&self) -> bool {
        self.kind() == ProblemKind::LostAttributes
    }

    /// Whether its kind is [`ProblemKind::Torn`].
    pub fn is_torn(&self) -> bool {
        self.kind() == ProblemKind::Torn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_reasons_keep_their_kinds() {
        for (reason, kind) in [
            (PathProblem::TORN, ProblemKind::Torn),
            ("it changed while it was in use, and this backup leaves out its journal; back up both", ProblemKind::Torn),
            ("its extended attributes were not backed up in full", ProblemKind::LostAttributes),
            ("Permission denied (os error 13)", ProblemKind::Unreadable),
            ("cannot read \"it changed while it was open\"", ProblemKind::Unreadable),
        ] {
            assert_eq!(PathProblem { path: "/a".into(), reason: reason.into() }.kind(), kind, "{reason}");
        }
    }
}
