//! Tests of finding the original of a rewritten snapshot.

use protocol::{
    ids::{ClientId, RepositoryId},
    limits::REPLACEMENT_TIME_TOLERANCE_MS as TOLERANCE_MS,
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use super::{
    fallback_originals, originals_of_rewrites,
    tests::{in_series, partial, snapshot},
};

const NOON: u64 = 12 * 3_600_000;

fn backup(number: u8, taken_at: u64) -> SnapshotRecord {
    SnapshotRecord { at: UnixMillis(taken_at), ..snapshot(number) }
}

fn import(number: u8, taken_at: u64) -> SnapshotRecord {
    backup(number, 10 * NOON).with_imported(Some(UnixMillis(taken_at)))
}

/// The sequence number of the original of `rewrite` among the `others`.
fn original_of(rewrite: &SnapshotRecord, others: &[SnapshotRecord]) -> Option<u64> {
    let records: Vec<&SnapshotRecord> = std::iter::once(rewrite).chain(others).collect();
    originals_of_rewrites(&records).get(&rewrite.id).map(|original| original.commit.sequence)
}

#[test]
fn rewrite_without_a_link_is_made_from_the_closest_earlier_snapshot_of_its_series() {
    for (others, expected) in [
        (vec![backup(1, NOON - TOLERANCE_MS)], Some(1)),
        (vec![backup(1, NOON + TOLERANCE_MS)], Some(1)),
        (vec![backup(1, NOON - TOLERANCE_MS - 1), backup(2, NOON + TOLERANCE_MS + 1)], None),
        (vec![backup(1, NOON - 2), backup(2, NOON + 1), backup(3, NOON + 2)], Some(2)),
        (vec![backup(1, NOON), import(2, NOON)], Some(2)),
        (vec![import(1, NOON + 1)], None),
        (vec![backup(6, NOON)], None),
        (vec![in_series(backup(1, NOON), 2)], None),
        (vec![SnapshotRecord { at: UnixMillis(NOON), ..partial(1) }], None),
        (vec![SnapshotRecord { client: ClientId([2; 16]), ..backup(1, NOON) }], None),
        (vec![SnapshotRecord { repository: RepositoryId([2; 16]), ..backup(1, NOON) }], None),
    ] {
        assert_eq!(original_of(&import(5, NOON), &others), expected, "{others:?}");
    }
    assert_eq!(original_of(&backup(5, NOON), &[backup(1, NOON)]), None, "a backup is no rewrite");
}

#[test]
fn link_names_the_original_whatever_is_closer() {
    let mut rewrite = import(5, NOON);
    rewrite.set_replaces(1);
    assert_eq!(original_of(&rewrite, &[backup(1, NOON - 9), backup(2, NOON)]), Some(1));
    assert_eq!(original_of(&rewrite, &[backup(2, NOON)]), None);
}

#[test]
fn each_missing_replacement_falls_back_to_its_newest_stored_original() {
    // The first backup was rewritten twice, and the second once.
    let all = [backup(1, NOON), backup(2, 2 * NOON), import(3, NOON), import(4, 2 * NOON), import(5, NOON)];
    let records: Vec<&SnapshotRecord> = all.iter().collect();
    for (listed, stored, expected) in [
        (vec![4, 5], vec![1, 2, 3], vec![(2, 4), (3, 5)]),
        (vec![4, 5], vec![1], vec![(1, 5)]),
        (vec![4, 5], vec![1, 2, 5], vec![(2, 4)]),
        (vec![3, 5], vec![1, 3], vec![]),
        (vec![], vec![1, 2], vec![]),
    ] {
        let is_listed = |record: &SnapshotRecord| listed.contains(&record.commit.sequence);
        let is_stored = |record: &SnapshotRecord| stored.contains(&record.commit.sequence);
        let fallbacks = fallback_originals(&records, &is_listed, &is_stored);
        let found: Vec<(u64, u64)> =
            fallbacks.iter().map(|pair| (pair.original.commit.sequence, pair.replacement.commit.sequence)).collect();
        assert_eq!(found, expected, "{listed:?} are listed and {stored:?} stored");
    }
}
