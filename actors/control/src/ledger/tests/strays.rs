//! Commits in the storage that are not snapshots in the ledger.

use protocol::{
    format::commit::CommitFacts,
    ids::SeriesId,
    limits::ABANDON_UPLOADS_SECS,
    names::{ObjectKey, ObjectPrefix},
    replicated::{Command, CopyRound, Floor, LocationState},
    time::UnixMillis,
};

use crate::{Ledger, copies::CopiedLeases, testing::*};

/// The outcomes of a backup.
const COMPLETE: bool = true;
const PARTIAL: bool = false;

/// A ledger, and a complete commit of its first client whose lease has ended without it.
fn with_stray() -> (Ledger, CommitFacts) {
    let mut ledger = enrolled(2);
    let lease = grant(&mut ledger, 0, 1);
    apply(&mut ledger, 1, Command::CloseLease { client: client(0), lease: lease.id }).unwrap();
    (ledger, commit_of(&lease, true))
}

fn back_up(ledger: &mut Ledger, number: u8, is_complete: bool) {
    let commit = commit_of(&grant(ledger, number, 1), is_complete);
    apply(ledger, 1, Command::Commit { client: client(number), commit }).unwrap();
}

#[test]
fn a_complete_commit_is_unknown_until_it_is_replaced_or_old() {
    let (mut ledger, stray) = with_stray();
    let made = ledger.cluster_time();
    let is_unknown = |ledger: &Ledger, commit: &CommitFacts, signed: UnixMillis, secs: u64| {
        ledger.may_be_lost_snapshot((&client(0), &repository(1)), (commit, signed), made.plus_secs(secs))
    };
    assert!(is_unknown(&ledger, &stray, made, ABANDON_UPLOADS_SECS - 1));
    assert!(!is_unknown(&ledger, &stray, made, ABANDON_UPLOADS_SECS));
    assert!(!is_unknown(&ledger, &CommitFacts { complete: false, ..stray.clone() }, made, 0));

    back_up(&mut ledger, 1, COMPLETE);
    back_up(&mut ledger, 0, PARTIAL);
    assert!(is_unknown(&ledger, &stray, made, 0), "neither another client nor a part replaces it");
    assert!(
        !is_unknown(&ledger, &stray, made.plus_secs(ABANDON_UPLOADS_SECS), ABANDON_UPLOADS_SECS),
        "its date lies in the future"
    );
    back_up(&mut ledger, 0, COMPLETE);
    assert!(!is_unknown(&ledger, &stray, made, 0));
    assert!(is_unknown(&ledger, &CommitFacts { series: SeriesId([99; 16]), ..stray }, made, 0));
}

#[test]
fn an_adopted_lease_hides_no_commit_and_explains_none_of_another_client() {
    let (mut ledger, stray) = with_stray();
    back_up(&mut ledger, 0, COMPLETE);
    let [own, other] = [0, 1].map(|number| ObjectPrefix::Snapshot(client(number)).object(stray.object));
    let strays = ledger.stray_commits(&repository(1), &DOMAIN, &[own, other]);
    assert_eq!((strays.interrupted, strays.unknown), (vec![own], vec![other]));
}

#[test]
fn only_a_commit_under_a_lease_that_was_never_granted_proves_a_rollback() {
    let (mut ledger, stray) = with_stray();
    let image = ledger.clone();
    let key = |number, commit: &CommitFacts| ObjectPrefix::Snapshot(client(number)).object(commit.object);
    let later = [0, 1].map(|number| key(number, &commit_of(&grant(&mut ledger, number, 1), COMPLETE)));
    for commit in &later {
        assert!(image.is_commit_of_ungranted_lease(&repository(1), commit));
        assert!(!ledger.is_commit_of_ungranted_lease(&repository(1), commit), "its lease is open");
    }
    assert!(!image.is_commit_of_ungranted_lease(&repository(1), &key(0, &stray)), "a backup was cut at its end");

    // A malicious client can make the ledger forget a lease of its own, but not the last one.
    for _ in 0..=protocol::limits::LEFT_LEASES_MAX.max(protocol::limits::ATTEMPTS_KEPT_MAX) {
        grant(&mut ledger, 0, 1);
    }
    let forgotten = key(0, &stray);
    assert_eq!(ledger.stray_commits(&repository(1), &DOMAIN, &[forgotten]).unknown, [forgotten]);
    assert!(!ledger.is_commit_of_ungranted_lease(&repository(1), &forgotten));
}

/// A ledger whose first client has made nine commits. The records of the second to fourth and the sixth were dropped.
fn with_floor() -> (Ledger, Vec<ObjectKey>) {
    let mut ledger = enrolled(2);
    for _ in 0..9 {
        back_up(&mut ledger, 0, COMPLETE);
    }
    let commits = ledger.history(&client(0)).into_iter().map(|snapshot| snapshot.commit.object);
    let commits: Vec<ObjectKey> = commits.map(|name| ObjectPrefix::Snapshot(client(0)).object(name)).collect();
    let chain = ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap();
    chain.snapshots.retain(|sequence, _| ![2, 3, 4, 6].contains(sequence));
    chain.floor = Some(Floor { lease: commits[5].name.lease, at: UnixMillis(1), dropped: 4 });
    (ledger, commits)
}

fn dropped_positions(ledger: &Ledger, listed: &[ObjectKey]) -> Vec<usize> {
    let dropped = ledger.dropped_commits(&repository(1));
    (0..listed.len()).filter(|position| dropped.contains(&listed[*position])).collect()
}

#[test]
fn a_recorded_commit_is_not_dropped_if_a_rollback_has_left_the_leases_out_of_order() {
    let (mut ledger, listed) = with_floor();
    let chain = ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap();
    let lowest = chain.snapshots.remove(&1).unwrap();
    chain.snapshots.insert(10, lowest);
    assert_eq!(dropped_positions(&ledger, &listed), [1, 2, 3, 5]);
}

#[test]
fn a_floor_explains_the_dropped_commits_of_its_own_chain_and_no_later_one() {
    let (mut ledger, mut listed) = with_floor();
    assert_eq!(dropped_positions(&ledger, &listed), [1, 2, 3, 5]);

    // The ledger loses a record above the floor, and never knew a second commit under a recorded lease.
    ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(1)).unwrap().snapshots.remove(&8);
    let twin = listed[8].prefix.object(object(listed[8].name.lease, 7));
    let of_other_client = ObjectPrefix::Snapshot(client(1)).object(listed[1].name);
    listed.extend([twin, of_other_client]);
    let strays = ledger.stray_commits(&repository(1), &DOMAIN, &listed);
    assert_eq!((strays.interrupted, strays.unknown), (vec![listed[7]], vec![twin, of_other_client]));

    let open = listed.iter().copied().filter(|key| ledger.may_be_stray(&repository(1), &DOMAIN, key));
    assert_eq!(open.collect::<Vec<_>>(), [listed[7], twin, of_other_client]);
}

#[test]
fn a_round_vouches_for_the_leases_of_dropped_records() {
    let (ledger, commits) = with_floor();
    let dropped = commits[2].name.lease;
    let copied = |began, damaged| {
        let round = CopyRound { began: UnixMillis(began), damaged, ..CopyRound::default() };
        CopiedLeases::of(&ledger, &repository(1), &LocationState { round: Some(round), ..LocationState::default() })
    };
    let day = 86_400_000;
    assert!(copied(day, 0).contains(dropped));
    assert!(!copied(day, 0).contains(dropped.of_claim()));
    assert!(!copied(day, 1).contains(dropped));
    assert!(!copied(2, 0).contains(dropped), "another client's earlier lease may still have been uploading");
}
