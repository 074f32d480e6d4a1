use actors_net::db::{PanicSafeDb, open};
use openraft::CommittedLeaderId;
use protocol::{
    crypto::sign::Signer,
    ids::{ClusterId, NodeId},
    replicated::Entry,
    time::UnixMillis,
};
use testkit::Memory;

use super::*;

fn empty() -> Ledger {
    let root = Signer::from_seed(&[1; 32]).public();
    Ledger::new(ClusterId::of_root(&root), root, 1)
}

/// Applies one more entry.
fn go_on(ledger: &mut Ledger, index: u64) {
    ledger.apply(index, &Entry { at: Some(UnixMillis(index * 1000)), commands: Vec::new() });
    ledger.record_voters(vec![NodeId([index as u8; 16])]);
}

fn after(ledger: &Ledger, index: u64) -> Ledger {
    let mut ledger = ledger.clone();
    go_on(&mut ledger, index);
    ledger
}

fn kept(ledger: &Ledger) -> SavedRaftSnapshot {
    let index = ledger.applied_index().unwrap();
    let last_log_id = Some(LogId::new(CommittedLeaderId::new(1, 2), index));
    let meta = SnapshotMeta { last_log_id, snapshot_id: index.to_string(), ..SnapshotMeta::default() };
    SavedRaftSnapshot { meta, snapshot: RaftSnapshot(Arc::new(ledger.clone())) }
}

fn put(database: &PanicSafeDb, before: Option<&Ledger>, now: &Ledger) {
    let before = before.map(|before| RaftSnapshot(Arc::new(before.clone())));
    database
        .write(Durability::Immediate, |transaction| write_changed_parts(transaction, before.as_ref(), &kept(now)))
        .unwrap();
}

fn found(database: &PanicSafeDb) -> Option<(SnapshotMeta, Ledger)> {
    let kept = database.read(|transaction| read_snapshot(transaction, empty())).unwrap();
    kept.map(|SavedRaftSnapshot { meta, snapshot: image }| (meta, Ledger::clone(&image.0)))
}

#[test]
fn incrementally_written_snapshot_round_trips() {
    let memory = Memory::default();
    let database = open(Box::new(memory.clone())).unwrap();
    let mut last = after(&empty(), 1);
    // A write without `before` replaces unknown contents.
    put(&database, None, &after(&last, 2));
    put(&database, None, &last);
    assert_eq!(found(&database), Some((kept(&last).meta, last.clone())));
    // Enough entries that part numbers exceed one byte.
    for round in 1..=5 {
        let before = last.clone();
        for index in 4_000 * round..4_000 * (round + 1) {
            go_on(&mut last, index);
        }
        put(&database, Some(&before), &last);
        assert_eq!(found(&database), Some((kept(&last).meta, last.clone())));
    }
    drop(database);
    assert_eq!(found(&open(Box::new(memory)).unwrap()).unwrap().1, last);
}

#[test]
fn a_part_that_cannot_be_read_is_damage() {
    let database = open(Box::new(Memory::default())).unwrap();
    put(&database, None, &after(&empty(), 1));
    let spoil = |transaction: &WriteTransaction| {
        transaction.open_table(PARTS)?.insert(codec::encode(&PartKey::Time).as_slice(), &[0xff][..])?;
        Ok(())
    };
    database.write(Durability::Immediate, spoil).unwrap();
    let read = database.read(|transaction| read_snapshot(transaction, empty()));
    assert!(matches!(read, Err(redb::Error::Corrupted(_))));
}
