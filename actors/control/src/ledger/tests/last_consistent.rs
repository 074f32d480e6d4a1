//! Retention keeps the last consistent version of each torn path.

use protocol::{
    limits,
    replicated::{Command, Coverage, Extent, TornPaths, TreeSize},
};

use super::holds::Machine;
use crate::{
    retention::{KeepReason, SignedCommits, SignedFacts},
    testing::client,
};

const A: u64 = 1;
const B: u64 = 2;

/// A client under `keep_last=1`, and the commits that it has signed.
struct TornMachine {
    machine: Machine,
    signed: SignedCommits,
}

impl TornMachine {
    fn new() -> Self {
        Self { machine: Machine::new(), signed: SignedCommits::new() }
    }

    /// Commits a backup, applies retention, and returns the sequence numbers that stay.
    fn commit(&mut self, torn_paths: TornPaths, extent: Extent) -> Vec<u64> {
        self.machine.commit((1, 1, false), Some(extent));
        let newest = self.machine.ledger.newest_complete_backup(&client(0)).unwrap();
        self.signed.insert(newest.id, SignedFacts { torn_paths, ..SignedFacts::at(newest.at) });
        for expiry in self.machine.history().expiries(&self.signed) {
            self.machine.apply(Command::ExpireSnapshots { expiry });
        }

        let ledger = &self.machine.ledger;
        assert_eq!(self.machine.history().unjustified_expiries(&self.signed, ledger.cluster_time()), []);
        ledger.visible_snapshots(&client(0)).iter().map(|snapshot| snapshot.commit.sequence).collect()
    }

    fn back_up(&mut self, torn: &[u64]) -> Vec<u64> {
        self.commit(TornPaths::of(torn.to_vec()), Extent::default())
    }
}

#[test]
fn each_torn_path_keeps_its_own_last_consistent_snapshot() {
    let mut machine = TornMachine::new();
    let steps: [(&[u64], &[u64]); 9] = [
        (&[], &[1]),
        (&[], &[2]),
        (&[A], &[2, 3]),
        (&[A], &[2, 4]),
        (&[A, B], &[2, 4, 5]),
        (&[A, B], &[2, 4, 6]),
        (&[A], &[2, 7]),
        (&[B], &[2, 7, 8]),
        (&[], &[9]),
    ];
    for (torn, kept) in steps {
        assert_eq!(machine.back_up(torn), kept, "with {torn:?} torn");
    }
}

#[test]
fn review_gives_the_reason() {
    let mut machine = TornMachine::new();
    machine.back_up(&[]);
    machine.back_up(&[A]);
    let first = machine.machine.ledger.history(&client(0))[0].id;
    assert_eq!(machine.machine.history().keep_reasons(&machine.signed)[&first], [KeepReason::LastConsistent].into());
}

#[test]
fn path_that_was_never_consistent_keeps_nothing() {
    let mut machine = TornMachine::new();
    machine.back_up(&[A]);
    assert_eq!(machine.back_up(&[A]), [2]);
}

#[test]
fn backup_with_too_many_torn_paths_is_consistent_for_none() {
    let mut machine = TornMachine::new();
    machine.back_up(&[]);
    machine.back_up(&[A]);
    machine.commit(TornPaths::TooMany, Extent::default());
    assert_eq!(machine.commit(TornPaths::TooMany, Extent::default()), [1, 2, 4]);
    assert_eq!(machine.back_up(&[A, B]), [1, 2, 5]);
}

#[test]
fn client_that_tears_ever_more_paths_keeps_only_the_oldest_snapshots() {
    let limit = limits::LAST_CONSISTENT_MAX as u64;
    let mut machine = TornMachine::new();
    let mut kept = Vec::new();
    for count in 0..2 * limit {
        kept = machine.back_up(&Vec::from_iter(0..count));
    }
    assert_eq!(kept, Vec::from_iter((1..=limit).chain([2 * limit])));
}

#[test]
fn last_consistent_snapshot_stays_while_a_later_one_is_held() {
    let megabytes = |count: u64| Extent { size: TreeSize { chunks: 1, bytes: count << 20 }, ..Extent::default() };
    let mut machine = TornMachine::new();
    machine.commit(TornPaths::default(), megabytes(100));
    machine.commit(TornPaths::of(vec![A]), megabytes(100));
    assert_eq!(machine.commit(TornPaths::default(), megabytes(1)), [1, 2, 3]);

    machine.machine.release();
    assert_eq!(machine.commit(TornPaths::default(), megabytes(1)), [4]);
}

#[test]
fn snapshot_without_the_disk_of_a_torn_path_is_not_its_consistent_version() {
    let with_disk = || Extent { coverage: Coverage { mounted: vec![7], emptied: Vec::new() }, ..Extent::default() };
    let mut machine = TornMachine::new();
    machine.commit(TornPaths::default(), with_disk());
    machine.commit(TornPaths::of(vec![A]), with_disk());
    machine.back_up(&[]);
    assert_eq!(machine.commit(TornPaths::of(vec![A]), with_disk()), [1, 3, 4]);
}
