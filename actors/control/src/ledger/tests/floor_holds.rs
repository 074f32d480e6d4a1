//! Dropping records neither ends a hold nor causes one, now or later.

use std::collections::BTreeMap;

use proptest::prelude::*;
use protocol::{
    ids::SnapshotId,
    replicated::{Coverage, DispositionAction, Extent, TreeSize},
};

use super::{changes::Series, holds::Machine, imports::records};
use crate::{
    retention::{ClientHolds, KeepReason},
    testing::*,
};

fn held(machine: &Machine) -> BTreeMap<u64, KeepReason> {
    let holds = ClientHolds::of_jobs((&machine.records, &machine.ledger), &client(0), &[None]);
    let history = machine.ledger.history(&client(0));
    let sequence = |id: &SnapshotId| history.iter().find(|it| it.id == *id).unwrap().commit.sequence;
    holds.held.iter().map(|(id, reason)| (sequence(id), *reason)).collect()
}

fn extent(megabytes: u64, mounted: &[u64]) -> Extent {
    let coverage = Coverage { mounted: mounted.to_vec(), emptied: Vec::new() };
    Extent { size: TreeSize { chunks: 1, bytes: megabytes << 20 }, coverage }
}

/// A machine with these backups, of which those that are not pinned, held or the newest are old enough to be dropped.
fn aged(extents: impl IntoIterator<Item = Extent>, pinned: &[u64]) -> Machine {
    let mut machine = Machine::new();
    let mut extents = extents.into_iter().peekable();
    while let Some(extent) = extents.next() {
        if extents.peek().is_none() {
            // An alarm that has ended keeps all snapshots for 30 days.
            machine.wait(31);
        }
        machine.commit((1, 1, false), Some(extent));
    }
    machine.change(DispositionAction::Pin, pinned);
    machine.age();
    machine
}

fn sizes(megabytes: &[u64]) -> impl Iterator<Item = Extent> {
    megabytes.iter().map(|megabytes| extent(*megabytes, &[]))
}

/// The held snapshots. The reason of an old alarm may name another of its losses once records are dropped.
fn held_sequences(machine: &Machine) -> Vec<u64> {
    held(machine).into_keys().collect()
}

/// Purges and drops as a weekly prune does, and checks that the holds stay the same.
fn prune(machine: &mut Machine) -> Vec<u64> {
    machine.publish();
    machine.purge();
    let before = held_sequences(machine);
    let left = machine.drop_planned();
    assert_eq!(held_sequences(machine), before);
    left
}

/// Backs up daily, with a prune after each week. Returns the sequence numbers that are held in the end.
fn weeks(series: &mut Series, count: usize) -> Vec<u64> {
    for _ in 0..count {
        series.back_up(7);
        prune(&mut series.machine);
    }
    series.back_up(0)
}

#[test]
fn a_sudden_loss_stays_held_and_a_slow_one_does_not_become_sudden() {
    let mut machine = aged(sizes(&[100, 100, 10, 10, 10, 10, 10, 10]), &[2]);
    assert_eq!(prune(&mut machine), [1, 2, 3, 4, 5, 6, 8]);
    assert_eq!(held(&machine), [(2, KeepReason::BeforeDeletion)].into());

    let mut machine = aged(sizes(&[100, 100, 85, 72, 61, 52, 44, 37]), &[2]);
    assert_eq!(prune(&mut machine), [1, 2, 3, 4, 5, 8]);
    assert_eq!(held(&machine), [].into());
}

#[test]
fn the_record_that_shows_that_lost_data_came_back_stays() {
    let mut machine = aged(sizes(&[100, 100, 10, 10, 10, 10, 100, 100, 85, 72, 61]), &[2]);
    assert_eq!(prune(&mut machine), [1, 2, 3, 4, 5, 7, 11]);
    assert_eq!(held(&machine), [].into());
    machine.drop_all();
    assert_eq!(held(&machine), [(2, KeepReason::BeforeDeletion)].into(), "without it the hold returns");
}

#[test]
fn the_record_that_shows_that_a_replaced_disk_was_filled_again_stays() {
    let later = [70, 70, 70, 95, 95, 80].map(|megabytes| extent(megabytes, &[7]));
    let mut machine = aged([extent(100, &[7]), extent(100, &[7]), extent(70, &[])].into_iter().chain(later), &[2]);
    assert_eq!(prune(&mut machine), [1, 2, 3, 4, 5, 7, 9]);
    assert_eq!(held(&machine), [].into());
    machine.drop_all();
    assert_eq!(held(&machine), [(2, KeepReason::BeforeMissingSource)].into(), "without it the hold returns");
}

#[test]
fn a_later_backup_does_not_become_the_one_that_new_default_exclusions_excuse() {
    let corrected = std::iter::repeat_n(extent(100, &[Coverage::CORRECTED_DEFAULTS]), 3);
    let mut machine = aged(sizes(&[100; 4]).chain(corrected), &[7]);
    assert_eq!(prune(&mut machine), [1, 4, 5, 7]);
}

#[test]
fn a_hold_on_replaced_data_outlasts_its_comparisons_and_a_rebuild_until_it_is_released() {
    let mut series = Series::calm();
    assert_eq!(series.replace(0..90).back_up(1), [3]);
    assert_eq!(weeks(&mut series, 7), [3]);
    let summary = series.machine.ledger.series_summary(&client(0), &repository(1), &series_id(1)).unwrap();
    assert!(summary.through > 10 && summary.changes.0.len() < 200, "{summary:?}");
    assert!(series.machine.sequences().len() < 40);

    series.machine.rebuild();
    assert_eq!(series.back_up(1), [3]);
    series.machine.release();
    assert_eq!(series.back_up(1), []);
}

#[test]
fn a_release_does_not_end_a_later_hold_after_records_are_dropped() {
    let mut series = Series::calm();
    assert_eq!(series.replace(0..90).back_up(3), [3]);
    series.machine.release();
    assert_eq!(series.replace(0..90).back_up(1), [6]);

    assert_eq!(weeks(&mut series, 7), [6]);
    let summary = series.machine.ledger.series_summary(&client(0), &repository(1), &series_id(1)).unwrap();
    assert!(summary.through > 7, "the hold does not come from the summary: {summary:?}");
    assert!(series.kept().contains(&6));
}

#[test]
fn a_hold_from_a_summary_ends_when_its_data_is_back() {
    let mut series = Series::calm();
    let clean = series.files.clone();
    series.replace(0..90);
    assert_eq!(weeks(&mut series, 7), [3]);
    series.files = clean;
    assert_eq!(series.back_up(1), []);
}

#[test]
fn a_hold_from_a_summary_remembers_later_exclusions() {
    let mut series = Series::calm();
    let clean = series.files[..60].to_vec();
    series.replace(0..60).back_up(5);
    series.exclude(30);
    assert_eq!(weeks(&mut series, 7), [3]);
    let summary = series.machine.ledger.series_summary(&client(0), &repository(1), &series_id(1)).unwrap();
    assert!(summary.through > 9, "{summary:?}");
    series.files = clean;
    assert_eq!(series.back_up(1), []);
}

#[test]
fn a_monthly_replacement_stays_usual_although_the_earlier_ones_were_dropped() {
    let mut series = Series::calm();
    for month in 0..4 {
        let held = weeks(series.replace(0..90), 4);
        assert_eq!(held.is_empty(), month >= 2, "month {month}");
        if !held.is_empty() {
            series.machine.records = records(&["keep_last=1"]);
            series.machine.release();
        }
    }
}

#[test]
fn the_ledger_drops_no_comparison_that_the_summary_lacks() {
    let mut series = Series::calm();
    series.back_up(3);
    series.machine.age();
    assert_eq!(series.machine.drop_all(), [1, 2, 3, 4, 5, 6]);
    assert_eq!(series.machine.drop_planned(), [1, 5, 6], "the newest names the fifth as its predecessor");
}

/// The change of the files before one backup.
#[derive(Debug, Clone)]
enum Event {
    Nothing,
    Replace(usize, usize),
    Delete(usize),
    Restore(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        10 => Just(Event::Nothing),
        3 => (0..60_usize, 1..90_usize).prop_map(|(start, count)| Event::Replace(start, count)),
        1 => (20..80_usize).prop_map(Event::Delete),
        2 => (0..25_usize).prop_map(Event::Restore),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_ledger_that_drops_keeps_and_holds_the_same_snapshots_as_one_that_does_not(
        events in prop::collection::vec(event(), 60),
    ) {
        let mut twins = [(); 2].map(|()| Series::new(90, 72));
        let mut earlier = vec![twins[0].files.clone()];
        for (number, event) in events.iter().enumerate() {
            for series in &mut twins {
                let count = series.files.len();
                match *event {
                    Event::Nothing => {}
                    Event::Replace(start, length) => _ = series.replace(start.min(count)..count.min(start + length)),
                    Event::Delete(left) => series.files.truncate(left),
                    Event::Restore(age) => series.files.clone_from(&earlier[earlier.len().saturating_sub(age + 1)]),
                }
                series.back_up(1);
                if number % 11 == 5 {
                    series.machine.change(DispositionAction::Pin, &[number as u64 + 1]);
                }
            }
            earlier.push(twins[0].files.clone());

            let [dropping, keeping] = &mut twins;
            if number % 3 == 0 {
                prune(&mut dropping.machine);
                keeping.machine.purge();
            }
            prop_assert_eq!(held_sequences(&dropping.machine), held_sequences(&keeping.machine), "backup {}", number);
            prop_assert_eq!(dropping.kept(), keeping.kept(), "backup {}", number);
        }
        prop_assert!(twins[0].machine.ledger.series_summary(&client(0), &repository(1), &series_id(1)).is_some());
    }
}
