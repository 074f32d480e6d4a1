//! Torn files, which were stored although they changed while they were being read. A client's report counts them, and
//! its commits name them.

use serde::{Deserialize, Serialize};

use super::Cause;
use crate::{codec, limits};

/// The numbers of torn files in a client's recent backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TornFiles {
    /// In the last backup by policy. That run also counts them among its problems.
    pub by_policy: u64,
    /// In later backups of named paths or with overrides.
    pub named: u64,
}

/// The files and directories that a backup has stored torn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TornPaths {
    /// Their keyed digests, which reveal no name.
    Listed(#[serde(deserialize_with = "codec::at_most::<{ limits::TORN_PATHS_MAX }, _, _>")] Vec<u64>),
    /// They are too many to list, so every path counts as torn.
    TooMany,
}

impl Default for TornPaths {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

impl TornPaths {
    /// The paths with these digests.
    pub fn of(mut digests: Vec<u64>) -> Self {
        digests.sort_unstable();
        digests.dedup();
        if digests.len() > limits::TORN_PATHS_MAX { Self::TooMany } else { Self::Listed(digests) }
    }

    /// Whether nothing is torn.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The paths that are torn in both.
    pub fn intersection(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::TooMany, paths) | (paths, Self::TooMany) => paths.clone(),
            (Self::Listed(own), Self::Listed(others)) => {
                Self::Listed(own.iter().copied().filter(|digest| others.contains(digest)).collect())
            }
        }
    }
}

impl Cause {
    /// A required file system snapshot could not be taken, or one became invalid while it was read.
    pub const FS_SNAPSHOT: Self = Self(40);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_paths_have_fixed_bytes_and_a_bound() {
        assert_eq!(codec::encode(&TornPaths::of(vec![300, 1, 300])), [0, 2, 1, 0xac, 2]);

        let too_many: Vec<u64> = (0..=limits::TORN_PATHS_MAX as u64).collect();
        assert_eq!(codec::encode(&TornPaths::of(too_many.clone())), [1]);
        assert!(codec::decode::<TornPaths>("paths", &codec::encode(&TornPaths::Listed(too_many))).is_err());
    }
}
