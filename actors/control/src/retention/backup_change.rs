//! The difference between a snapshot and its predecessor, and whether earlier ones make it usual.

use protocol::replicated::{Measure, TreeSize};

use super::{
    measured::MeasuredSnapshot,
    thresholds::{NOTABLE_DIVISOR, TINY_SIZE, is_lost, is_similar},
};

/// The number of earlier changes that make a kind of change usual, so that one attack does not excuse the next.
const USUAL_COUNT: usize = 2;

/// The difference between a snapshot and its predecessor.
pub(super) struct BackupChange<'s, 'a> {
    pub before: &'s MeasuredSnapshot<'a>,
    pub after: &'s MeasuredSnapshot<'a>,
    /// The data that it has lost, without what the policy has excluded.
    pub lost: TreeSize,
    /// The files that it has replaced by ones that look encrypted.
    encrypted_files: u64,
    has_lost_most: bool,
    /// The lost bytes that new ones have taken the place of.
    replaced_bytes: u64,
}

impl<'s, 'a> BackupChange<'s, 'a> {
    /// The changes of a series, oldest first.
    pub fn all_of(series: &'s [MeasuredSnapshot<'a>]) -> Vec<Self> {
        series.iter().filter_map(|snapshot| Self::of(series, snapshot)).collect()
    }

    /// Returns `None` if the two were not compared, or the ledger has dropped the predecessor's record.
    pub fn of(series: &'s [MeasuredSnapshot<'a>], after: &'s MeasuredSnapshot<'a>) -> Option<Self> {
        let loss = after.loss().filter(|_| !after.adopts_new_defaults)?;
        let before = &series[series.binary_search_by_key(&loss.base, MeasuredSnapshot::sequence).ok()?];
        let lost = loss.size.minus(after.excluded_data());
        let encrypted_files = after.comparison.as_ref()?.amount(Measure::EncryptedFiles).seen.min(lost.chunks);
        let bytes = before.extent.size.bytes;
        let has_lost_most = is_lost(bytes, bytes.saturating_sub(lost.bytes));
        let gained = after.extent.size.minus(before.extent.size.minus(loss.size));
        let replaced_bytes = gained.bytes.min(lost.bytes);
        Some(Self { before, after, lost, encrypted_files, has_lost_most, replaced_bytes })
    }

    /// The sequence numbers of its two snapshots.
    pub fn sequences(&self) -> [u64; 2] {
        [self.before.sequence(), self.after.sequence()]
    }

    pub fn has_encrypted(&self) -> bool {
        self.encrypted_files > 0
    }

    /// Whether encrypted files explain a notable part of the loss. One that comes with a switch of branches does not.
    pub fn is_encryption(&self) -> bool {
        self.has_encrypted() && self.encrypted_files >= self.lost.chunks.div_ceil(NOTABLE_DIVISOR)
    }

    /// The `earlier` change that has encrypted most of the series, if this one has put unencrypted files in their place.
    pub fn replaced_encryption<'e>(&self, earlier: &'e [Self]) -> Option<&'e Self> {
        let is_deletion = is_lost(self.before.extent.size.chunks, self.after.extent.size.chunks);
        if !self.has_lost_most || is_deletion || self.has_encrypted() {
            return None;
        }
        earlier.iter().rfind(|change| change.has_lost_most).filter(|change| change.is_encryption())
    }

    pub fn has_encrypted_unusually(&self, earlier: &[Self]) -> bool {
        self.has_encrypted() && !is_usual(earlier, |usual| is_similar(usual.encrypted_files, self.encrypted_files))
    }

    pub fn has_lost_most_unusually(&self, earlier: &[Self]) -> bool {
        self.has_lost_most && !is_usual(earlier, |usual| usual.has_lost_most)
    }

    /// Whether new data is most of what is left, and a quarter of what there was. A missing disk brings no new data.
    pub fn has_replaced_unusually(&self, earlier: &[Self]) -> bool {
        let threshold = (self.after.extent.size.bytes / 2).max(self.before.extent.size.bytes / 4).max(TINY_SIZE.bytes);
        self.replaced_bytes > threshold
            && !is_usual(earlier, |usual| is_similar(usual.replaced_bytes, self.replaced_bytes))
    }

    /// The records of the largest `earlier` changes of each kind, which make the same changes usual as all of them do.
    pub fn records_showing_usual(earlier: &[Self]) -> Vec<u64> {
        let amounts: [fn(&Self) -> u64; 3] =
            [|change| change.encrypted_files, |change| change.has_lost_most.into(), |change| change.replaced_bytes];
        let mut needed = Vec::new();
        for amount in amounts {
            let mut sorted: Vec<&Self> = earlier.iter().collect();
            sorted.sort_by_key(|change| amount(change));
            needed.extend(sorted.into_iter().rev().take(USUAL_COUNT).flat_map(Self::sequences));
        }
        needed
    }
}

/// Whether a kind of change is usual, as that of a daily dump is. If there is only one earlier change, that decides.
fn is_usual(earlier: &[BackupChange<'_, '_>], is_alike: impl Fn(&BackupChange<'_, '_>) -> bool) -> bool {
    earlier.iter().filter(|change| is_alike(change)).count() >= earlier.len().clamp(1, USUAL_COUNT)
}
