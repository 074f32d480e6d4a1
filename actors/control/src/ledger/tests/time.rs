//! Tests of clocks that are temporarily wrong, and of the corrections afterwards.

use proptest::prelude::*;
use protocol::{
    failure::Code,
    limits,
    replicated::{
        Applied, Command, Entry, Outcome,
        audit::Act,
        ledger::{Item, TimeCheck},
    },
    time::UnixMillis,
    wire::TimeAhead,
};

use crate::{Ledger, ledger::time::ClusterClock, testing::*};

const HOUR: u64 = 3_600_000;
const YEARS: u64 = 10 * 365 * 24 * HOUR;
const NOW: u64 = limits::CLOCK_MS_MIN + YEARS / 20;

fn set_time(ledger: &mut Ledger, clock: u64, signed_at: u64) -> Outcome {
    let check = TimeCheck { cluster: cluster(), now: UnixMillis(signed_at), more: Default::default() };
    apply(ledger, clock, Command::SetTime { check: check.sign(&signer(ROOT)) })
}

fn join(ledger: &mut Ledger, at: u64, number: u8, expires: u64) -> Outcome {
    let terms = terms_record(ADMINS[0], 1, terms(number, 1, expires));
    apply(ledger, at, redeem(terms, redemption(number, keys(number), "x")))
}

fn snapshot(ledger: &mut Ledger, at: u64, number: u8) {
    let lease_request = fresh_grant(ledger, number, 1);
    let Ok(Applied::Granted(lease)) = apply(ledger, at, lease_request) else { panic!("no lease") };
    apply(ledger, at, Command::Commit { client: client(number), commit: commit_of(&lease, true) }).unwrap();
}

/// A cluster whose clocks were ten years ahead for ten seconds, an hour ago.
fn once_wrong() -> Ledger {
    let mut ledger = admitted();
    join(&mut ledger, NOW, 1, NOW + HOUR).unwrap();
    snapshot(&mut ledger, NOW + 1000, 1);
    snapshot(&mut ledger, NOW + YEARS + 2000, 1);
    let lease_request = fresh_grant(&ledger, 1, 2);
    apply(&mut ledger, NOW + YEARS + 12_000, lease_request).unwrap();
    for hour in 0..3 {
        snapshot(&mut ledger, NOW + 20_000 + hour * HOUR, 1);
    }
    ledger
}

#[test]
fn cluster_time_stops_while_clocks_disagree() {
    let mut ledger = admitted();
    join(&mut ledger, NOW, 1, NOW + HOUR).unwrap();
    let terms = terms_record(ADMINS[0], 1, terms(2, 1, NOW + HOUR));
    let entry = Entry { at: None, commands: vec![redeem(terms, redemption(2, keys(2), "x"))] };
    assert!(ledger.apply(99, &entry)[0].is_ok(), "and the log goes on");
    assert_eq!(ledger.cluster_time().0, NOW);
    assert_eq!(ledger.enrollment(&client(2)).unwrap().at.0, NOW);
}

#[test]
fn a_clock_that_was_wrong_is_undone_by_the_root() {
    let mut ledger = once_wrong();
    let now = NOW + 3 * HOUR;
    let refused = join(&mut ledger, now, 2, now + HOUR).unwrap_err();
    assert_eq!(refused.code, Code::Denied);
    assert!(refused.message.contains("set-time") && refused.message.contains("2036"), "{refused}");
    assert_eq!(ledger.count_misdated(UnixMillis(now)), Some(TimeAhead { clients: 0, snapshots: 4, leases: 1 }));

    // Only the root can set the time, and only to the current time.
    let check = TimeCheck { cluster: cluster(), now: UnixMillis(now), more: Default::default() };
    let forged = Command::SetTime { check: check.sign(&signer(ADMINS[0])) };
    assert_eq!(apply(&mut ledger, now, forged).unwrap_err().code, Code::Denied);
    assert_eq!(set_time(&mut ledger, now, now - HOUR).unwrap_err().code, Code::Invalid);
    assert!(ledger.cluster_time().0 > NOW + YEARS);

    assert_eq!(set_time(&mut ledger, now, now + 1000), Ok(Applied::TimeSet(UnixMillis(now))));
    let dates: Vec<u64> = ledger.visible_snapshots(&client(1)).iter().map(|snapshot| snapshot.at.0 - NOW).collect();
    // Timestamps from the wrong clock get their latest possible value, here up to ten seconds too late.
    let expected = [1000, 10_000, 20_000, 20_000 + HOUR, 20_000 + 2 * HOUR];
    assert_eq!(dates.len(), expected.len());
    for (date, expected) in dates.iter().zip(expected) {
        assert!(date.abs_diff(expected) <= 10, "{dates:?}");
    }
    let lease = ledger.lease(&client(1), &repository(2)).unwrap();
    assert!(lease.granted_at.0.abs_diff(NOW + 20_000) <= 10);
    assert_eq!(lease.expires.millis_since(lease.granted_at), limits::LEASE_SECS_MAX * 1000);
    assert_eq!(ledger.count_misdated(UnixMillis(now)), None);
    assert!(matches!(ledger.audit_entries_after(0).last().unwrap().act, Act::TimeSet { to, .. } if to.0 == now));

    join(&mut ledger, now, 2, now + HOUR).unwrap();
    // The same again changes nothing.
    assert_eq!(set_time(&mut ledger, now + 5, now + 1000), Ok(Applied::TimeSet(UnixMillis(now + 5))));
}

#[test]
fn leases_end_by_the_clocks_while_the_time_is_ahead() {
    let mut ledger = once_wrong();
    let now = NOW + 3 * HOUR;
    let lease_request = fresh_grant(&ledger, 1, 3);
    apply(&mut ledger, now, lease_request).unwrap();
    let overdue = |at| ledger.overdue_leases(UnixMillis(at)).map(|lease| lease.repository).collect::<Vec<_>>();
    assert_eq!(overdue(now + 1), [repository(2)]);
    assert_eq!(overdue(now + limits::LEASE_SECS_MAX * 1000 + limits::READING_MS), [repository(2), repository(3)]);
}

#[test]
fn clock_corrections_survive_a_rebuild() {
    let mut old = once_wrong();
    let items: Vec<Item> = old.export_items().collect();
    let mut new = super::rebuild::again(&items);
    assert_eq!(new.cluster_time(), old.cluster_time());
    let now = NOW + 4 * HOUR;
    for ledger in [&mut old, &mut new] {
        set_time(ledger, now, now).unwrap();
    }
    assert_eq!(new.visible_snapshots(&client(1)), old.visible_snapshots(&client(1)));
    assert_eq!(new.cluster_time().0, now);
}

/// The pauses between log entries, in milliseconds.
fn pauses() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(prop_oneof![4 => 0..60_000u64, 1 => 0..12 * HOUR], 1..40)
}

proptest! {
    /// Every timestamp is corrected, however long the clocks were wrong and however late it was noticed. The error is
    /// bounded by the pause before the clocks were right again.
    #[test]
    fn every_date_is_set_right(
        before in pauses(), wrong in pauses(), after in pauses(), ahead in 36 * HOUR..2 * YEARS,
    ) {
        let mut time = ClusterClock::default();
        let mut now = NOW;
        let mut dated = Vec::new();
        let mut slack = limits::READING_MS;
        for (pauses, ahead) in [(&before, 0), (&wrong, ahead), (&after, 0)] {
            for (index, pause) in pauses.iter().enumerate() {
                now += pause;
                if std::ptr::eq(pauses, &after) && index == 0 {
                    slack += pause;
                }
                let last = time.cluster_time();
                time.follow(Some(UnixMillis(now + ahead)));
                prop_assert!(time.cluster_time() >= last, "it falls by itself");
                dated.push((now, time.cluster_time()));
            }
        }
        // The fault is detectable only if an entry was logged after the clocks were corrected.
        prop_assume!(time.is_ahead());
        let mut last = UnixMillis::default();
        for (right, date) in dated {
            let corrected = time.corrected_time(date);
            prop_assert!(corrected.0.abs_diff(right) <= slack, "{right}: {date:?} became {corrected:?}");
            prop_assert!(corrected >= last, "their order has changed");
            last = corrected;
        }
    }

    /// With arbitrary clocks, cluster time never decreases, and no timestamp lies in the future.
    #[test]
    fn cluster_time_never_decreases(clocks in prop::collection::vec(prop::option::of(0..2 * YEARS), 1..100)) {
        let mut time = ClusterClock::default();
        let mut dates = Vec::new();
        for clock in clocks {
            let last = time.cluster_time();
            time.follow(clock.map(UnixMillis));
            prop_assert!(time.cluster_time() >= last);
            dates.push(time.cluster_time());
        }
        if time.is_ahead() {
            prop_assert!(dates.iter().all(|date| time.corrected_time(*date) <= time.wall_time()));
        }
    }
}
