//! Finds the originals that must stand in for rewritten snapshots in a location that lacks those.
//!
//! Invariant: every location that had a snapshot restores it or its replacement (I27). A rewrite has no link before an
//! admin has signed one, which old rewrites never got, so it is also recognized by its series and time.

use std::collections::BTreeMap;

use protocol::{ids::SnapshotId, limits, replicated::SnapshotRecord, time::UnixMillis};

/// A forgotten original that a location has instead of its listed replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FallbackOriginal<'a> {
    /// The original.
    pub original: &'a SnapshotRecord,
    /// The replacement.
    pub replacement: &'a SnapshotRecord,
}

/// The snapshot from which each rewritten one among these records was made.
pub fn originals_of_rewrites<'a>(records: &[&'a SnapshotRecord]) -> BTreeMap<SnapshotId, &'a SnapshotRecord> {
    let mut in_order = records.to_vec();
    in_order.sort_by_key(|record| record.commit.sequence);

    let mut by_sequence = BTreeMap::new();
    let mut by_time = BTreeMap::new();
    let mut originals = BTreeMap::new();
    for record in in_order.into_iter().filter(|record| record.commit.complete) {
        let chain = (record.client, record.repository);
        let series = (chain, record.commit.series);
        let taken_at = record.taken_at();
        if let Some(sequence) = record.replaces() {
            originals.extend(by_sequence.get(&(chain, sequence)).map(|original| (record.id, *original)));
        } else if record.original_time().is_some() {
            let earliest = UnixMillis(taken_at.0.saturating_sub(limits::REPLACEMENT_TIME_TOLERANCE_MS));
            let latest = UnixMillis(taken_at.0.saturating_add(limits::REPLACEMENT_TIME_TOLERANCE_MS));
            let near = by_time.range((series, earliest)..=(series, latest)).map(|(_, earlier)| *earlier);
            // No clock changes the time of an import, and another program's snapshots may be close together.
            let candidates = near.filter(|earlier: &&SnapshotRecord| {
                earlier.original_time().is_none() || earlier.taken_at() == taken_at
            });
            let closest = candidates.min_by_key(|earlier| earlier.taken_at().0.abs_diff(taken_at.0));
            originals.extend(closest.map(|original| (record.id, original)));
        }
        by_sequence.insert((chain, record.commit.sequence), record);
        by_time.insert((series, taken_at), record);
    }
    originals
}

/// For each listed replacement that a location lacks, the newest of its originals that the location has, unless that
/// one is listed too.
pub fn fallback_originals<'a>(
    records: &[&'a SnapshotRecord],
    is_listed: &dyn Fn(&SnapshotRecord) -> bool,
    is_stored: &dyn Fn(&SnapshotRecord) -> bool,
) -> Vec<FallbackOriginal<'a>> {
    let is_missing =
        |record: &SnapshotRecord| record.original_time().is_some() && is_listed(record) && !is_stored(record);
    let missing: Vec<&SnapshotRecord> = records.iter().copied().filter(|record| is_missing(record)).collect();
    if missing.is_empty() {
        return Vec::new();
    }

    let originals = originals_of_rewrites(records);
    let original_of = |record: &SnapshotRecord| originals.get(&record.id).copied();
    let mut stand_ins = Vec::new();
    for replacement in missing {
        let mut earlier_versions = std::iter::successors(original_of(replacement), |record| original_of(record));
        if let Some(original) = earlier_versions.find(|record| is_stored(record))
            && !is_listed(original)
        {
            stand_ins.push(FallbackOriginal { original, replacement });
        }
    }
    stand_ins
}
