//! Images that a leader has made up.

use super::{
    keys::{KITS, decide, ledger, succeed},
    *,
};

/// One whose first client has a snapshot.
fn at_work() -> Ledger {
    let mut ledger = ledger();
    let lease = grant(&mut ledger, 0, 1);
    decide(&mut ledger, Command::Commit { client: client(0), commit: commit_of(&lease, true) }).unwrap();
    ledger
}

fn victim(ledger: &mut Ledger) -> &mut Client {
    ledger.holder(&client(0)).unwrap()
}

fn snapshots(ledger: &mut Ledger) -> &mut BTreeMap<u64, SnapshotRecord> {
    &mut victim(ledger).chains.get_mut(&repository(1)).unwrap().snapshots
}

#[test]
fn whatever_would_hide_that_a_client_is_late_contradicts_what_was_decided() {
    type Forgery = fn(&mut Ledger);
    let forgeries: [(Forgery, &str); 10] = [
        (|it| _ = it.clients.remove(&client(0)), "the client \"client 0\" is gone"),
        (|it| it.later = Later::default(), "level"),
        (|it| it.incarnation += 1, "begun again"),
        (|it| victim(it).enrollment.tags.push("manual".into()), "joined otherwise"),
        (|it| victim(it).enrollment.at.0 += 1, "joined otherwise"),
        (|it| snapshots(it).clear(), "other snapshots"),
        (|it| snapshots(it).values_mut().for_each(|snapshot| snapshot.at.0 += 1), "other snapshots"),
        (|it| victim(it).enrollment.keys = keys(7), "keys"),
        (|it| victim(it).enrollment.kit = KITS[1].keys(), "keys"),
        (
            |it| {
                victim(it).enrollment.kit = KITS[1].keys();
                apply(it, 1, succeed(&KITS[1], 1, keys(7), &KITS[1])).unwrap();
            },
            "keys",
        ),
    ];
    for (forge, told) in forgeries {
        let mut forged = at_work();
        forge(&mut forged);
        let found = forged.contradictions(&at_work());
        assert!(matches!(&found[..], [one] if one.contains(told)), "{told}: {found:?}");
    }
}

#[test]
fn keys_and_kits_may_change_several_times_while_a_voter_is_away() {
    let mut later = at_work();
    for (last, (by, next)) in (1..).zip([(0, 1), (1, 1), (1, 0)]) {
        decide(&mut later, succeed(&KITS[by], last, keys(6 + last as u8), &KITS[next])).unwrap();
        assert_eq!(later.contradictions(&at_work()), [""; 0]);
    }
}
