use proptest::prelude::*;
use protocol::{
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256},
    names::ObjectName,
    time::UnixMillis,
};

use super::*;

/// The commit of a lease, after another.
pub(super) fn commit(lease: u64, after: Option<&SnapshotRecord>) -> SnapshotRecord {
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
            series: SeriesId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        },
        adopted: Vec::new(),
        more: Default::default(),
    }
}

/// One commit for each lease, with whether the cluster accepted it.
pub(super) fn stored(decided: &[bool]) -> Vec<(SnapshotRecord, bool)> {
    let mut stored: Vec<(SnapshotRecord, bool)> = Vec::new();
    for (lease, decided) in decided.iter().enumerate() {
        let last = stored.iter().rev().find(|(_, decided)| *decided).map(|(commit, _)| commit);
        stored.push((commit(lease as u64, last), *decided));
    }
    stored
}

fn chain_of(commits: Vec<SnapshotRecord>) -> ClassifiedCommits {
    ClassifiedCommits::classify(commits, &DateEvidence::default())
}

pub(super) fn ids(commits: &[SnapshotRecord]) -> Vec<SnapshotId> {
    commits.iter().map(|commit| commit.id).collect()
}

proptest! {
    #[test]
    fn abandoned_commits_are_not_snapshots(leases in prop::collection::vec(any::<bool>(), 0..40), seed: u64) {
        let stored = stored(&leases);
        let mut shuffled: Vec<SnapshotRecord> = stored.iter().map(|(commit, _)| commit.clone()).collect();
        shuffled.sort_by_key(|commit| commit.id.0[0] ^ seed as u8);
        let chain = chain_of(shuffled);
        // The newest commit counts as a snapshot, whether or not it was accepted.
        let counts = |number: usize| stored[number].1 || number + 1 == stored.len();
        let of = |wanted: bool| -> Vec<SnapshotId> {
            (0..stored.len()).filter(|number| counts(*number) == wanted).map(|number| stored[number].0.id).collect()
        };
        prop_assert_eq!((ids(&chain.snapshots), ids(&chain.unaccepted)), (of(true), of(false)));
        prop_assert!(chain.missing_sequences.is_empty(), "{:?}", chain.missing_sequences);
    }

    #[test]
    fn every_number_is_there_or_missing_and_nothing_is_left_out(
        leases in prop::collection::vec((any::<bool>(), any::<bool>()), 0..40),
    ) {
        let decided: Vec<bool> = leases.iter().map(|(decided, _)| *decided).collect();
        let kept = stored(&decided).into_iter().zip(&leases).filter(|(_, (_, kept))| *kept);
        let kept: Vec<SnapshotRecord> = kept.map(|((commit, _), _)| commit).collect();
        let chain = chain_of(kept.clone());
        let there = chain.snapshots.iter().map(|snapshot| snapshot.commit.sequence);
        let mut numbers: Vec<u64> = there.chain(chain.missing_sequences.iter().cloned().flatten()).collect();
        numbers.sort_unstable();
        let last = kept.iter().map(|commit| commit.commit.sequence).max().unwrap_or_default();
        prop_assert_eq!(numbers, (1..=last).collect::<Vec<u64>>());
        prop_assert_eq!(chain.snapshots.len() + chain.unaccepted.len(), kept.len());
    }
}

#[test]
fn missing_snapshot_is_not_replaced_by_an_abandoned_commit() {
    let stored = stored(&[true, false, true, true]);
    let without_the_second = [0, 1, 3].map(|number| stored[number].0.clone());
    let chain = chain_of(without_the_second.to_vec());
    assert_eq!(ids(&chain.snapshots), [stored[0].0.id, stored[3].0.id]);
    assert_eq!(ids(&chain.unaccepted), [stored[1].0.id]);
    assert_eq!(chain.missing_sequences, [2..=2]);
}

/// A rebuild missed the commits after the second, and they have since reappeared.
#[test]
fn restarted_sequence_numbers_are_ordered_by_lease() {
    let first = commit(1, None);
    let second = commit(2, Some(&first));
    let third = commit(3, Some(&second));
    let fourth = commit(4, Some(&third));
    let again = commit(9, Some(&second));
    let chain = chain_of(vec![third.clone(), again.clone(), first.clone(), fourth.clone(), second.clone()]);
    assert_eq!(ids(&chain.snapshots), ids(&[first, second, third, fourth, again]));
    assert_eq!((chain.unaccepted, chain.missing_sequences), (Vec::new(), Vec::new()));
}

#[test]
fn backup_that_a_rebuild_has_missed_is_not_called_interrupted() {
    let first = commit(1, None);
    let missed = commit(2, Some(&first));
    let mut after_rebuild = commit(3, Some(&first));
    after_rebuild.commit.lease.incarnation = 2;
    let all = [first, missed, after_rebuild];
    assert_eq!(ids(&chain_of(all.to_vec()).snapshots), ids(&all));
}

#[test]
fn uploaded_commit_numbered_one_hides_no_snapshot() {
    let mut real: Vec<SnapshotRecord> = stored(&[true; 4]).into_iter().map(|(commit, _)| commit).collect();
    let invented = [commit(10, None)];
    let all = [&real[..], &invented].concat();
    assert_eq!(ids(&chain_of(all.clone()).snapshots), ids(&all), "the newest commit cannot be judged");

    real.push(commit(11, real.last()));
    let chain = chain_of([&real[..], &invented].concat());
    assert_eq!(
        (ids(&chain.snapshots), ids(&chain.unaccepted), chain.missing_sequences),
        (ids(&real), ids(&invented), vec![])
    );
}

#[test]
fn uploaded_commit_with_a_high_number_is_undecided_after_the_next_snapshot() {
    let first = commit(1, None);
    let mut invented = commit(2, Some(&first));
    invented.commit.sequence = u64::MAX;
    let second = commit(3, Some(&first));
    let chain = chain_of(vec![first.clone(), invented.clone(), second.clone()]);
    assert_eq!(ids(&chain.snapshots), ids(&[first, second]));
    assert_eq!((ids(&chain.unaccepted), chain.missing_sequences), (vec![invented.id], vec![]));
}

fn day(number: u32) -> UnixMillis {
    UnixMillis::of_day(number)
}

/// The commit of a lease, made on a day by the client's clock.
fn dated(lease: u64, after: Option<&SnapshotRecord>, number: u32) -> SnapshotRecord {
    let mut commit = SnapshotRecord { at: day(number), ..commit(lease, after) };
    // The two histories of a rollback may use the same lease.
    commit.id.0[..4].copy_from_slice(&number.to_le_bytes());
    commit
}

fn read_on(number: u32) -> DateEvidence {
    DateEvidence { now: day(number), ..DateEvidence::default() }
}

/// One backup a day from day 100 on: a shared snapshot, then two histories whose leases advance by these steps.
pub(super) fn rolled_back(lost: &[u64], later: &[u64]) -> Vec<SnapshotRecord> {
    let mut all = vec![dated(1, None, 100)];
    for steps in [lost, later] {
        let mut last = all[0].clone();
        for step in steps {
            last = dated(last.commit.lease.index + step, Some(&last), 100 + all.len() as u32);
            all.push(last.clone());
        }
    }
    all
}

proptest! {
    #[test]
    fn backups_after_a_rollback_are_the_newest(
        lost in prop::collection::vec(1..9_u64, 2..8),
        later in prop::collection::vec(1..9_u64, 1..8),
        today in prop::sample::select(vec![0, 100, 200]),
    ) {
        let all = rolled_back(&lost, &later);
        let chain = ClassifiedCommits::classify(all.iter().rev().cloned().collect(), &read_on(today));
        prop_assert_eq!(ids(&chain.snapshots), ids(&all));
        prop_assert!(chain.missing_sequences.is_empty(), "{:?}", chain.missing_sequences);
    }

    #[test]
    fn cluster_time_orders_a_rollback_whatever_the_clients_clock_says(
        lost in prop::collection::vec(1..9_u64, 2..8),
        later in prop::collection::vec(1..9_u64, 1..8),
        clock in prop::collection::vec(0..400_u32, 16),
    ) {
        let mut all = rolled_back(&lost, &later);
        let granted = all.iter().map(|commit| (commit.id, commit.at)).collect();
        for (commit, number) in all.iter_mut().zip(clock) {
commit.at = day(number);
}
        let chain = ClassifiedCommits::classify(all.clone(), &DateEvidence { cluster_times: granted, now: day(200) });
        prop_assert_eq!(ids(&chain.snapshots), ids(&all));
    }

    #[test]
    fn wrong_clock_does_not_reorder_an_unforked_history(
        commits in prop::collection::vec((0..400_u32, any::<bool>()), 0..20),
    ) {
        let mut kept = Vec::new();
        for ((commit, _), (number, is_kept)) in stored(&[true; 20]).into_iter().zip(commits) {
            if is_kept {
kept.push(SnapshotRecord { at: day(number), ..commit });
}
        }
        prop_assert_eq!(ids(&ClassifiedCommits::classify(kept.clone(), &read_on(200)).snapshots), ids(&kept));
    }
}

#[test]
fn single_snapshot_that_a_rollback_lost_is_not_called_interrupted() {
    let all = rolled_back(&[5], &[2]);
    assert_eq!(ids(&ClassifiedCommits::classify(all.clone(), &read_on(200)).snapshots), ids(&all));
}

#[test]
fn abandoned_commit_does_not_become_the_newest_by_a_wrong_clock() {
    // The clock was ahead for the abandoned commit, or was set back for its retry.
    for (abandoned_on, retried_on) in [(9000, 102), (101, 3)] {
        let first = dated(1, None, 100);
        let abandoned = dated(2, Some(&first), abandoned_on);
        let retry = dated(3, Some(&first), retried_on);
        let chain = ClassifiedCommits::classify(vec![first.clone(), abandoned.clone(), retry.clone()], &read_on(200));
        assert_eq!(ids(&chain.snapshots), [first.id, retry.id]);
        assert_eq!(ids(&chain.unaccepted), [abandoned.id]);
    }
}

#[test]
fn clock_that_was_wrong_earlier_does_not_hide_a_rollback() {
    for wrong in [3, 9000] {
        let first = dated(1, None, 100);
        let second = dated(2, Some(&first), wrong);
        let third = dated(3, Some(&second), 102);
        let lost = dated(9, Some(&third), 103);
        let later = dated(5, Some(&third), 104);
        let all = [first, second, third, lost, later];
        assert_eq!(ids(&ClassifiedCommits::classify(all.to_vec(), &read_on(200)).snapshots), ids(&all));
    }
}

#[test]
fn cluster_time_orders_a_rollback_whose_lost_history_was_pruned() {
    let mut all = rolled_back(&[5, 5], &[2]);
    all.remove(1);
    let granted = all.iter().map(|commit| (commit.id, commit.at)).collect();
    assert_eq!(
        ids(&ClassifiedCommits::classify(all.clone(), &DateEvidence { cluster_times: granted, now: day(200) })
            .snapshots),
        ids(&all)
    );
}

#[test]
fn unreadable_commit_is_left_behind_only_by_a_later_snapshot_that_takes_its_place() {
    let first = commit(1, None);
    let unreadable = commit(2, Some(&first));
    let is_left_behind = |commits: Vec<SnapshotRecord>| {
        chain_of(commits).has_left_behind(unreadable.client, unreadable.commit.lease, unreadable.commit.sequence)
    };
    assert!(is_left_behind(vec![first.clone(), commit(3, Some(&first))]));
    assert!(!is_left_behind(vec![first.clone(), commit(3, Some(&unreadable))]));
    assert!(!is_left_behind(vec![first.clone()]));
}
