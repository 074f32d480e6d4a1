//! The part of a client's report that counts torn files: those that were stored although they changed while they were
//! being read.

use super::{Cause, ClientReport};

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
}
