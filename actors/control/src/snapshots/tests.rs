//! Tests of snapshot selection and snapshot state.

use std::path::PathBuf;

use protocol::{
    format::{commit::CommitFacts, manifest::BackupStats},
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    job::JobName,
    names::ObjectName,
    replicated::{
        Attest, ClientAttest, Disposition, FileCounts, Forgotten, ForgottenBy, IncompleteSnapshot, SnapshotRecord,
    },
    time::UnixMillis,
    wire::ReviewedSnapshot,
};

use super::*;
use crate::retention::Alarm;

const CLIENT: ClientId = ClientId([1; 16]);

/// The complete snapshot with this sequence number. Every byte of its id is that number.
pub(super) fn snapshot(number: u8) -> SnapshotRecord {
    let lease = LeaseId { incarnation: 1, index: number.into() };
    SnapshotRecord {
        id: id(number),
        client: CLIENT,
        repository: RepositoryId([1; 16]),
        at: UnixMillis(number.into()),
        epoch: 0,
        commit: CommitFacts {
            lease,
            object: ObjectName { lease, hash: Sha256([number; 32]) },
            sequence: number.into(),
            previous: None,
            series: SeriesId([1; 16]),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        },
        adopted: Vec::new(),
        more: Default::default(),
    }
}

fn id(number: u8) -> SnapshotId {
    SnapshotId([number; 32])
}

pub(super) fn partial(number: u8) -> SnapshotRecord {
    let mut record = snapshot(number);
    record.commit.complete = false;
    record
}

pub(super) fn in_series(mut record: SnapshotRecord, series: u8) -> SnapshotRecord {
    record.commit.series = SeriesId([series; 16]);
    record
}

fn forgotten(by: ForgottenBy) -> Forgotten {
    Forgotten { at: UnixMillis(99), by, purged: None }
}

fn purged() -> Forgotten {
    Forgotten { purged: Some(LeaseId { incarnation: 1, index: 99 }), ..forgotten(ForgottenBy::Admin) }
}

fn reviewed(record: SnapshotRecord, disposition: Option<Disposition>, keep: Option<&[&str]>) -> ReviewedSnapshot {
    ReviewedSnapshot {
        record,
        disposition,
        keep: keep.map(|reasons| reasons.iter().map(ToString::to_string).collect()),
    }
}

fn numbers<'a>(snapshots: impl IntoIterator<Item = &'a SnapshotRecord>) -> Vec<u64> {
    snapshots.into_iter().map(|snapshot| snapshot.commit.sequence).collect()
}

#[test]
fn address_splits_at_the_first_colon() {
    let address = |path: Option<&str>| SnapshotAddress {
        snapshot: SnapshotRef::IdPrefix("3fa9".into()),
        path: path.map(PathBuf::from),
    };
    assert_eq!(SnapshotAddress::parse("3fa9"), address(None));
    assert_eq!(SnapshotAddress::parse("3fa9:"), address(None));
    assert_eq!(SnapshotAddress::parse("3fa9:/a:b"), address(Some("/a:b")));
    assert_eq!(SnapshotAddress::parse(r"3fa9:c:\Users\a"), address(Some("/C:/Users/a")));
    assert_eq!(SnapshotAddress::parse(r"3fa9:/a\b"), address(Some(r"/a\b")));
    assert_eq!(SnapshotAddress::parse("3FA9:/A"), address(Some("/A")));
    assert_eq!(SnapshotAddress::parse("Latest"), SnapshotAddress::from(SnapshotRef::Latest));
}

#[test]
fn latest_skips_partial_and_ineligible_snapshots() {
    let all = [snapshot(1), snapshot(2), partial(3), snapshot(4), partial(5)];
    assert_eq!(numbers(latest_candidates(&all, |_| true).unwrap()), [4, 2, 1]);
    assert_eq!(numbers(latest_candidates(&all, |it| it.id != id(4)).unwrap()), [2, 1]);
    assert_eq!(latest_candidates(&all, |it| !it.commit.complete), Err(NoMatch::OnlyPartial { newest: id(5) }));
    assert_eq!(latest_candidates(&all, |_| false), Err(NoMatch::NoSnapshots));
}

#[test]
fn prefix_must_match_exactly_one_id() {
    let all = [snapshot(0xa1), partial(0xa2)];
    assert_eq!(find_by_prefix(&all, "a2"), Ok(&all[1]));
    assert_eq!(find_by_prefix(&all, &id(0xa1).to_string()), Ok(&all[0]));
    assert_eq!(find_by_prefix(&all, "a"), Err(NoMatch::AmbiguousId("a".into())));
    for unknown in ["", "b", "a1:/etc"] {
        assert_eq!(find_by_prefix(&all[..1], unknown), Err(NoMatch::UnknownId(unknown.into())));
    }
}

#[test]
fn forgotten_snapshot_is_readable_only_if_a_storage_alone_reports_it() {
    let all = [(snapshot(1), None), (snapshot(2), Some(forgotten(ForgottenBy::Admin))), (snapshot(3), Some(purged()))];
    assert_eq!(find_forgotten(&all, "01"), Ok(&all[0].0));
    assert_eq!(find_forgotten(&all, "02"), Err(NoMatch::Forgotten { id: id(2), client: CLIENT }));
    assert_eq!(find_forgotten(&all, "03"), Err(NoMatch::Purged { id: id(3), at: UnixMillis(99) }));
    assert_eq!(find_forgotten(&all, "0"), Err(NoMatch::UnknownId("0".into())));
}

#[test]
fn changing_a_snapshot_needs_four_digits_of_its_id() {
    let all = [reviewed(snapshot(0xab), None, None)];
    assert_eq!(find_reviewed(&all, "ABAB"), Ok(&all[0]));
    assert_eq!(find_reviewed(&all, "abac"), Err(NoMatch::UnknownId("abac".into())));
    for invalid in ["aba", "latest"] {
        assert_eq!(find_reviewed(&all, invalid), Err(NoMatch::InvalidId(invalid.into())));
    }
}

#[test]
fn other_series_are_represented_by_their_newest_complete_snapshot() {
    let all = vec![
        in_series(snapshot(1), 2),
        in_series(snapshot(2), 2),
        in_series(snapshot(3), 3),
        in_series(partial(4), 2),
        snapshot(5),
    ];
    assert_eq!(numbers(&newest_of_other_series(all, &snapshot(5))), [3, 2]);
}

#[test]
fn current_snapshots_share_the_client_and_repository_of_the_newest() {
    let separated = SnapshotRecord { client: ClientId([2; 16]), ..snapshot(1) };
    let moved = SnapshotRecord { repository: RepositoryId([2; 16]), ..snapshot(3) };
    let (current, rest) = partition_current(vec![separated, snapshot(2), moved, snapshot(4)]);
    assert_eq!((numbers(&current), numbers(&rest)), (vec![2, 4], vec![1, 3]));
}

#[test]
fn data_state_follows_the_attestation_of_the_same_client_and_repository() {
    let lacking = vec![IncompleteSnapshot { snapshot: id(1), chunks: 7, never_stored: false }];
    let attest = Attest { through: 2, lacking, ..Attest::default() };
    let attests = [ClientAttest { client: CLIENT, repository: RepositoryId([1; 16]), attest }];
    let states = [1, 2, 3].map(|number| DataState::of(&snapshot(number), &attests));
    assert_eq!(states, [DataState::Missing { chunks: 7 }, DataState::Present, DataState::Unchecked]);
    assert_eq!(states.map(DataState::name), ["lacking", "present", "stored"]);
    assert_eq!(states.map(DataState::missing_chunks), [7, 0, 0]);
    let moved = SnapshotRecord { repository: RepositoryId([2; 16]), ..snapshot(2) };
    assert_eq!(DataState::of(&moved, &attests), DataState::Unchecked);
}

#[test]
fn retention_state_combines_the_rules_and_the_disposition() {
    let hidden = Some(Disposition::Forgotten(forgotten(ForgottenBy::Policy(1))));
    let state =
        |disposition, keep: Option<&[&str]>| RetentionState::of(&reviewed(snapshot(1), disposition, keep)).name();
    assert_eq!(state(None, None), "keep");
    assert_eq!(state(hidden, Some(&["daily"])), "keep");
    assert_eq!(state(None, Some(&[])), "expire");
    assert_eq!(state(hidden, Some(&[])), "expired");
    assert_eq!(state(hidden, None), "forgotten");
}

#[test]
fn forgetting_a_complete_snapshot_includes_its_partial_ones() {
    let all = [partial(1), snapshot(2), partial(3), in_series(partial(4), 2), partial(5), snapshot(6)]
        .map(|record| reviewed(record, None, None));
    let named = |index: usize| ForgetSelection { named: vec![&all[index].record], ..Default::default() }.apply(&all);
    assert_eq!(numbers(&named(5)), [3, 5, 6]);
    assert_eq!(numbers(&named(4)), [5]);
    assert!(!leaves_no_complete_snapshot(&all, &named(5)));
    assert!(leaves_no_complete_snapshot(&all, &[snapshot(2), snapshot(6)]));
}

#[test]
fn forgetting_takes_the_parts_of_each_named_snapshot_but_none_from_another_storage() {
    let elsewhere = SnapshotRecord { repository: RepositoryId([2; 16]), ..partial(4) };
    let all = [partial(1), snapshot(2), partial(3), elsewhere, snapshot(5), partial(6)]
        .map(|record| reviewed(record, None, None));
    let selection = ForgetSelection { named: vec![&all[1].record, &all[4].record], ..Default::default() };
    assert_eq!(numbers(&selection.apply(&all)), [1, 2, 3, 5]);
}

#[test]
fn pinned_snapshot_counts_as_left_and_a_forgotten_one_does_not() {
    let expired = Disposition::Forgotten(forgotten(ForgottenBy::Policy(1)));
    for (disposition, is_none_left) in [(Disposition::Pinned, false), (expired, true)] {
        let all = [reviewed(snapshot(1), Some(disposition), None), reviewed(snapshot(2), None, None)];
        assert_eq!(leaves_no_complete_snapshot(&all, &[snapshot(2)]), is_none_left, "{disposition:?}");
    }
}

#[test]
fn forgetting_selects_only_snapshots_whose_disposition_would_change() {
    let hidden = |by| Some(Disposition::Forgotten(forgotten(by)));
    let all = [
        reviewed(snapshot(1), None, Some(&["daily"])),
        reviewed(snapshot(2), None, Some(&[])),
        reviewed(snapshot(3), Some(Disposition::Pinned), Some(&["pinned"])),
        reviewed(snapshot(4), hidden(ForgottenBy::Policy(1)), Some(&[])),
        reviewed(snapshot(5), hidden(ForgottenBy::Admin), None),
        reviewed(snapshot(6), hidden(ForgottenBy::AdminNow), None),
        reviewed(snapshot(7), Some(Disposition::Forgotten(purged())), None),
    ];
    let selected = |selection: ForgetSelection<'_>| numbers(&selection.apply(&all));
    assert_eq!(selected(ForgetSelection { all: true, ..Default::default() }), [1, 2, 4]);
    assert_eq!(selected(ForgetSelection { all: true, skips_grace: true, ..Default::default() }), [1, 2, 4, 5]);
    assert_eq!(selected(ForgetSelection { expired: true, ..Default::default() }), [2]);
    assert_eq!(selected(ForgetSelection { expired: true, skips_grace: true, ..Default::default() }), [2, 4]);
    assert_eq!(selected(ForgetSelection { forgotten: true, skips_grace: true, ..Default::default() }), [4, 5]);
}

/// The number of the last good snapshot, if these statistics raise an alarm. Each has the files of a snapshot, the
/// megabytes that it has and that it has added, and its newly encrypted files.
fn last_good_by_statistics(all: &[SnapshotRecord], figures: &[(u64, u64, u64, u64)]) -> Option<u64> {
    let totals = |(record, &(files, total, new, encrypted))| CommitTotals {
        record,
        stats: BackupStats { files, bytes_source: total << 20, bytes_new: new << 20, ..BackupStats::default() },
        counts: FileCounts { all: files, encrypted },
        excluded: Default::default(),
        coverage: Default::default(),
    };
    let series: Vec<_> = all.iter().zip(figures).map(totals).collect();
    let alarms = Alarm::all_of(signs_in_statistics(&series).into_iter().map(|(_, sign)| sign).collect());
    Some(Alarm::proposed(&alarms)?.good_until().0)
}

fn last_good_of(figures: impl IntoIterator<Item = (u64, u64, u64, u64)>) -> Option<u64> {
    let figures: Vec<_> = figures.into_iter().collect();
    last_good_by_statistics(&Vec::from_iter((0..figures.len() as u8).map(snapshot)), &figures)
}

#[test]
fn statistics_show_a_sudden_loss() {
    let last_good = |files: &[u64]| last_good_of(files.iter().map(|files| (*files, 0, 0, 0)));
    assert_eq!(last_good(&[90, 100, 1]), Some(1));
    assert_eq!(last_good(&[100, 30, 1, 1]), Some(0), "one backup ran in the middle of the deletion");
    for harmless in [&[100][..], &[100, 50], &[3, 1], &[100, 1, 95], &[100, 90, 80, 70, 60, 50, 45, 40, 35]] {
        assert_eq!(last_good(harmless), None, "{harmless:?}");
    }
}

#[test]
fn statistics_show_an_unusual_replacement() {
    const RENEWED: (u64, u64) = (10, 10);
    const QUIET: (u64, u64) = (10, 1);
    for (sizes, expected, case) in [
        (&[RENEWED, QUIET, RENEWED][..], Some(1), "ransomware"),
        (&[RENEWED, QUIET, RENEWED, QUIET, QUIET], Some(1), "backups went on"),
        (&[RENEWED, QUIET, (50, 40)], None, "growth"),
        (&[RENEWED, QUIET, (1, 1), QUIET], None, "a loss that has ended"),
        (&[RENEWED, RENEWED, RENEWED], None, "a daily dump"),
        (&[RENEWED, QUIET, RENEWED, QUIET, RENEWED, QUIET, RENEWED], None, "a weekly dump"),
    ] {
        assert_eq!(last_good_of(sizes.iter().map(|(total, new)| (100, *total, *new, 0))), expected, "{case}");
    }
}

#[test]
fn statistics_show_where_the_encrypted_files_began() {
    let last_good = |encrypted: [u64; 5]| last_good_of(encrypted.map(|count| (1000, 1000, 1, count)));
    assert_eq!(last_good([0, 0, 0, 30, 0]), Some(2));
    assert_eq!(last_good([0, 0, 2, 0, 84]), Some(1));
    assert_eq!(last_good([0, 0, 0, 19, 0]), None);
    assert_eq!(last_good([0, 30, 30, 30, 30]), None, "an encrypted folder is in daily use");
}

#[test]
fn statistics_show_no_loss_that_is_old_confirmed_or_examined() {
    let figures = [(100, 10, 0, 0), (1, 0, 0, 0), (1, 0, 0, 0)];
    let mut all = [snapshot(0), snapshot(1), snapshot(2)];
    assert_eq!(last_good_by_statistics(&all, &figures), Some(0));
    for mark in [SnapshotRecord::LOSS_CONFIRMED, SnapshotRecord::EXAMINED] {
        let mut marked = all.clone();
        marked[1].more.set(mark, &());
        assert_eq!(last_good_by_statistics(&marked, &figures), None);
    }
    all[2].at = UnixMillis::of_day(31);
    assert_eq!(last_good_by_statistics(&all, &figures), None);
}

fn job(name: &str) -> JobName {
    name.parse().unwrap()
}

fn in_job(mut record: SnapshotRecord, name: &str) -> SnapshotRecord {
    record.commit.series = record.commit.series.in_job(&job(name));
    record
}

#[test]
fn job_without_a_known_name_is_labelled_by_its_hash() {
    let all = [snapshot(1), in_job(snapshot(2), "db"), in_job(snapshot(3), "usb"), in_job(snapshot(4), "db")];
    let names: JobNames = [job("main"), job("db")].into_iter().collect();
    let unknown = format!("#{}", &all[2].commit.series.to_string()[8..16]);
    assert_eq!(Vec::from_iter(names.labels(&all)), [unknown.as_str(), "db", "main"]);
    assert_eq!(numbers(newest_of_each_job(&all)), [4, 3, 1]);
    assert!(has_named_job(&all) && !has_named_job(&all[..1]));
}

#[test]
fn forgetting_by_job_spares_the_other_jobs() {
    let all = [
        reviewed(snapshot(1), None, Some(&[])),
        reviewed(in_job(snapshot(2), "db"), None, Some(&[])),
        reviewed(in_job(snapshot(3), "db"), None, Some(&["last"])),
        reviewed(in_job(snapshot(4), "db"), Some(Disposition::Pinned), Some(&["pinned"])),
    ];
    let selected = |name: &str, selection: ForgetSelection<'_>| {
        numbers(&ForgetSelection { job: Some(&job(name)), ..selection }.apply(&all))
    };
    assert_eq!(selected("db", ForgetSelection { all: true, ..Default::default() }), [2, 3]);
    assert_eq!(selected("db", ForgetSelection { expired: true, ..Default::default() }), [2]);
    assert_eq!(selected("main", ForgetSelection { all: true, ..Default::default() }), [1]);
}

#[test]
fn unlisted_snapshot_of_another_job_does_not_supersede_a_path() {
    let listed = [in_job(snapshot(1), "db"), snapshot(2)];
    let supersedes = |record| {
        UnlistedSnapshot::of(record, UnreadableReason::NotReplicated).may_supersede(
            &listed[1],
            &listed,
            &Default::default(),
            true,
        )
    };
    assert!(!supersedes(in_job(snapshot(3), "db")));
    assert!(supersedes(snapshot(3)));
    assert!(supersedes(in_job(snapshot(3), "new")), "nothing shows which paths it has");
}
