//! Decides how much of a snapshot's loss a change of the signed policy explains.
//!
//! Only the client can apply patterns to names, so it states the amount. That excuses no more than the measured loss,
//! and each revision does so once in a series.
//!
//! Invariant: a client that overstates the amount gains no time, because the predecessor then stays for 30 days.

use protocol::{
    replicated::{Excluded, SnapshotRecord, TreeSize},
    time::UnixMillis,
};

use super::thresholds::{NOTABLE_DIVISOR, TINY_SIZE};
use crate::{
    Ledger, RecordSet,
    policy::{excluding_revision_in_force, excluding_revisions},
};

/// Verifies a client's statement that a policy change has excluded a part of a snapshot's predecessor. Returns it with
/// the revision that added the exclusions, or `None` if there is no such revision or the series has used it already.
pub fn confirm_exclusion(
    (records, ledger): (&RecordSet, &Ledger),
    snapshot: &SnapshotRecord,
    stated: Excluded,
) -> Option<Excluded> {
    let enrollment = ledger.enrollment(&snapshot.client)?;
    let series = snapshot.commit.series;
    let is_earlier = |other: &&SnapshotRecord| other.commit.series == series && other.commit.sequence <= stated.base;
    let earlier: Vec<&SnapshotRecord> =
        ledger.history_in(&snapshot.client, &snapshot.repository).filter(is_earlier).collect();

    // The ledger does not know when the predecessor began, but that was after the backup before it had ended.
    let previous = earlier.iter().find(|other| other.commit.complete && other.commit.sequence < stated.base);
    let after = previous.map_or(UnixMillis(0), |previous| ledger.corrected_time(previous.at));
    let revisions =
        excluding_revisions((records, ledger), enrollment, series.job(), (after, ledger.corrected_time(snapshot.at)));
    let mut revision = revisions.into_iter().find(|number| *number <= stated.revision);

    // A rebuild drops the history of the policies, so the revision in force stands for those before it.
    let oldest = previous.or(earlier.first());
    let spans_rebuild = oldest.is_some_and(|oldest| oldest.commit.lease.incarnation < ledger.incarnation());
    if revision.is_none() && spans_rebuild {
        let in_force = excluding_revision_in_force((records, ledger), enrollment, series.job());
        revision = in_force.map(|number| number.min(stated.revision));
    }
    let revision = revision?;

    // A revision explains only one exclusion of a series.
    let is_used = earlier.iter().filter_map(|other| other.findings().excluded).any(|used| used.revision == revision);
    (!is_used).then_some(Excluded { revision, ..stated })
}

/// Whether an exclusion from a snapshot of this size is large enough to hide a loss.
pub(super) fn is_notable(excluded: &Excluded, size: TreeSize) -> bool {
    let part = size.minus(excluded.remainder_of(size));
    !excluded.mounts.is_empty()
        || part.chunks >= size.chunks.div_ceil(NOTABLE_DIVISOR)
        || part.bytes >= size.bytes.div_ceil(NOTABLE_DIVISOR)
}

/// Whether an exclusion leaves less than a tenth of both the bytes and the chunks, as a mistyped pattern does. A tiny
/// snapshot does not count.
pub(super) fn is_nearly_all(excluded: &Excluded, size: TreeSize) -> bool {
    let rest = excluded.remainder_of(size);
    size.bytes >= TINY_SIZE.bytes && rest.bytes < size.bytes / 10 && rest.chunks < size.chunks / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: TreeSize = TreeSize { chunks: 100, bytes: 1_000_000 };

    fn excluding(chunks: u64, bytes: u64) -> Excluded {
        Excluded { data: TreeSize { chunks, bytes }, ..Excluded::default() }
    }

    #[test]
    fn exclusion_is_notable_with_a_mount_or_a_twentieth_by_either_measure() {
        for (excluded, expected) in [
            (excluding(4, 49_999), false),
            (excluding(5, 0), true),
            (excluding(0, 50_000), true),
            (Excluded { nodes: TreeSize { chunks: 1, bytes: 0 }, ..excluding(4, 0) }, true),
            (Excluded { mounts: vec![7], ..excluding(0, 0) }, true),
        ] {
            assert_eq!(is_notable(&excluded, SIZE), expected, "{excluded:?}");
        }
    }

    #[test]
    fn exclusion_is_nearly_all_if_it_leaves_less_than_a_tenth_by_both_measures() {
        assert!(is_nearly_all(&excluding(91, 900_001), SIZE));
        assert!(!is_nearly_all(&excluding(90, 900_001), SIZE));
        assert!(!is_nearly_all(&excluding(91, 900_000), SIZE));
        assert!(!is_nearly_all(&excluding(100, 99_999), TreeSize { bytes: 99_999, ..SIZE }));
    }
}
