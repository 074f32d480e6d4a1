//! The reasons besides the rules for which a snapshot stays, and the check of earlier expiries.

use protocol::{
    record::{ReleasedHolds, Selector, StorageFlag},
    replicated::{ClientReport, Extent, TreeSize},
};

use super::*;
use crate::{
    ledger::tests::imports::{accept, records},
    retention::{RetentionHistory, SignedCommits, SignedFacts},
    snapshots::HoldFlags,
};

const EVERY_LEASE: LeaseId = LeaseId { incarnation: u32::MAX, index: 0 };

impl Site {
    fn set_policy(&mut self, settings: &[&str]) {
        self.records.insert_all(policy_records(2, &[(Selector::Cluster, layer_with_jobs(settings))].into()));
    }

    fn history(&self, overrides: &[(String, String)]) -> RetentionHistory {
        RetentionHistory::of((&self.records, &self.ledger), &client(0), overrides, self.now()).unwrap()
    }

    /// The dates of a client whose clock is right.
    fn signed_dates(&self) -> SignedCommits {
        self.ledger
            .history(&client(0))
            .into_iter()
            .map(|snapshot| (snapshot.id, SignedFacts::at(snapshot.taken_at())))
            .collect()
    }

    fn expiring(&self) -> Vec<u64> {
        expiring_in(&self.history(&[]), &self.signed_dates())
    }

    fn commit_megabytes(&mut self, series: SeriesId, megabytes: u64) -> SnapshotRecord {
        let snapshot = self.commit(Backup { series, ..BACKUP });
        let sequence = snapshot.commit.sequence;
        let extent = Extent { size: TreeSize { chunks: 1, bytes: megabytes << 20 }, ..Extent::default() };
        self.apply(Command::RecordExtent { client: client(0), repository: repository(1), sequence, extent }).unwrap();
        snapshot
    }
}

fn expiring_in(history: &RetentionHistory, signed_dates: &SignedCommits) -> Vec<u64> {
    history.expiries(signed_dates).into_iter().flat_map(|expiry| expiry.expire).collect()
}

#[test]
fn snapshot_expires_only_if_its_signed_date_agrees() {
    let site = Site::with_states("----");
    assert_eq!(site.expiring(), [1, 2, 3]);

    let mut signed_dates = site.signed_dates();
    signed_dates.remove(&site.snapshot(1).id);
    signed_dates.insert(site.snapshot(2).id, SignedFacts::at(site.in_days(1)));
    assert_eq!(expiring_in(&site.history(&[]), &signed_dates), [3]);
}

#[test]
fn snapshots_stay_while_a_share_or_a_recovery_reads_them() {
    let mut site = Site::with_states("------");
    site.share(90, Some(1), site.in_days(1));
    site.share(91, Some(2), site.in_days(3));
    let recovering = vec![site.snapshot(3).id, site.snapshot(4).id];
    let report = Box::new(ClientReport::default().with_unfinished_recovery(Some(recovering)));
    site.apply(Command::RecordRuns { client: client(0), report }).unwrap();
    assert_eq!(site.expiring(), [5]);

    site.wait(2);
    assert_eq!(site.expiring(), [1, 5]);
}

#[test]
fn snapshot_that_a_person_has_forgotten_displaces_no_other() {
    assert_eq!(Site::with_states("--ANORX").expiring(), [1]);
}

#[test]
fn snapshots_in_a_removed_storage_are_left_alone() {
    let mut site = Site::with_states("--");
    let mut storage = storage_named("main");
    storage.set_flag(StorageFlag::Removed, true);
    site.records.insert(record(ADMIN, 1, Payload::Storage(storage)));
    assert!(site.expiring().is_empty());
}

#[test]
fn integrity_check_names_each_expired_or_purged_snapshot_that_the_policy_keeps() {
    let mut site = Site::with_states("EXAE-");
    site.set_policy(&["keep_last=4"]);
    let history = site.history(&[]);
    let mut signed_dates = site.signed_dates();
    let [second, fourth] = [2, 4].map(|sequence| site.snapshot(sequence).id);
    assert_eq!(history.unjustified_expiries(&signed_dates, site.in_days(14)), [second, fourth]);

    signed_dates.remove(&site.snapshot(5).id);
    assert!(history.unjustified_expiries(&signed_dates, site.now()).is_empty(), "a lost commit may explain them");
}

#[test]
fn job_with_an_unreadable_rule_stops_retention() {
    for field in ["keep_decades@db", "retention_holds@db"] {
        let mut layer = layer_with_jobs(&["sources@db=/dumps", "keep_last@db=7"]);
        layer.settings.insert(field.into(), layer.settings["keep_last@db"].clone());
        let mut site = Site::new();
        site.records.insert_all(policy_records(2, &[(Selector::Cluster, layer)].into()));
        let history = RetentionHistory::of((&site.records, &site.ledger), &client(0), &[], site.now());
        assert_eq!(history.err().map(|failure| failure.code), Some(Code::Invalid), "{field}");
    }
}

#[test]
fn holds_are_turned_off_for_one_job_at_a_time_except_by_the_preview_of_a_release() {
    let mut shrunk = Site::new();
    let mut unmeasured = Site::new();
    for megabytes in [100, 1] {
        for series in [series_id(0), series_of_job("db")] {
            shrunk.commit_megabytes(series, megabytes);
            unmeasured.commit(Backup { series, ..BACKUP });
        }
    }

    for (settings, turned_off, expected) in [
        (vec![], None, vec![]),
        (vec!["retention_holds@db=false"], None, vec![2]),
        (vec!["retention_holds=false", "retention_holds@db=true"], None, vec![1]),
        (vec![], Some("retention_holds@db"), vec![2]),
        (vec![], Some("retention_holds"), vec![1, 2]),
    ] {
        let overrides = Vec::from_iter(turned_off.map(|field| (field.to_owned(), "false".to_owned())));
        // The alarm of one job holds the snapshots of all.
        let of_shrunk = if expected.len() == 2 { expected.clone() } else { Vec::new() };
        for (mut site, expected) in [(shrunk.clone(), of_shrunk), (unmeasured.clone(), expected)] {
            site.set_policy(&[&["keep_last=1", "sources@db=/dumps"][..], &settings[..]].concat());
            let expiring = expiring_in(&site.history(&overrides), &site.signed_dates());
            assert_eq!(expiring, expected, "{settings:?}, {turned_off:?}");
        }
    }
}

#[test]
fn retention_is_on_if_any_job_has_a_rule() {
    let mut site = Site::new();
    site.set_policy(&["sources@db=/dumps", "keep_last@db=1"]);
    assert!(!site.history(&[]).rules.is_off());
}

#[test]
fn release_confirms_only_the_losses_of_its_client_and_series_up_to_its_lease() {
    let mut site = Site::new();
    site.set_policy(&["keep_last=1"]);
    let foreign = site.commit(Backup { client: 1, ..BACKUP });
    let snapshots = [(2, 100), (2, 1), (1, 100), (1, 10), (1, 1)]
        .map(|(series, size)| site.commit_megabytes(series_id(series), size));
    let released = ReleasedHolds::none(client(0)).with_release(Some(series_id(1)), snapshots[3].commit.lease);
    site.records.insert(record(ADMIN, 1, Payload::ReleasedHolds(released)));

    let flags = HoldFlags::of(&site.records, &site.ledger, &client(0));
    let listed = snapshots.map(|snapshot| flags.add_flags(snapshot.clone(), &snapshot));
    assert_eq!(listed.each_ref().map(SnapshotRecord::is_before_loss), [false, false, false, true, false]);
    assert_eq!(listed.each_ref().map(SnapshotRecord::is_loss_confirmed), [false, false, true, true, false]);
    assert!(!flags.add_flags(foreign.clone(), &foreign).is_loss_confirmed());
}

#[test]
fn backups_displace_neither_the_last_import_nor_an_unfinished_one() {
    let mut site = Site::new();
    accept(&mut site.records, EVERY_LEASE);
    for is_complete in [true, true, false] {
        site.commit(Backup { is_complete, original: Some(site.now()), ..BACKUP });
    }
    site.commit(BACKUP);
    assert_eq!(site.expiring(), [1]);
}

#[test]
fn backups_displace_accepted_imports() {
    let mut site = Site { ledger: enrolled(1), records: records(&["keep_daily=2", "retention_holds=false"]) };
    raise(&mut site.ledger);
    accept(&mut site.records, EVERY_LEASE);
    for is_import in [true, true, false, false] {
        site.wait(1);
        site.commit(Backup { original: is_import.then_some(site.now()), ..BACKUP });
    }
    site.wait(1);
    assert_eq!(site.expiring(), [1]);
}
