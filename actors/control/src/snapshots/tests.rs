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

fn sized(files: u64, source: &str) -> Option<SnapshotContents> {
    Some(SnapshotContents {
        files,
        bytes: files * 10,
        sources: vec![source.into()],
        excluded: Default::default(),
        is_of_policy: false,
    })
}

/// Searches for the last of `all`. Returns the numbers of the snapshots that are found, and the count of manifests read.
fn search_shrinkage(all: &[SnapshotRecord], contents: impl Fn(u64) -> Option<SnapshotContents>) -> (Vec<u64>, usize) {
    let mut search = ShrinkageSearch::new(all, all.last().unwrap());
    let mut reads = 0;
    while !search.manifests_to_read().is_empty() {
        for snapshot in search.manifests_to_read() {
            search.record(snapshot.id, contents(snapshot.commit.sequence));
            reads += 1;
        }
    }
    (numbers(search.finish()), reads)
}

/// The snapshots that are found in one series whose snapshots have these numbers of files.
fn larger_than_last(files: &[u64]) -> Vec<u64> {
    let all: Vec<_> = (0..files.len() as u8).map(snapshot).collect();
    search_shrinkage(&all, |number| sized(files[number as usize], "/home")).0
}

#[test]
fn sudden_loss_names_the_last_snapshot_before_it() {
    assert_eq!(larger_than_last(&[90, 100, 1]), [1]);
    assert_eq!(larger_than_last(&[3, 0]), [0]);
    assert_eq!(larger_than_last(&[100, 30, 1, 1]), [1, 0], "one backup ran in the middle of the deletion");
    for harmless in [&[100][..], &[100, 50], &[3, 1], &[100, 1, 95], &[100, 90, 80, 70, 60, 50, 45, 40, 35]] {
        assert!(larger_than_last(harmless).is_empty(), "{harmless:?}");
    }
}

/// The snapshot that is named in a series, given the megabytes that each snapshot has and that it has added.
fn before_replacement(all: &[SnapshotRecord], sizes: &[(u64, u64)]) -> Option<u64> {
    let stats = |(total, new): &(u64, u64)| BackupStats {
        files: 100,
        bytes_source: total << 20,
        bytes_new: new << 20,
        ..BackupStats::default()
    };
    let series = series_up_to(all, all.last().unwrap());
    let series: Vec<_> = series
        .into_iter()
        .zip(sizes)
        .map(|(record, size)| (record, CommitTotals { stats: stats(size), ..CommitTotals::default() }))
        .collect();
    last_before_replacement(&series).map(|snapshot| snapshot.commit.sequence)
}

#[test]
fn unusual_replacement_names_the_last_snapshot_before_it() {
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
        let all: Vec<_> = (0..sizes.len() as u8).map(snapshot).collect();
        assert_eq!(before_replacement(&all, sizes), expected, "{case}");
    }

    let in_parts = [snapshot(0), snapshot(1), partial(2), snapshot(3)];
    assert_eq!(before_replacement(&in_parts, &[RENEWED, QUIET, (4, 4), (10, 4)]), Some(1));
    let much_later = SnapshotRecord { at: UnixMillis::of_day(31), ..snapshot(3) };
    let long_ago = [snapshot(0), snapshot(1), snapshot(2), much_later];
    assert_eq!(before_replacement(&long_ago, &[RENEWED, QUIET, RENEWED, QUIET]), None);
}

#[test]
fn only_a_comparison_of_trees_clears_a_rewritten_snapshot() {
    let all: Vec<_> = (0..5).map(snapshot).collect();
    // The last snapshots have 10 MB and claim 9 MB of new data. A number marks a rewritten one, and is the
    // megabytes that a comparison finds.
    let named = |last: &[Option<u64>]| {
        let totals = |new: u64, is_rewritten| {
            let stats =
                BackupStats { files: 100, bytes_source: 10 << 20, bytes_new: new << 20, ..BackupStats::default() };
            CommitTotals { stats, is_rewritten, ..CommitTotals::default() }
        };
        let later = last.iter().map(|added| totals(9, added.is_some()));
        let mut series: Vec<_> =
            all.iter().zip([totals(10, false), totals(1, false)].into_iter().chain(later)).collect();
        for (_, position) in rewrites_to_compare(&series) {
            series[position].1.bytes_added = Some(last[position - 2].unwrap() << 20);
        }
        last_before_replacement(&series).map(|snapshot| snapshot.commit.sequence)
    };
    assert_eq!(named(&[Some(0)]), None, "the new data was removed");
    assert_eq!(named(&[Some(9)]), Some(1), "an attack was rewritten, and its original is purged");
    assert_eq!(named(&[None, Some(0), Some(0)]), Some(1), "rewrites do not make an attack usual");
    assert_eq!(named(&[Some(0), None]), Some(2), "an attack follows a rewrite");
}

#[test]
fn encrypted_files_name_the_last_snapshot_before_them_however_small_they_are() {
    let all: Vec<_> = (0..4).map(snapshot).collect();
    let stats = BackupStats { files: 1000, bytes_source: 1 << 30, bytes_new: 1 << 20, ..BackupStats::default() };
    let named = |encrypted: [u64; 4]| {
        let series = all.iter().zip(encrypted).map(|(record, encrypted)| {
            (record, CommitTotals { stats, counts: FileCounts { all: 1000, encrypted }, ..CommitTotals::default() })
        });
        last_before_replacement(&series.collect::<Vec<_>>()).map(|snapshot| snapshot.commit.sequence)
    };
    assert_eq!(named([0, 0, 30, 0]), Some(1));
    assert_eq!(named([0, 0, 19, 0]), None);
    assert_eq!(named([0, 30, 30, 30]), None, "an encrypted folder is in daily use");
}

#[test]
fn loss_is_found_in_a_long_series_with_few_reads() {
    let all: Vec<_> = (0..250).map(snapshot).collect();
    for last_full in 0..249 {
        let (found, reads) = search_shrinkage(&all, |number| sized(if number <= last_full { 100 } else { 1 }, "/home"));
        assert_eq!(found, [last_full]);
        assert!(reads <= 40, "{reads}");
    }
    assert_eq!(search_shrinkage(&all, |_| sized(100, "/home")), (vec![], 10));
}

#[test]
fn unreadable_and_partial_snapshots_do_not_hide_a_loss() {
    let all = [snapshot(0), partial(1), snapshot(2), snapshot(3), snapshot(4), snapshot(5)];
    let contents = |number| match number {
        0 | 1 => sized(100, "/home"),
        5 => sized(1, "/home"),
        _ => None,
    };
    assert_eq!(search_shrinkage(&all, contents).0, [0]);
}

#[test]
fn held_snapshot_is_named_whatever_its_size_and_a_confirmed_loss_is_not() {
    let mut all = [snapshot(0), snapshot(1), snapshot(2)];
    all[0].more.set(SnapshotRecord::HELD, &());
    assert_eq!(search_shrinkage(&all, |_| sized(100, "/home")).0, [0]);

    let mut all = [snapshot(0), snapshot(1), snapshot(2)];
    all[1].more.set(SnapshotRecord::LOSS_CONFIRMED, &());
    assert!(search_shrinkage(&all, |number| sized(if number == 0 { 100 } else { 1 }, "/home")).0.is_empty());
}

#[test]
fn other_series_counts_only_if_the_chosen_snapshot_covers_its_sources() {
    let all = [in_series(snapshot(0), 2), in_series(snapshot(1), 3), snapshot(2)];
    let contents = |number| match number {
        0 => sized(100, "/home/ada"),
        1 => sized(100, "/srv"),
        _ => sized(1, "/home"),
    };
    assert_eq!(search_shrinkage(&all, contents).0, [0]);
}

#[test]
fn series_with_more_sources_counts_unless_it_continues() {
    let found = |all: &[SnapshotRecord], source: &str| {
        let both = SnapshotContents {
            files: 100,
            bytes: 1000,
            sources: vec!["/data".into(), "/home".into()],
            excluded: Default::default(),
            is_of_policy: false,
        };
        search_shrinkage(all, |number| if number < 10 { Some(both.clone()) } else { sized(1, source) }).0
    };
    let old = |number| in_series(snapshot(number), 2);
    let replaced = [old(0), snapshot(10), snapshot(11)];
    assert_eq!(found(&replaced, "/home"), [0]);
    assert!(found(&replaced, "/home/ada").is_empty());
    assert!(found(&[old(0), snapshot(10), old(1), snapshot(11)], "/home").is_empty());
}

#[test]
fn dropped_sources_and_exclusions_of_a_policy_are_no_loss() {
    let all = [in_series(snapshot(0), 2), snapshot(1)];
    let found = |earlier: &[&str], later: SnapshotContents| {
        let earlier =
            SnapshotContents { sources: earlier.iter().copied().map(Into::into).collect(), ..sized(100, "/").unwrap() };
        search_shrinkage(&all, |number| Some(if number == 0 { earlier.clone() } else { later.clone() })).0
    };
    let mut small = SnapshotContents { is_of_policy: true, ..sized(10, "/home").unwrap() };
    assert!(found(&["/data", "/home"], small.clone()).is_empty());
    assert_eq!(found(&["/home/ada"], small.clone()), [0]);
    small.excluded.files = 90;
    assert!(found(&["/home/ada"], small.clone()).is_empty());
    small.excluded.files = 100;
    assert_eq!(
        found(&["/home/ada"], SnapshotContents { files: 0, ..small }),
        [0],
        "an empty snapshot restores nothing"
    );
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
fn smaller_job_over_the_same_paths_is_no_loss() {
    let contents = |number| sized(if number == 1 { 1000 } else { 10 }, "/home");
    assert_eq!(search_shrinkage(&[snapshot(1), in_series(snapshot(2), 2)], contents).0, [1]);
    assert!(search_shrinkage(&[snapshot(1), in_job(snapshot(2), "letters")], contents).0.is_empty());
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
