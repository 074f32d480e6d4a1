//! Commits in the storage that are not snapshots in the ledger.

use protocol::{
    format::commit::CommitFacts, ids::LineageId, limits::ABANDON_SECS, names::ObjectPrefix, replicated::Command,
    time::UnixMillis,
};

use crate::{Ledger, testing::*};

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
    assert!(is_unknown(&ledger, &stray, made, ABANDON_SECS - 1));
    assert!(!is_unknown(&ledger, &stray, made, ABANDON_SECS));
    assert!(!is_unknown(&ledger, &CommitFacts { complete: false, ..stray.clone() }, made, 0));

    back_up(&mut ledger, 1, true);
    back_up(&mut ledger, 0, false);
    assert!(is_unknown(&ledger, &stray, made, 0), "neither another client nor a part replaces it");
    assert!(!is_unknown(&ledger, &stray, made.plus_secs(ABANDON_SECS), ABANDON_SECS), "its date lies in the future");
    back_up(&mut ledger, 0, true);
    assert!(!is_unknown(&ledger, &stray, made, 0));
    assert!(is_unknown(&ledger, &CommitFacts { lineage: LineageId([99; 16]), ..stray }, made, 0));
}

#[test]
fn an_adopted_lease_hides_no_commit_and_explains_none_of_another_client() {
    let (mut ledger, stray) = with_stray();
    back_up(&mut ledger, 0, true);
    let [own, other] = [0, 1].map(|number| ObjectPrefix::Snapshot(client(number)).object(stray.object));
    let strays = ledger.stray_commits(&repository(1), &DOMAIN, &[own, other]);
    assert_eq!((strays.interrupted, strays.unknown), (vec![own], vec![other]));
}
