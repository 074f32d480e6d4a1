//! The packs that a client's own index segments may name.

use protocol::{
    ids::LeaseId,
    replicated::{Command, ledger::Item},
};

use super::rebuild::again;
use crate::{Ledger, testing::*};

/// Lets client 0 commit a snapshot in repository 1, and returns its lease.
fn commit(ledger: &mut Ledger) -> LeaseId {
    let lease = grant(ledger, 0, 1);
    apply(ledger, 5, Command::Commit { client: client(0), commit: commit_of(&lease, true) }).unwrap();
    lease.id
}

fn allows<const N: usize>(ledger: &Ledger, committed: LeaseId, leases: [LeaseId; N]) -> [bool; N] {
    let sources = ledger.pack_sources(&client(0), &repository(1), committed);
    leases.map(|lease| sources.contains(lease))
}

#[test]
fn segment_may_name_only_its_own_and_adopted_leases() {
    let mut ledger = enrolled(2);
    let earlier = commit(&mut ledger);
    let interrupted = grant(&mut ledger, 0, 1).id;
    let other_client = grant(&mut ledger, 1, 1).id;
    let other_repository = grant(&mut ledger, 0, 2).id;
    let committed = commit(&mut ledger);
    let later = commit(&mut ledger);
    assert_eq!(allows(&ledger, committed, [committed, interrupted]), [true; 2]);
    assert_eq!(allows(&ledger, committed, [earlier, other_client, other_repository, later]), [false; 4]);
    assert_eq!(allows(&ledger, later, [interrupted, committed]), [false; 2]);
}

#[test]
fn segment_may_name_a_lease_that_a_rebuild_interrupted() {
    let mut old = enrolled(2);
    let interrupted = grant(&mut old, 0, 1).id;
    let other_client = grant(&mut old, 1, 1).id;
    let mut new = again(&old.export_items().collect::<Vec<_>>());
    let committed = commit(&mut new);
    assert_eq!(allows(&new, committed, [interrupted, other_client]), [true, false]);
}

#[test]
fn segment_found_by_a_rebuild_may_name_leases_since_the_previous_snapshot() {
    let mut old = enrolled(1);
    let earlier = commit(&mut old);
    let interrupted = grant(&mut old, 0, 1).id;
    let committed = commit(&mut old);
    let later = grant(&mut old, 0, 1).id;
    // The storage does not say which leases a commit adopted.
    let mut items: Vec<Item> = old.export_items().collect();
    for item in &mut items {
        if let Item::Snapshot(snapshot) = item {
            snapshot.adopted.clear();
        }
    }
    let new = again(&items);
    assert_eq!(allows(&new, committed, [committed, interrupted]), [true; 2]);
    assert_eq!(allows(&new, committed, [earlier, later, interrupted.of_claim()]), [false; 3]);
}
