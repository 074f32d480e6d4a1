//! The thresholds at which a series has lost data, and at which that data is back.
//!
//! Holds apply them to the chunks that an orchestrator has measured, and readers to the files that a manifest counts.

use protocol::replicated::TreeSize;

/// The milliseconds of a day.
pub(crate) const DAY_MS: u64 = 86_400_000;
/// A kind of change is a habit if it was also seen this much earlier or later. A slow attack must not be one.
pub(crate) const HABIT_MS: u64 = 14 * DAY_MS;
/// The number of encrypted files that is notable however many files there are.
pub(super) const NOTABLE_ENCRYPTED_FILES: u64 = 20;
/// A series that was smaller than this by one measure loses nothing notable by that measure.
pub const TINY_SIZE: TreeSize = TreeSize { chunks: 20, bytes: 100_000 };
/// A change of less than one part in this many is ignored.
pub(super) const NOTABLE_DIVISOR: u64 = 20;

/// Whether a snapshot is too small for the replacement of its data to be notable.
pub fn is_tiny(size: TreeSize) -> bool {
    size.chunks < TINY_SIZE.chunks || size.bytes < TINY_SIZE.bytes
}

/// The number of encrypted files that is notable among `all` files: 20, or from 5 on if they are the majority.
pub fn notable_encrypted_files(all: u64) -> u64 {
    (all / 2 + 1).clamp(5, NOTABLE_ENCRYPTED_FILES)
}

/// Whether so little is left of an amount that it counts as lost.
pub fn is_lost(before: u64, after: u64) -> bool {
    after < before.div_ceil(2)
}

/// Whether enough of an amount is there for a loss to have ended.
pub fn is_back(before: u64, after: u64) -> bool {
    after >= before - before / 10
}

/// Whether a change that `lost` this data is undone by a later snapshot, from which this much is still `missing`. A hold
/// needs the loss of half and ends at a missing tenth, so a fifth of the loss may remain.
pub(super) fn is_undone(lost: TreeSize, missing: TreeSize) -> bool {
    lost.chunks > 0 && missing.chunks <= lost.chunks / 5
}

/// Whether an earlier amount is large enough to make this one unsurprising.
pub(crate) fn is_similar(earlier: u64, amount: u64) -> bool {
    earlier >= amount - amount / 3
}

/// Whether data was lost by any measure.
pub fn has_halved(before: TreeSize, after: TreeSize) -> bool {
    measures(before, after).any(|(before, after)| is_lost(before, after))
}

/// Whether the data is back by every measure.
pub fn is_about_as_large(before: TreeSize, after: TreeSize) -> bool {
    measures(before, after).all(|(before, after)| is_back(before, after))
}

/// The measures by which `before` is not tiny, each with its value in `after`. Bytes alone would miss the loss of many
/// small files, and chunks alone that of a few large ones.
fn measures(before: TreeSize, after: TreeSize) -> impl Iterator<Item = (u64, u64)> {
    let chunks = (before.chunks >= TINY_SIZE.chunks).then_some((before.chunks, after.chunks));
    chunks.into_iter().chain((before.bytes >= TINY_SIZE.bytes).then_some((before.bytes, after.bytes)))
}
