//! Tests of selection and listing, with a reader that has records and no storage.

use control::snapshots::{
    DataState, Moment, NoMatch, SnapshotAddress, SnapshotCaution, SnapshotFilter, UnlistedSnapshot, UnreadableReason,
};
use protocol::{
    failure::Failure,
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectName,
    replicated::{Attest, ClientAttest, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};
use repo::{IndexSegments, RepoContext, RepoError, Snapshot};

use super::*;
use crate::SnapshotReader;

const CLIENT: ClientId = ClientId([1; 16]);

/// The complete snapshot with this sequence number. Every byte of its id is that number.
fn snapshot(number: u8) -> SnapshotRecord {
    let lease = LeaseId { incarnation: 1, index: number.into() };
    let mut record = SnapshotRecord {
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
    };
    record.more.set(SnapshotRecord::EXAMINED, &());
    record
}

fn id(number: u8) -> SnapshotId {
    SnapshotId([number; 32])
}

/// A reader of snapshots 1 and 2. Snapshot 3 is uncommitted, 4 is forgotten, and only 1 has been checked.
#[derive(Default)]
struct FakeReader {
    is_shared: bool,
    /// The snapshots that this machine did not create.
    foreign: Vec<SnapshotId>,
    unlisted: Vec<UnlistedSnapshot>,
    is_isolated: bool,
}

#[env::boxed]
impl SnapshotReader for FakeReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(vec![snapshot(1), snapshot(2)])
    }

    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        self.unlisted.clone()
    }

    fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    fn uncommitted(&self) -> Vec<SnapshotRecord> {
        vec![snapshot(3)]
    }

    async fn context_to_read(&mut self, _: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        Err(RepoError::internal("no storage"))
    }

    async fn segments(&self, _: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        Err(RepoError::internal("no storage"))
    }

    async fn show_all(&mut self, snapshots: &[SnapshotRecord]) -> Result<Vec<Result<Snapshot, RepoError>>, RepoError> {
        Ok(snapshots.iter().map(|_| Err(RepoError::corrupt("damaged"))).collect())
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }

    fn is_own_snapshot(&self, snapshot: &SnapshotRecord) -> bool {
        !self.foreign.contains(&snapshot.id)
    }

    fn has_clone(&self) -> bool {
        self.is_shared
    }

    async fn attests(&self) -> Vec<ClientAttest> {
        let attest = Attest { through: 1, ..Attest::default() };
        vec![ClientAttest { client: CLIENT, repository: RepositoryId([1; 16]), attest }]
    }

    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        Ok(vec![(snapshot(4), Some(Forgotten { at: UnixMillis(9), by: ForgottenBy::Admin, purged: None }))])
    }
}

async fn resolve(reader: FakeReader, text: &str) -> (Result<SnapshotId, SelectError>, Vec<SnapshotCaution>) {
    resolve_with(reader, text, SnapshotFilter::default()).await
}

async fn resolve_with(
    mut reader: FakeReader,
    text: &str,
    filter: SnapshotFilter,
) -> (Result<SnapshotId, SelectError>, Vec<SnapshotCaution>) {
    let snapshots = reader.snapshots().await.unwrap();
    let address = SnapshotAddress::parse(text);
    match select(&mut reader, &SelectionScope::of(&snapshots).with_filter(filter), &address, &[]).await {
        Ok(selection) => (Ok(selection.snapshot.id), selection.cautions),
        Err(error) => (Err(error), Vec::new()),
    }
}

#[tokio::test]
async fn uncommitted_snapshot_is_selected_only_by_id() {
    let (latest, cautions) = resolve(FakeReader::default(), "latest").await;
    assert_eq!((latest.unwrap(), cautions), (id(2), vec![]));
    assert_eq!(resolve(FakeReader::default(), "03").await.0.unwrap(), id(3));
}

#[tokio::test]
async fn latest_skips_the_snapshots_of_a_clone() {
    let cloned = |foreign| FakeReader { is_shared: true, foreign, ..FakeReader::default() };
    let (latest, cautions) = resolve(cloned(vec![id(2)]), "latest").await;
    assert_eq!((latest.unwrap(), cautions), (id(1), vec![SnapshotCaution::SkippedClone(id(2))]));
    let (named, cautions) = resolve(cloned(vec![id(2)]), "02").await;
    assert_eq!((named.unwrap(), cautions), (id(2), vec![SnapshotCaution::OfClone(id(2))]));

    let (latest, _) = resolve(cloned(vec![id(1), id(2)]), "latest").await;
    assert!(matches!(latest, Err(SelectError::NoMatch(NoMatch::OnlyOfClones { newest })) if newest == id(2)));
}

#[tokio::test]
async fn latest_keeps_a_snapshot_of_unknown_origin_if_no_clone_is_known() {
    let (latest, cautions) =
        resolve(FakeReader { is_shared: false, foreign: vec![id(2)], ..FakeReader::default() }, "latest").await;
    assert_eq!((latest.unwrap(), cautions), (id(2), vec![SnapshotCaution::UnknownOrigin(id(2))]));
}

#[tokio::test]
async fn id_of_a_forgotten_snapshot_is_recognized() {
    let (found, _) = resolve(FakeReader::default(), "04").await;
    assert!(matches!(found, Err(SelectError::NoMatch(NoMatch::Forgotten { .. }))), "{found:?}");
    let (found, _) = resolve(FakeReader::default(), "05").await;
    assert!(matches!(found, Err(SelectError::NoMatch(NoMatch::UnknownId(_)))), "{found:?}");
}

#[tokio::test]
async fn only_latest_with_a_path_reads_the_storage() {
    assert_eq!(resolve(FakeReader::default(), "01:/etc").await.0.unwrap(), id(1));
    let (found, _) = resolve(FakeReader::default(), "latest:/etc").await;
    assert!(matches!(found, Err(SelectError::Access(_))), "{found:?}");
}

#[tokio::test]
async fn listing_reports_the_state_of_each_snapshot_even_if_it_is_unreadable() {
    let mut reader = FakeReader { is_shared: true, foreign: vec![id(2)], ..FakeReader::default() };
    let listed =
        list(&mut reader, &[snapshot(1), snapshot(2)], &[snapshot(3)], &SnapshotFilter::default()).await.unwrap();
    assert!(listed.iter().all(|it| it.contents.is_err()));
    let states: Vec<_> = listed.iter().map(|it| (it.record.id, it.is_committed, it.is_own, it.data_state)).collect();
    assert_eq!(
        states,
        [
            (id(1), true, true, DataState::Present),
            (id(2), true, false, DataState::Unchecked),
            (id(3), false, true, DataState::Unchecked),
        ]
    );
}

#[tokio::test]
async fn latest_counts_back_among_the_snapshots_that_match() {
    assert_eq!(resolve(FakeReader::default(), "latest~1").await.0.unwrap(), id(1));
    let (found, _) = resolve(FakeReader::default(), "latest~2").await;
    assert!(
        matches!(found, Err(SelectError::NoMatch(NoMatch::TooFewSnapshots { available: 2, older: None }))),
        "{found:?}"
    );

    let until =
        |time| SnapshotFilter { chosen_moment: Some(Moment::At(UnixMillis(time))), ..SnapshotFilter::default() };
    assert_eq!(resolve_with(FakeReader::default(), "latest", until(1)).await.0.unwrap(), id(1));
    let (found, _) = resolve_with(FakeReader::default(), "latest", until(0)).await;
    assert!(matches!(found, Err(SelectError::NoMatch(NoMatch::FilteredOut))), "{found:?}");
    let (found, cautions) = resolve_with(FakeReader::default(), "02", until(0)).await;
    assert_eq!((found.unwrap(), cautions), (id(2), vec![SnapshotCaution::FilterIgnored(id(2))]));
}

#[tokio::test]
async fn tag_filter_does_not_skip_a_snapshot_whose_manifest_is_unreadable() {
    let tagged = SnapshotFilter { tags: vec!["daily".into()], ..SnapshotFilter::default() };
    let (found, _) = resolve_with(FakeReader::default(), "latest", tagged).await;
    assert!(matches!(found, Err(SelectError::Search(_))), "{found:?}");
}

#[tokio::test]
async fn imports_are_ordered_by_their_original_time_and_others_by_their_commits() {
    let clock_set_back = SnapshotRecord { at: UnixMillis(4), ..snapshot(6) };
    let all = [snapshot(1), snapshot(5), clock_set_back, snapshot(7).with_imported(Some(UnixMillis(2)))];
    let mut reader = FakeReader::default();
    let filter = SnapshotFilter::default();
    let listed = list(&mut reader, &all, &[], &filter).await.unwrap();
    assert_eq!(listed.iter().map(|it| it.record.id).collect::<Vec<_>>(), [id(1), id(7), id(5), id(6)]);
    let latest = select(&mut reader, &SelectionScope::of(&all), &SnapshotAddress::parse("latest"), &[]).await;
    assert_eq!(latest.unwrap().snapshot.id, id(6));
}

#[tokio::test]
async fn latest_is_outdated_only_by_a_snapshot_that_it_could_have_meant() {
    let damaged =
        |number| UnlistedSnapshot { record: None, ..UnlistedSnapshot::of(snapshot(number), UnreadableReason::Damaged) };
    let uncopied = |record| UnlistedSnapshot::of(record, UnreadableReason::NotInCopy("far".into()));
    let mut partial = snapshot(9);
    partial.commit.complete = false;
    let old_import = snapshot(9).with_imported(Some(UnixMillis(1)));

    let all = [snapshot(4), snapshot(6), snapshot(8)];
    for (unlisted, address, until, is_outdated) in [
        (damaged(9), "latest", None, true),
        (damaged(9), "08", None, false),
        (damaged(7), "latest", None, false),
        (damaged(7), "latest~1", None, true),
        (damaged(7), "latest", Some(7), true),
        (damaged(7), "latest", Some(5), false),
        (uncopied(snapshot(9)), "latest", None, true),
        (uncopied(snapshot(9)), "latest", Some(8), false),
        (uncopied(partial), "latest", None, false),
        (uncopied(old_import), "latest", None, false),
    ] {
        let scope = SelectionScope::of(&all)
            .with_filter(SnapshotFilter { chosen_moment: until.map(UnixMillis).map(Moment::At), ..Default::default() });
        let mut reader = FakeReader { unlisted: vec![unlisted], ..FakeReader::default() };
        let selection = select(&mut reader, &scope, &SnapshotAddress::parse(address), &[]).await.unwrap();
        assert_eq!(selection.is_outdated, is_outdated, "{address} until {until:?} with {:?}", reader.unlisted);
    }
}

#[tokio::test]
async fn lost_quorum_makes_latest_outdated_only_with_a_known_newer_snapshot() {
    let all = [snapshot(1), snapshot(2)];
    let scope = SelectionScope::of(&all);
    let latest = SnapshotAddress::parse("latest");
    let mut reader = FakeReader { is_isolated: true, ..FakeReader::default() };
    let selection = select(&mut reader, &scope, &latest, &[]).await.unwrap();
    assert_eq!((selection.cautions, selection.is_outdated), (vec![SnapshotCaution::NoQuorum], false));

    reader.unlisted = vec![UnlistedSnapshot::of(snapshot(9), UnreadableReason::NotReplicated)];
    let selection = select(&mut reader, &scope, &latest, &[]).await.unwrap();
    let newer_unreadable = SnapshotCaution::NewerUnreadable { count: 1, obstacle: UnreadableReason::NotReplicated };
    assert_eq!((selection.cautions, selection.is_outdated), (vec![newer_unreadable, SnapshotCaution::NoQuorum], true));
}

fn in_series(number: u8, series: u8, job: &str) -> SnapshotRecord {
    let mut record = snapshot(number);
    record.commit.series = SeriesId([series; 16]).in_job(&job.parse().unwrap());
    record
}

async fn select_among(all: &[SnapshotRecord], text: &str, job: Option<&str>) -> Result<SnapshotId, SelectError> {
    let filter = SnapshotFilter { job: job.map(|name| name.parse().unwrap()), ..SnapshotFilter::default() };
    let scope = SelectionScope::of(all).with_filter(filter);
    Ok(select(&mut FakeReader::default(), &scope, &SnapshotAddress::parse(text), &[]).await?.snapshot.id)
}

#[tokio::test]
async fn latest_means_main_and_counts_back_in_its_series() {
    let history = [(2, "main"), (1, "db"), (1, "main"), (3, "main"), (1, "db"), (1, "main"), (1, "db")];
    let all: Vec<_> = (1..).zip(history).map(|(number, (series, job))| in_series(number, series, job)).collect();
    for (text, job, expected) in [
        ("latest", None, 6),
        ("latest:/", None, 6),
        ("latest~1", None, 3),
        ("latest", Some("main"), 6),
        ("latest", Some("db"), 7),
        ("latest~2", Some("db"), 2),
    ] {
        assert_eq!(select_among(&all, text, job).await.unwrap(), id(expected), "{text} {job:?}");
    }
    assert_eq!(select_among(&all[6..], "latest", None).await.unwrap(), id(7), "main has no snapshot");

    let Err(SelectError::NoMatch(reason)) = select_among(&all, "latest~2", None).await else { panic!("selected") };
    assert_eq!(reason, NoMatch::TooFewSnapshots { available: 2, older: Some((id(1), UnixMillis(1))) });
}

#[tokio::test]
async fn copy_that_lacks_a_snapshot_of_another_job_has_the_true_latest_only_of_main() {
    let all = [snapshot(1)];
    let unlisted = vec![UnlistedSnapshot::of(in_series(2, 1, "db"), UnreadableReason::NotInCopy("far".into()))];
    let mut reader = FakeReader { unlisted, ..FakeReader::default() };
    for (job, is_outdated) in [(None, true), (Some(protocol::job::JobName::main()), false)] {
        let scope = SelectionScope::of(&all).with_filter(SnapshotFilter { job, ..SnapshotFilter::default() });
        let selection = select(&mut reader, &scope, &SnapshotAddress::parse("latest"), &[]).await.unwrap();
        assert_eq!(selection.is_outdated, is_outdated);
    }
}
