//! Retention by the job of each series.

use protocol::{record::Selector, time::UnixMillis};

use super::imports::ledger;
use crate::{
    RecordSet,
    retention::{RetentionHistory, SignedCommits, SignedFacts},
    testing::*,
};

const DAY: u64 = 86_400_000;

/// The numbers of snapshots that stay of `main` and of `db`, of five each.
fn kept(settings: &[&str], overrides: &[(&str, &str)]) -> [usize; 2] {
    let mut ledger = ledger();
    let mut signed = SignedCommits::new();
    let all_series = [series_id(0), series_of_job("db")];
    let ids = [1, 2, 3, 4, 5].map(|day| all_series.map(|series| (back_up_in(&mut ledger, series, day * DAY), day)));
    signed.extend(ids.iter().flatten().map(|(id, day)| (*id, SignedFacts::at(UnixMillis(day * DAY)))));

    let mut records = RecordSet::new(cluster(), key(ROOT));
    records.insert(keyset(1));
    let layer = layer_with_jobs(&[&["retention_holds=false"], settings].concat());
    records.insert_all(policy_records(1, &[(Selector::Cluster, layer)].into()));
    let overrides: Vec<_> = overrides.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
    let history = RetentionHistory::of((&records, &ledger), &client(0), &overrides, UnixMillis(5 * DAY)).unwrap();

    let reasons = history.keep_reasons(&signed);
    [0, 1].map(|series| ids.iter().filter(|of_day| !reasons[&of_day[series].0].is_empty()).count())
}

#[test]
fn each_job_expires_by_its_own_rules() {
    assert_eq!(kept(&["keep_daily=4", "sources@db=/dumps", "keep_last@db=2"], &[]), [4, 2]);
    assert_eq!(kept(&["keep_daily=4", "sources@db=/dumps"], &[]), [4, 4]);
    assert_eq!(kept(&["schedule@db=manual", "keep_last@db=2"], &[]), [5, 2]);
    assert_eq!(kept(&["sources@db=C:/dumps", "keep_last@db=2"], &[]), [5, 2], "on whichever system");
}

#[test]
fn removing_or_renaming_a_job_expires_nothing() {
    assert_eq!(kept(&["keep_daily=1"], &[]), [1, 5]);
    assert_eq!(kept(&["keep_daily=1", "sources@sql=/dumps", "keep_last@sql=1"], &[]), [1, 5]);
    assert_eq!(kept(&["keep_daily=1", "keep_last@db=1"], &[]), [1, 5], "what remains of a job has no effect");
}

#[test]
fn override_applies_to_one_job() {
    let settings = ["keep_daily=4", "sources@db=/dumps"];
    assert_eq!(kept(&settings, &[("keep_daily", "1")]), [1, 4]);
    assert_eq!(kept(&settings, &[("keep_daily@db", "1")]), [4, 1]);
    assert_eq!(kept(&["keep_daily=4"], &[("keep_daily@db", "2")]), [4, 2]);
}
