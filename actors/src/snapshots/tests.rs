//! Tests of selection and listing, with a reader that has records and no storage.

use async_trait::async_trait;
use control::snapshots::{DataState, NoMatch, SnapshotAddress};
use protocol::{
    failure::Failure,
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, LineageId, RepositoryId, Sha256, SnapshotId},
    names::ObjectName,
    replicated::{Attest, ClientAttest, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};
use repo::{Context, RepoError, Segments, Snapshot};

use super::*;
use crate::client::Reader;

const CLIENT: ClientId = ClientId([1; 16]);

/// The complete snapshot with this sequence number. Every byte of its id is that number.
fn snapshot(number: u8) -> SnapshotRecord {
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
            lineage: LineageId([1; 16]),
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

/// A reader of snapshots 1 and 2. Snapshot 3 is uncommitted, 4 is forgotten, and only 1 has been checked.
#[derive(Default)]
struct FakeReader {
    is_shared: bool,
    /// The snapshots that this machine did not create.
    foreign: Vec<SnapshotId>,
}

#[async_trait]
impl Reader for FakeReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(vec![snapshot(1), snapshot(2)])
    }

    async fn reading(&mut self, _: &SnapshotRecord) -> Result<Context, RepoError> {
        Err(RepoError::internal("no storage"))
    }

    async fn segments(&self, _: &SnapshotRecord) -> Result<Segments, RepoError> {
        Err(RepoError::internal("no storage"))
    }

    async fn show_all(&mut self, snapshots: &[SnapshotRecord]) -> Result<Vec<Result<Snapshot, RepoError>>, RepoError> {
        Ok(snapshots.iter().map(|_| Err(RepoError::corrupt("damaged"))).collect())
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }

    fn made(&self, snapshot: &SnapshotRecord) -> bool {
        !self.foreign.contains(&snapshot.id)
    }

    fn is_shared(&self) -> bool {
        self.is_shared
    }

    async fn attests(&self) -> Vec<ClientAttest> {
        let attest = Attest { through: 1, ..Attest::default() };
        vec![ClientAttest { client: CLIENT, repository: RepositoryId([1; 16]), attest }]
    }

    async fn forgotten(&self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        Ok(vec![(snapshot(4), Some(Forgotten { at: UnixMillis(9), by: ForgottenBy::Admin, purged: None }))])
    }
}

async fn resolve(mut reader: FakeReader, text: &str) -> (Result<SnapshotId, SelectError>, Vec<Notice>) {
    let (snapshots, address) = (reader.snapshots().await.unwrap(), SnapshotAddress::parse(text));
    let mut notices = Vec::new();
    let selected = select(&mut reader, &snapshots, &[snapshot(3)], &address, &mut |notice| notices.push(notice)).await;
    (selected.map(|snapshot| snapshot.id), notices)
}

#[tokio::test]
async fn uncommitted_snapshot_is_selected_only_by_id() {
    let (latest, notices) = resolve(FakeReader::default(), "latest").await;
    assert_eq!((latest.unwrap(), notices), (id(2), vec![]));
    assert_eq!(resolve(FakeReader::default(), "03").await.0.unwrap(), id(3));
}

#[tokio::test]
async fn latest_skips_the_snapshots_of_a_clone() {
    let cloned = |foreign| FakeReader { is_shared: true, foreign };
    let (latest, notices) = resolve(cloned(vec![id(2)]), "latest").await;
    assert_eq!((latest.unwrap(), notices), (id(1), vec![Notice::SkippedClone(id(2))]));
    assert_eq!(resolve(cloned(vec![id(2)]), "02").await.0.unwrap(), id(2));

    let (latest, notices) = resolve(cloned(vec![id(1), id(2)]), "latest").await;
    assert!(matches!(latest, Err(SelectError::NoMatch(NoMatch::NoSnapshots))), "{latest:?}");
    assert_eq!(notices, [Notice::SkippedClone(id(2))]);
}

#[tokio::test]
async fn latest_keeps_a_snapshot_of_unknown_origin_if_no_clone_is_known() {
    let (latest, notices) = resolve(FakeReader { is_shared: false, foreign: vec![id(2)] }, "latest").await;
    assert_eq!((latest.unwrap(), notices), (id(2), vec![Notice::UnknownOrigin(id(2))]));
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
    let mut reader = FakeReader { is_shared: true, foreign: vec![id(2)] };
    let listed = list(&mut reader, &[snapshot(1), snapshot(2)], &[snapshot(3)]).await.unwrap();
    assert!(listed.iter().all(|it| it.contents.is_err()));
    let states: Vec<_> = listed.iter().map(|it| (it.record.id, it.is_committed, it.is_own, it.data)).collect();
    assert_eq!(
        states,
        [
            (id(1), true, true, DataState::Present),
            (id(2), true, false, DataState::Unchecked),
            (id(3), false, true, DataState::Unchecked),
        ]
    );
}
