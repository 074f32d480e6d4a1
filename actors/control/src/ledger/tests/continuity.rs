//! Tests of the continuity check against Raft snapshots that a leader has forged.

use super::{
    keys::{FIRST_DEPOSIT, KITS, decide, deposit, ledger, succeed},
    *,
};

/// A ledger whose first client has a snapshot and a deposited key ring.
fn ledger_in_use() -> Ledger {
    let mut ledger = ledger();
    decide(&mut ledger, deposit(FIRST_DEPOSIT)).unwrap();
    let lease = grant(&mut ledger, 0, 1);
    decide(&mut ledger, Command::Commit { client: client(0), commit: commit_of(&lease, true) }).unwrap();
    ledger
}

fn victim(ledger: &mut Ledger) -> &mut ClientState {
    ledger.enrolled_client_mut(&client(0)).unwrap()
}

fn snapshots(ledger: &mut Ledger) -> &mut BTreeMap<u64, SnapshotRecord> {
    &mut victim(ledger).chains.get_mut(&repository(1)).unwrap().snapshots
}

#[test]
fn forgeries_that_hide_a_late_client_are_contradictions() {
    type Forgery = fn(&mut Ledger);
    let forgeries: [(Forgery, &str); 15] = [
        (|it| _ = it.clients.remove(&client(0)), "the client \"client 0\" is missing"),
        (|it| it.versioned = VersionedState::default(), "cluster version"),
        (|it| it.incarnation += 1, "restarted"),
        (|it| victim(it).enrollment.tags.push("manual".into()), "different enrollment"),
        (|it| victim(it).enrollment.at.0 += 1, "different enrollment"),
        (|it| snapshots(it).clear(), "different snapshots"),
        (|it| snapshots(it).values_mut().for_each(|snapshot| snapshot.at.0 += 1), "different snapshots"),
        (|it| snapshots(it).values_mut().for_each(|it| it.adopted.push(it.commit.lease)), "different snapshots"),
        (|it| victim(it).key_history.clear(), "key rings"),
        (|it| victim(it).key_history[0].ring = None, "key rings"),
        (|it| victim(it).enrollment.keys.commit = key(7), "keys"),
        (|it| victim(it).enrollment.keys.tls = key(7), "keys"),
        (
            |it| {
                let first = victim(it).key_history[0].clone();
                victim(it).key_history.push(Tenure { keys: keys(7), ..first });
            },
            "keys",
        ),
        (|it| victim(it).enrollment.kit = KITS[1].public_keys(), "keys"),
        (
            |it| {
                victim(it).enrollment.kit = KITS[1].public_keys();
                apply(it, 1, succeed(&KITS[1], 1, keys(7), &KITS[1])).unwrap();
            },
            "keys",
        ),
    ];
    for (forge, sent) in forgeries {
        let mut forged = ledger_in_use();
        forge(&mut forged);
        let found = forged.contradictions(&ledger_in_use());
        assert!(matches!(&found[..], [one] if one.contains(sent)), "{sent}: {found:?}");
    }
}

#[test]
fn raft_snapshot_cannot_duplicate_or_redate_snapshots() {
    let mut forged = ledger_in_use();
    let copy = victim(&mut forged).chains[&repository(1)].clone();
    victim(&mut forged).chains.insert(repository(2), copy);
    let mut read = empty();
    forged.parts().try_for_each(|(key, part)| read.load_part(&key, &part)).unwrap_err();

    forged.cluster_clock.follow(Some(UnixMillis(1000)));
    forged.cluster_clock.import_reading(UnixMillis(0), UnixMillis(1000));
    assert_eq!(forged.corrected_time(UnixMillis(1)), UnixMillis(1));
}

#[test]
fn raft_snapshot_with_mismatched_client_id_is_refused() {
    let mut forged = ledger_in_use();
    victim(&mut forged).enrollment.client = ClientId([u8::MAX; 16]);
    let mut read = empty();
    forged.parts().try_for_each(|(key, part)| read.load_part(&key, &part)).unwrap_err();
}

#[test]
fn only_a_signed_policy_index_is_taken_from_the_ledger() {
    let mut records = crate::RecordSet::new(cluster(), key(ROOT));
    records.insert(keyset(1));
    let is_index = |record: &protocol::record::Record| matches!(record.payload(), Payload::Policies(_));
    let index = policy_records(1, &Default::default()).into_iter().find(is_index).unwrap().signed().clone();
    let mut unsigned = index.clone();
    unsigned.head.signature = keyset(1).signed().head.signature;
    let sent = [index, unsigned, revocation(ADMINS[0], 0).signed().clone()];
    assert_eq!(sent.map(|signed| records.verified_new_index(signed).is_some()), [true, false, false]);
}

#[test]
fn keys_and_kits_may_change_several_times_while_a_voter_is_away() {
    let mut later = ledger_in_use();
    for (last, (by, next)) in (1..).zip([(0, 1), (1, 1), (1, 0)]) {
        decide(&mut later, succeed(&KITS[by], last, keys(6 + last as u8), &KITS[next])).unwrap();
        assert_eq!(later.contradictions(&ledger_in_use()), [""; 0]);
    }
}
