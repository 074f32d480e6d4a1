use proptest::prelude::*;
use protocol::names::ObjectName;

use super::{
    tests::{commit, ids, rolled_back, stored},
    *,
};

/// The chain of a reader that skips the purged commits, and the number of commits that it reads.
fn read_sparingly(all: &[SnapshotRecord], purged: &BTreeSet<SnapshotId>) -> (ClassifiedCommits, usize) {
    let by_name: BTreeMap<ObjectName, &SnapshotRecord> = all.iter().map(|it| (it.commit.object, it)).collect();
    let mut states: BTreeMap<_, _> = by_name.keys().map(|name| (*name, CommitState::Skipped)).collect();
    let mut wanted: Vec<_> = all.iter().filter(|it| !purged.contains(&it.id)).map(|it| it.commit.object).collect();
    let mut read = Vec::new();
    loop {
        for record in wanted.iter().map(|name| by_name[name]) {
            let state = CommitState::Read { sequence: record.commit.sequence, is_purged: purged.contains(&record.id) };
            states.insert(record.commit.object, state);
            read.push(record.clone());
        }
        wanted = commits_to_read(&states);
        if wanted.is_empty() {
            break;
        }
    }
    states.retain(|_, state| *state == CommitState::Skipped);
    let skipped: Vec<ObjectName> = states.into_keys().collect();
    let count = read.len();
    (ClassifiedCommits::with_skipped(read, &skipped, &DateEvidence::default()), count)
}

fn without(mut chain: ClassifiedCommits, purged: &BTreeSet<SnapshotId>) -> ClassifiedCommits {
    chain.snapshots.retain(|it| !purged.contains(&it.id));
    chain.unaccepted.retain(|it| !purged.contains(&it.id));
    chain
}

/// Asserts that skipping changes no result.
fn check(all: &[SnapshotRecord], is_purged: &[bool]) {
    let purged = all.iter().zip(is_purged).filter(|(_, is_purged)| **is_purged).map(|(it, _)| it.id).collect();
    let exact = ClassifiedCommits::classify(all.to_vec(), &DateEvidence::default());
    assert_eq!(without(read_sparingly(all, &purged).0, &purged), without(exact, &purged));
}

fn linear(count: u64) -> Vec<SnapshotRecord> {
    let mut all: Vec<SnapshotRecord> = Vec::new();
    for lease in 0..count {
        all.push(commit(lease, all.last()));
    }
    all
}

proptest! {
    #[test]
    fn skipping_tells_abandoned_commits_from_snapshots(
        accepted in prop::collection::vec(any::<bool>(), 0..40),
        is_purged in prop::collection::vec(prop::bool::weighted(0.8), 40),
    ) {
        let all: Vec<SnapshotRecord> = stored(&accepted).into_iter().map(|(commit, _)| commit).collect();
        check(&all, &is_purged);
    }

    #[test]
    fn skipping_finds_the_numbers_of_lost_commits(
        is_kept in prop::collection::vec(prop::bool::weighted(0.9), 40),
        is_purged in prop::collection::vec(prop::bool::weighted(0.8), 40),
    ) {
        let kept = linear(40).into_iter().zip(is_kept).filter(|(_, is_kept)| *is_kept);
        check(&kept.map(|(commit, _)| commit).collect::<Vec<_>>(), &is_purged);
    }
}

#[test]
fn one_lost_commit_among_thousands_costs_a_binary_search() {
    let mut all = linear(4000);
    all.remove(1234);
    let purged = ids(&all[..3990]).into_iter().collect();
    let (chain, count) = read_sparingly(&all, &purged);
    assert_eq!(chain.missing_sequences, [1235..=1235]);
    assert!(count <= 9 + 13, "{count} commits were read");
}

#[test]
fn abandoned_commit_does_not_hide_the_loss_of_its_retry() {
    let mut all: Vec<SnapshotRecord> = stored(&[true, false, true, true]).into_iter().map(|(it, _)| it).collect();
    all.remove(2);
    let (chain, _) = read_sparingly(&all, &BTreeSet::from([all[1].id]));
    assert_eq!(chain.missing_sequences, [2..=2]);
}

#[test]
fn numbering_that_goes_back_makes_the_reader_read_everything() {
    let mut all = linear(6);
    all.push(commit(9, Some(&all[1])));
    let purged = ids(&all[..5]).into_iter().collect();
    let (chain, count) = read_sparingly(&all, &purged);
    assert_eq!(count, all.len());
    assert_eq!(ids(&chain.snapshots), ids(&all));
}

#[test]
fn dates_reveal_a_rollback_whose_repeated_numbers_were_skipped() {
    let all = rolled_back(&[5, 5, 5], &[2, 2]);
    let dates = DateEvidence { now: protocol::time::UnixMillis::of_day(200), ..DateEvidence::default() };
    assert!(dates.agree_with_leases(&all[..4]));
    assert!(!dates.agree_with_leases(&[all[3].clone(), all[5].clone()]));
}
