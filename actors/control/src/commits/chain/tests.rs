use proptest::prelude::*;
use protocol::{
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, LineageId, PublicKey, RepositoryId, Sha256},
    names::ObjectName,
    time::UnixMillis,
};

use super::*;

/// The commit of a lease, after another.
fn commit(lease: u64, after: Option<&SnapshotRecord>) -> SnapshotRecord {
    let lease_id = LeaseId { incarnation: 1, index: lease };
    let hash = Sha256(*blake3::hash(&lease.to_le_bytes()).as_bytes());
    SnapshotRecord {
        id: SnapshotId(hash.0),
        client: ClientId::of_key(&PublicKey([1; 32])),
        repository: RepositoryId([1; 16]),
        at: UnixMillis(0),
        epoch: 0,
        commit: CommitFacts {
            lease: lease_id,
            object: ObjectName { lease: lease_id, hash },
            sequence: after.map_or(0, |after| after.commit.sequence) + 1,
            previous: after.map(|after| after.id),
            lineage: LineageId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        },
        adopted: Vec::new(),
        more: Default::default(),
    }
}

/// One commit for each lease, with whether the cluster accepted it.
fn stored(decided: &[bool]) -> Vec<(SnapshotRecord, bool)> {
    let mut stored: Vec<(SnapshotRecord, bool)> = Vec::new();
    for (lease, decided) in decided.iter().enumerate() {
        let last = stored.iter().rev().find(|(_, decided)| *decided).map(|(commit, _)| commit);
        stored.push((commit(lease as u64, last), *decided));
    }
    stored
}

fn ids(commits: &[SnapshotRecord]) -> Vec<SnapshotId> {
    commits.iter().map(|commit| commit.id).collect()
}

proptest! {
    #[test]
    fn abandoned_commits_are_not_snapshots(leases in prop::collection::vec(any::<bool>(), 0..40), seed: u64) {
        let stored = stored(&leases);
        let mut shuffled: Vec<SnapshotRecord> = stored.iter().map(|(commit, _)| commit.clone()).collect();
        shuffled.sort_by_key(|commit| commit.id.0[0] ^ seed as u8);
        let chain = Chain::of(shuffled);
        // The newest commit counts as a snapshot, whether or not it was accepted.
        let counts = |number: usize| stored[number].1 || number + 1 == stored.len();
        let of = |wanted: bool| -> Vec<SnapshotId> {
            (0..stored.len()).filter(|number| counts(*number) == wanted).map(|number| stored[number].0.id).collect()
        };
        prop_assert_eq!((ids(&chain.snapshots), ids(&chain.undecided)), (of(true), of(false)));
        prop_assert!(chain.missing.is_empty(), "{:?}", chain.missing);
    }

    #[test]
    fn every_number_is_there_or_missing_and_nothing_is_left_out(
        leases in prop::collection::vec((any::<bool>(), any::<bool>()), 0..40),
    ) {
        let decided: Vec<bool> = leases.iter().map(|(decided, _)| *decided).collect();
        let kept = stored(&decided).into_iter().zip(&leases).filter(|(_, (_, kept))| *kept);
        let kept: Vec<SnapshotRecord> = kept.map(|((commit, _), _)| commit).collect();
        let chain = Chain::of(kept.clone());
        let there = chain.snapshots.iter().map(|snapshot| snapshot.commit.sequence);
        let mut numbers: Vec<u64> = there.chain(chain.missing.iter().cloned().flatten()).collect();
        numbers.sort_unstable();
        let last = kept.iter().map(|commit| commit.commit.sequence).max().unwrap_or_default();
        prop_assert_eq!(numbers, (1..=last).collect::<Vec<u64>>());
        prop_assert_eq!(chain.snapshots.len() + chain.undecided.len(), kept.len());
    }
}

#[test]
fn missing_snapshot_is_not_replaced_by_an_abandoned_commit() {
    let stored = stored(&[true, false, true, true]);
    let without_the_second = [0, 1, 3].map(|number| stored[number].0.clone());
    let chain = Chain::of(without_the_second.to_vec());
    assert_eq!(ids(&chain.snapshots), [stored[0].0.id, stored[3].0.id]);
    assert_eq!(ids(&chain.undecided), [stored[1].0.id]);
    assert_eq!(chain.missing, [2..=2]);
}

/// A rebuild missed the commits after the second, and they have since reappeared.
#[test]
fn restarted_sequence_numbers_are_ordered_by_lease() {
    let first = commit(1, None);
    let second = commit(2, Some(&first));
    let third = commit(3, Some(&second));
    let fourth = commit(4, Some(&third));
    let again = commit(9, Some(&second));
    let chain = Chain::of(vec![third.clone(), again.clone(), first.clone(), fourth.clone(), second.clone()]);
    assert_eq!(ids(&chain.snapshots), ids(&[first, second, third, fourth, again]));
    assert_eq!((chain.undecided, chain.missing), (Vec::new(), Vec::new()));
}

#[test]
fn uploaded_commit_numbered_one_hides_no_snapshot() {
    let mut real: Vec<SnapshotRecord> = stored(&[true; 4]).into_iter().map(|(commit, _)| commit).collect();
    let invented = [commit(10, None)];
    let all = [&real[..], &invented].concat();
    assert_eq!(ids(&Chain::of(all.clone()).snapshots), ids(&all), "the newest commit cannot be judged");

    real.push(commit(11, real.last()));
    let chain = Chain::of([&real[..], &invented].concat());
    assert_eq!((ids(&chain.snapshots), ids(&chain.undecided), chain.missing), (ids(&real), ids(&invented), vec![]));
}

#[test]
fn uploaded_commit_with_a_high_number_is_undecided_after_the_next_snapshot() {
    let first = commit(1, None);
    let mut invented = commit(2, Some(&first));
    invented.commit.sequence = u64::MAX;
    let second = commit(3, Some(&first));
    let chain = Chain::of(vec![first.clone(), invented.clone(), second.clone()]);
    assert_eq!(ids(&chain.snapshots), ids(&[first, second]));
    assert_eq!((ids(&chain.undecided), chain.missing), (vec![invented.id], vec![]));
}
