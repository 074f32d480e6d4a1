//! Torn files, which were stored although they changed while they were being read. A client's report counts them, and
//! its commits name them.

use serde::{Deserialize, Serialize};

use super::{Cause, ClientReport};
use crate::{codec, limits};

/// The extension of a report that has the two counts.
const TAG: u32 = 16;

/// The numbers of torn files in a client's recent backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TornFiles {
    /// In the last backup by policy. That run also counts them among its problems.
    pub by_policy: u64,
    /// In later backups of named paths or with overrides.
    pub named: u64,
}

impl ClientReport {
    /// The numbers of torn files. Clients before 0.3.0 report none.
    pub fn torn_files(&self) -> TornFiles {
        let (by_policy, named) = self.more.read::<(u64, u64)>("report", TAG).ok().flatten().unwrap_or_default();
        TornFiles { by_policy, named }
    }

    /// The same report, with these numbers of torn files.
    pub fn with_torn_files(mut self, torn: TornFiles) -> Self {
        if torn == TornFiles::default() {
            self.more.remove(TAG)
        } else {
            self.more.set(TAG, &(torn.by_policy, torn.named))
        }
        self
    }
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
    fn counts_have_fixed_bytes_and_zeros_take_none() {
        let torn = TornFiles { by_policy: 1, named: 300 };
        let report = ClientReport::default().with_torn_files(torn);
        assert_eq!((report.more.get(16), report.torn_files()), (Some(&[1, 0xac, 2][..]), torn));
        assert_eq!(report.with_torn_files(TornFiles::default()), ClientReport::default());
    }

    #[test]
    fn torn_paths_have_fixed_bytes_and_a_bound() {
        assert_eq!(codec::encode(&TornPaths::of(vec![300, 1, 300])), [0, 2, 1, 0xac, 2]);

        let too_many: Vec<u64> = (0..=limits::TORN_PATHS_MAX as u64).collect();
        assert_eq!(codec::encode(&TornPaths::of(too_many.clone())), [1]);
        assert!(codec::decode::<TornPaths>("paths", &codec::encode(&TornPaths::Listed(too_many))).is_err());
    }
}
