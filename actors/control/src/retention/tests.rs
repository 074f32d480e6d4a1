use std::time::Duration;

use jiff::{Timestamp, tz::TimeZone};
use proptest::prelude::*;

use super::*;

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

fn no_rules() -> KeepRules {
    KeepRules { last: 0, periods: [0; 5], within: None, zone: TimeZone::UTC }
}

fn keep_last(last: u32) -> KeepRules {
    KeepRules { last, ..no_rules() }
}

fn keep_daily(days: u32) -> KeepRules {
    KeepRules { periods: [0, days, 0, 0, 0], ..no_rules() }
}

fn keep_weekly(weeks: u32) -> KeepRules {
    KeepRules { periods: [0, 0, weeks, 0, 0], ..no_rules() }
}

fn at(text: &str) -> u64 {
    text.parse::<Timestamp>().unwrap().as_millisecond() as u64
}

/// Complete snapshots with these dates, in the order of the chain.
fn history(dates: impl IntoIterator<Item = u64>) -> Vec<DatedSnapshot> {
    let dated =
        |(sequence, at)| DatedSnapshot { sequence, at: UnixMillis(at), is_complete: true, is_missing_data: false };
    (1..).zip(dates).map(dated).collect()
}

/// The sequence numbers of the snapshots that are kept.
fn kept(keep: &KeepRules, snapshots: &[DatedSnapshot]) -> Vec<u64> {
    let all = snapshots.iter().zip(keep.reasons(snapshots));
    all.filter(|(_, reasons)| !reasons.is_empty()).map(|(snapshot, _)| snapshot.sequence).collect()
}

#[test]
fn without_rules_nothing_expires() {
    let mut snapshots = history((0..5).map(|day| day * DAY));
    snapshots[1].is_complete = false;
    assert_eq!(kept(&no_rules(), &snapshots), [1, 2, 3, 4, 5]);
}

#[test]
fn a_daily_rule_counts_only_days_that_have_a_snapshot() {
    let snapshots = history([DAY, 2 * DAY, 2 * DAY + HOUR, 40 * DAY, 90 * DAY, 90 * DAY + HOUR]);
    assert_eq!(kept(&keep_daily(3), &snapshots), [3, 4, 6]);
}

#[test]
fn the_oldest_snapshot_stays_while_a_count_is_not_filled() {
    let snapshots = history([DAY, DAY + HOUR, 2 * DAY]);
    let reasons = keep_daily(7).reasons(&snapshots);
    assert_eq!(reasons[0], BTreeSet::from([KeepReason::Oldest]));
    assert_eq!(kept(&keep_daily(2), &snapshots), [2, 3]);
}

#[test]
fn weeks_begin_on_monday_also_across_a_new_year() {
    let days = ["2026-12-20", "2026-12-27", "2026-12-28", "2027-01-01", "2027-01-03", "2027-01-04"];
    let snapshots = history(days.map(|day| at(&format!("{day}T12:00:00Z"))));
    assert_eq!(kept(&keep_weekly(3), &snapshots), [2, 5, 6]);
}

#[test]
fn days_follow_the_time_zone_of_the_policy() {
    let snapshots = history(["01T12", "02T20", "02T23", "03T12"].map(|it| at(&format!("2026-03-{it}:30:00Z"))));
    let daily = keep_daily(2);
    assert_eq!(kept(&daily, &snapshots), [3, 4]);
    assert_eq!(kept(&KeepRules { zone: TimeZone::fixed(jiff::tz::offset(2)), ..daily }, &snapshots), [2, 4]);
}

#[test]
fn a_flood_of_snapshots_does_not_push_out_earlier_days() {
    let snapshots = history((1..=4).map(|day| day * DAY).chain((0..500).map(|second| 5 * DAY + second * 1000)));
    assert_eq!(kept(&keep_last(3), &snapshots), [3, 4, 502, 503, 504]);
}

#[test]
fn a_long_pause_does_not_age_the_whole_history_at_once() {
    let within = KeepRules { within: Some(Duration::from_millis(4 * DAY)), ..no_rules() };
    assert_eq!(kept(&within, &history((1..=7).map(|day| day * DAY))), [3, 4, 5, 6, 7]);
    assert_eq!(kept(&within, &history([1, 2, 3, 4, 400].map(|day| day * DAY))), [2, 3, 4, 5]);
}

#[test]
fn a_partial_snapshot_stays_until_a_complete_one_follows() {
    let mut snapshots = history((1..=4).map(|day| day * DAY));
    snapshots[1].is_complete = false;
    snapshots[3].is_complete = false;
    assert_eq!(kept(&keep_last(5), &snapshots), [1, 3, 4]);
}

#[test]
fn a_snapshot_that_lacks_data_displaces_no_other() {
    let mut snapshots = history((1..=3).map(|day| day * DAY));
    snapshots[2].is_missing_data = true;
    assert_eq!(kept(&keep_last(1), &snapshots), [2, 3]);
}

#[test]
fn a_nightly_backup_that_sometimes_ends_after_midnight_loses_no_night() {
    let minutes = |night: u64| if night % 3 == 1 { 2 } else { 0 };
    let nights = history((1..=9).map(|night| night * DAY - 60_000 + minutes(night) * 60_000));
    assert_eq!(kept(&keep_daily(14), &nights), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    // The rule uses up no count, and keeps nothing of a day that is not counted.
    assert_eq!(kept(&keep_daily(3), &nights), [6, 7, 8, 9]);
    assert_eq!(keep_daily(3).reasons(&nights)[6], BTreeSet::from([KeepReason::FirstOfPeriod]));

    let hours = history((0..72).map(|hour| hour * HOUR));
    assert_eq!(kept(&keep_daily(2), &hours), [48, 72]);
}

fn any_rules() -> impl Strategy<Value = KeepRules> {
    (0..4u32, [0..4u32, 0..4, 0..4, 0..4, 0..3], proptest::option::of(1..60u64)).prop_map(|(last, periods, days)| {
        KeepRules { within: days.map(|days| Duration::from_millis(days * DAY)), last, periods, ..no_rules() }
    })
}

fn any_history() -> impl Strategy<Value = Vec<DatedSnapshot>> {
    let gap = prop_oneof![1..HOUR, HOUR..2 * DAY, DAY..200 * DAY];
    proptest::collection::vec(gap, 1..60).prop_map(|gaps| {
        history(gaps.into_iter().scan(at("2024-01-01T00:00:00Z"), |now, gap| {
            *now += gap;
            Some(*now)
        }))
    })
}

proptest! {
    #[test]
    fn the_newest_complete_snapshot_stays_whatever_its_date(
        keep in any_rules(),
        mut snapshots in any_history(),
        date: u64,
    ) {
        snapshots.last_mut().unwrap().at = UnixMillis(date);
        prop_assert_eq!(kept(&keep, &snapshots).last().copied(), Some(snapshots.len() as u64));
    }

    /// Otherwise every daily evaluation would eat a little more of a history that no longer grows.
    #[test]
    fn a_second_evaluation_expires_nothing_more(keep in any_rules(), mut snapshots in any_history()) {
        let first = kept(&keep, &snapshots);
        snapshots.retain(|snapshot| first.contains(&snapshot.sequence));
        prop_assert_eq!(kept(&keep, &snapshots), first);
    }

    /// The integrity check relies on this.
    #[test]
    fn a_later_snapshot_never_brings_an_earlier_one_back(keep in any_rules(), snapshots in any_history()) {
        let bound = |snapshots: &[DatedSnapshot]| -> Vec<u64> {
            let is_bound = |reasons: &BTreeSet<KeepReason>| reasons.iter().any(|reason| reason.is_binding());
            (1..).zip(keep.reasons(snapshots)).filter(|(_, reasons)| is_bound(reasons)).map(|(sequence, _)| sequence).collect()
        };
        let before = bound(&snapshots[..snapshots.len() - 1]);
        let after = bound(&snapshots);
        prop_assert!(after.iter().all(|it| before.contains(it) || *it == snapshots.len() as u64), "{before:?} {after:?}");
    }
}
