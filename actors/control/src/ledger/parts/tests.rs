use protocol::{ids::ClusterId, limits, replicated::Command};

use super::*;
use crate::testing::*;

/// The parts that a change of the ledger writes.
fn changed_by(ledger: &mut Ledger, command: Command) -> Vec<PartKey> {
    let before = ledger.clone();
    apply(ledger, 50, command).unwrap();
    ledger
        .parts_changed_since(Some(&before))
        .map(|(key, _)| key)
        .filter(|key| !matches!(key, PartKey::Core | PartKey::Time))
        .collect()
}

#[test]
fn a_backup_writes_little_however_many_there_were() {
    let mut ledger = enrolled(5);
    let repository = repository(1);
    let of = |part| PartKey::Client(client(2), part);
    for sequence in 1..=40 {
        let lease = grant(&mut ledger, 2, 1);
        let commit = Command::Commit { client: client(2), commit: commit_of(&lease, true) };
        let mut changed = changed_by(&mut ledger, commit);
        changed.retain(|key| !matches!(key, PartKey::Dedup(..)));
        let snapshots = ClientPart::Snapshots(repository, sequence / SNAPSHOTS_PER_PART);
        assert_eq!(changed, [of(ClientPart::Chain(repository)), of(snapshots)]);
    }
    assert_eq!(Stored::new(&ledger).read(), ledger);
}

#[test]
fn removed_parts_are_reported_as_changed() {
    let mut ledger = enrolled(1);
    let name = object(grant(&mut ledger, 0, 1).id, 1);
    let repository = repository(1);
    let suspect = missing(name);
    let part = PartKey::Dedup(repository, DOMAIN, DedupPart::Suspect(shard_of(&name)));
    let objects = vec![suspect];
    assert!(changed_by(&mut ledger, Command::MarkSuspect { repository, domain: DOMAIN, objects }).contains(&part));
    let before = ledger.clone();
    apply(&mut ledger, 50, Command::ClearSuspect { repository, domain: DOMAIN, objects: vec![suspect.key] }).unwrap();
    assert!(ledger.parts_changed_since(Some(&before)).any(|(key, bytes)| (key, bytes) == (part, None)));
}

#[test]
fn parts_that_make_no_sense_are_refused() {
    let ledger = enrolled(1);
    let stored = Stored::new(&ledger);
    let put = |key: &PartKey, bytes: &[u8]| empty().load_part(key, bytes);
    let core = &stored.parts()[&PartKey::Core];
    assert_eq!(put(&PartKey::Core, core), Ok(()));
    let mut other = Ledger::new(ClusterId([9; 32]), key(ROOT), INCARNATION);
    assert!(other.load_part(&PartKey::Core, core).is_err());
    for (key, bytes) in stored.parts() {
        assert!(put(key, &[]).is_err() && put(key, &[bytes, &[0][..]].concat()).is_err(), "{key:?}");
    }
    let mut ledger = ledger;
    grant(&mut ledger, 0, 1);
    let chain = PartKey::Client(client(0), ClientPart::Chain(repository(1)));
    assert!(put(&chain, &Stored::new(&ledger).parts()[&chain]).is_err(), "whose it is was not told");
}

/// Each backup writes the newest of them again.
#[test]
fn parts_of_a_client_stay_small() {
    let mut ledger = enrolled(1);
    let lease = grant(&mut ledger, 0, 1);
    let mut commit = commit_of(&lease, true);
    let most = 0..limits::SEGMENTS_PER_COMMIT_MAX as u8;
    commit.segments = most.map(|salt| object(lease.id, salt)).collect();
    apply(&mut ledger, 50, Command::Commit { client: client(0), commit }).unwrap();
    let largest = Stored::new(&ledger).parts().values().map(Vec::len).max().unwrap();
    assert!(largest * (SNAPSHOTS_PER_PART as usize) < limits::FRAME_BYTES_MAX / 4, "{largest}");
}
