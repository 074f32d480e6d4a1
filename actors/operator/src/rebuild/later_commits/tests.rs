//! Tests of recovering many commits that are newer than the ledger backup.

use std::{
    ops::Range,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use env::store::StoreError;
use protocol::{
    codec::blob::Blob,
    crypto::sign::Signer,
    format::{
        commit::{CommitBody, CommitFacts},
        kit::Kit,
        pruned,
    },
    ids::SnapshotId,
    ids::{DomainId, EncryptionKey, LeaseId, PublicKey, SeriesId, Sha256, TokenId},
    names::MARKER,
    replicated::ClientKeys,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};
use testkit::FakeClock;

use super::{super::floors, *};

const REPOSITORY: RepositoryId = RepositoryId([1; 16]);
const DOMAIN: DomainId = DomainId([2; 16]);
/// The time of the first commit. The current time is 9.
const MADE: u64 = 4;

/// A storage that can only be read, and counts who reads at the same time.
#[derive(Default)]
pub struct Shelf {
    pub objects: BTreeMap<String, Vec<u8>>,
    reading: AtomicUsize,
    reading_most: AtomicUsize,
    /// Paths that contain this fail with a server error.
    pub unreadable: Option<String>,
    /// Paths that contain this are denied.
    refused: Option<String>,
}

#[env::boxed]
impl ObjectStore for Shelf {
    fn mint_put(&self, path: &str, _: u64, _: &Sha256, _: UnixMillis) -> Result<PutTicket, StoreError> {
        unreachable!("{path} is written")
    }
    fn mint_get(&self, path: &str, _: UnixMillis) -> Result<ReadTicket, StoreError> {
        unreachable!("{path} is given away")
    }
    async fn head(&self, path: &str) -> Result<u64, StoreError> {
        unreachable!("{path} is looked at by itself, though it was listed")
    }
    async fn get(&self, path: &str, _: usize) -> Result<Bytes, StoreError> {
        self.reading_most.fetch_max(self.reading.fetch_add(1, Relaxed) + 1, Relaxed);
        // Let concurrent reads start.
        tokio::task::yield_now().await;
        self.reading.fetch_sub(1, Relaxed);
        if self.unreadable.as_ref().is_some_and(|what| path.contains(what)) {
            return Err(StoreError::unclear(path, "500 InternalError"));
        }
        if self.refused.as_ref().is_some_and(|what| path.contains(what)) {
            return Err(StoreError::Refused { what: path.into(), answer: "InvalidObjectState".into() });
        }
        if path == MARKER {
            return Err(StoreError::NotFound { what: path.into() });
        }
        Ok(self.objects[path].clone().into())
    }
    async fn get_range(&self, path: &str, _: Range<u64>) -> Result<Bytes, StoreError> {
        self.get(path, 1).await
    }
    async fn put_new(&self, path: &str, _: Bytes) -> Result<(), StoreError> {
        unreachable!("{path} is written")
    }
    async fn list(&self, path: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let below = self.objects.iter().filter(|(name, _)| name.starts_with(path));
        Ok(below.map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect())
    }
    async fn delete(&self, path: &str) -> Result<(), StoreError> {
        unreachable!("{path} is deleted")
    }
}

impl Shelf {
    /// Stores the next commit of a client. Its id.
    fn commit(&mut self, client: &Member, sequence: u64, previous: Option<SnapshotId>) -> SnapshotId {
        self.commit_with(client, sequence, previous, DOMAIN, Vec::new())
    }

    fn commit_with(
        &mut self,
        client: &Member,
        sequence: u64,
        previous: Option<SnapshotId>,
        domain: DomainId,
        segments: Vec<ObjectName>,
    ) -> SnapshotId {
        let lease = LeaseId { incarnation: 1, index: sequence };
        let body = CommitBody {
            repository: REPOSITORY,
            domain,
            client: client.id(),
            lease,
            sequence,
            previous,
            series: SeriesId([3; 16]),
            complete: true,
            at: UnixMillis(MADE.saturating_add(sequence)),
            nodes: Vec::new(),
            held: Vec::new(),
            segments,
            bytes_stored: 0,
            key_certificate: KIT.issue_first_certificate(PublicKey([2; 32]), client.id(), client.signer.public()),
            ring: Blob(Vec::new()),
            own: 1,
            manifest: Blob(Vec::new()),
            original_time: None,
            coverage: Default::default(),
            file_counts: None,
            counts_across_rotations: false,
            excluded: None,
            requests_pin: false,
            stored_key: None,
            torn_paths: Default::default(),
            is_by_hand: false,
            more: Default::default(),
        };
        let bytes = CommitObject::sign(&body, &client.signer);
        let hash = Sha256::of(&bytes);
        let name = ObjectName { lease, hash };
        self.objects.insert(ObjectKey { prefix: ObjectPrefix::Snapshot(client.id()), name }.to_string(), bytes);
        SnapshotId(hash.0)
    }
}

struct Member {
    signer: Signer,
}

/// The recovery kit of all members.
const KIT: Kit = Kit([6; 32]);

impl Member {
    fn new(number: u8) -> Self {
        Self { signer: Signer::from_seed(&[number; 32]) }
    }

    fn id(&self) -> ClientId {
        ClientId::of_key(&self.signer.public())
    }

    /// As the backup knows it.
    fn item(&self) -> Item {
        let key: PublicKey = self.signer.public();
        let enrollment = Enrollment {
            client: self.id(),
            keys: ClientKeys { tls: key, commit: key, sealing: EncryptionKey([4; 32]) },
            kit: KIT.public_keys(),
            certificate_number: 1,
            name: "member".into(),
            token: TokenId([5; 32]),
            domain: DOMAIN,
            tags: Vec::new(),
            at: UnixMillis(0),
            former: None,
            more: Default::default(),
        };
        Item::Client { enrollment, welcomed: true, keepers: Vec::new() }
    }
}

#[tokio::test]
async fn later_commits_are_read_with_bounded_concurrency() {
    const EACH: u64 = 30;
    let mut shelf = Shelf::default();
    let members = [Member::new(1), Member::new(2)];
    for member in &members {
        (1..=EACH).fold(None, |previous, sequence| Some(shelf.commit(member, sequence, previous)));
    }
    // The last of one is damaged, and so the chain ends before it.
    let first = members[0].id().to_string();
    let last = shelf.objects.iter_mut().rfind(|(name, _)| name.contains(&first)).unwrap();
    last.1[10] ^= 1;
    let damaged = last.0.clone();

    let items: Vec<Item> = members.iter().map(Member::item).collect();
    let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    assert_eq!(found.snapshot_count as u64, 2 * EACH - 1);
    assert_eq!(found.damaged, [damaged]);
    assert_eq!(found.highest_incarnation, 1);
    for member in &members {
        let sequences: Vec<u64> = found
            .items
            .iter()
            .filter_map(|item| match item {
                Item::Snapshot(snapshot) if snapshot.client == member.id() => Some(snapshot.commit.sequence),
                _ => None,
            })
            .collect();
        let all = if member.id() == members[0].id() { EACH - 1 } else { EACH };
        assert_eq!(sequences, (1..=all).collect::<Vec<_>>());
    }
    assert_eq!(shelf.reading_most.into_inner(), READS_AT_ONCE);
}

#[tokio::test]
async fn commits_in_the_backup_are_not_read() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    shelf.commit(&member, 1, None);
    let items = vec![member.item()];
    let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    let mut items = items;
    found.add_to(&mut items);
    assert!(matches!(items[..], [Item::Client { .. }, Item::Snapshot(_)]), "{items:?}");
    // Nobody could read it any more.
    for bytes in shelf.objects.values_mut() {
        bytes.clear();
    }
    let again = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    assert_eq!((again.snapshot_count, again.damaged.len()), (0, 0));
}

#[tokio::test]
async fn commits_after_a_lost_one_are_recovered() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    let mut items = vec![member.item()];
    let first = shelf.commit(&member, 1, None);
    find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap().add_to(&mut items);
    let second = shelf.commit(&member, 2, Some(first));
    let lost = shelf.objects.keys().next_back().cloned().unwrap();
    shelf.commit(&member, 3, Some(second));
    shelf.objects.remove(&lost);
    // Both are invalid: one contradicts the backup's first commit, and the other's sequence number is too high.
    shelf.commit(&member, 2, None);
    shelf.commit(&member, u64::MAX, Some(second));
    let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    found.add_to(&mut items);
    let sequences = items.iter().filter_map(|item| match item {
        Item::Snapshot(snapshot) => Some((snapshot.commit.sequence, snapshot.at.0)),
        _ => None,
    });
    assert_eq!(sequences.collect::<Vec<_>>(), [(1, MADE + 1), (3, MADE + 3)], "as they were dated before");
}

/// The position of a commit in its chain. Each id consists of one repeated byte.
struct Link {
    incarnation: u32,
    lease: u64,
    sequence: u64,
    previous: u8,
    id: u8,
}

/// A commit that is dated by its id.
fn commit(link: Link) -> SnapshotRecord {
    let Link { incarnation, lease: index, sequence, previous, id: hash } = link;
    let lease = LeaseId { incarnation, index };
    let commit = CommitFacts {
        lease,
        object: ObjectName { lease, hash: Sha256([hash; 32]) },
        sequence,
        previous: Some(SnapshotId([previous; 32])),
        series: SeriesId([3; 16]),
        complete: true,
        segments: Vec::new(),
        bytes_stored: 0,
    };
    SnapshotRecord {
        id: SnapshotId([hash; 32]),
        client: ClientId([1; 16]),
        repository: REPOSITORY,
        at: UnixMillis(hash.into()),
        epoch: 0,
        commit,
        adopted: Vec::new(),
        more: Default::default(),
    }
}

/// The ids of the commits that a rebuild adds to a backup that ends with `tip`.
fn recovered(tip: &SnapshotRecord, commits: &[&SnapshotRecord]) -> Vec<u8> {
    let commits = commits.iter().copied().cloned().collect();
    commits_after_tip(Some(tip), commits, UnixMillis(100)).iter().map(|found| found.id.0[0]).collect()
}

#[test]
fn newer_incarnation_wins_over_conflicting_commits() {
    let tip = commit(Link { incarnation: 1, lease: 4, sequence: 4, previous: 3, id: 4 });
    // The first rebuild could not read 5 and 6, and the client went on from 4.
    let fifth = commit(Link { incarnation: 1, lease: 5, sequence: 5, previous: 4, id: 5 });
    let sixth = commit(Link { incarnation: 1, lease: 6, sequence: 6, previous: 5, id: 6 });
    let new_fifth = commit(Link { incarnation: 2, lease: 1, sequence: 5, previous: 4, id: 15 });
    let new_sixth = commit(Link { incarnation: 2, lease: 2, sequence: 6, previous: 15, id: 16 });
    assert_eq!(recovered(&tip, &[&fifth, &sixth]), [5, 6]);
    assert_eq!(recovered(&tip, &[&fifth, &sixth, &new_fifth]), [15]);
    assert_eq!(recovered(&tip, &[&new_sixth, &sixth, &fifth, &new_fifth]), [15, 16]);
    assert_eq!(recovered(&tip, &[&sixth]), [6], "the fifth is lost");
    assert!(recovered(&new_fifth, &[&sixth]).is_empty(), "it is older than the newest");
}

#[test]
fn history_after_a_rollback_wins_although_its_leases_are_lower() {
    let tip = commit(Link { incarnation: 1, lease: 10, sequence: 1, previous: 0, id: 1 });
    let abandoned = [
        commit(Link { incarnation: 1, lease: 50, sequence: 2, previous: 1, id: 2 }),
        commit(Link { incarnation: 1, lease: 60, sequence: 3, previous: 2, id: 3 }),
        commit(Link { incarnation: 1, lease: 70, sequence: 4, previous: 3, id: 4 }),
    ];
    let [second, third, fourth] = &abandoned;
    let current = commit(Link { incarnation: 1, lease: 20, sequence: 2, previous: 1, id: 12 });
    assert_eq!(recovered(&tip, &[second, third, fourth, &current]), [12]);
    assert!(recovered(&current, &[second, third, fourth]).is_empty(), "the fourth does not follow a gap");

    let clock_set_back = SnapshotRecord { at: UnixMillis(0), ..third.clone() };
    assert_eq!(recovered(&tip, &[second, &clock_set_back]), [2, 3]);
}

#[tokio::test]
async fn a_bad_sector_costs_what_is_on_it_and_a_storage_out_of_order_is_waited_for() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    let first = shelf.commit(&member, 1, None);
    shelf.commit(&member, 2, Some(first));
    let items = vec![member.item()];
    let clock = FakeClock::at(9);
    let second = shelf.objects.keys().next_back().cloned();
    shelf.unreadable.clone_from(&second);
    let found = find(&shelf, REPOSITORY, &items, &clock, 1000).await.unwrap();
    assert_eq!((found.snapshot_count, found.damaged), (1, second.into_iter().collect()));
    assert!(clock.monotonic() >= Duration::from_secs(120), "busy storages refuse some, for a while");
    shelf.unreadable = Some(String::new());
    let failed = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await;
    assert_eq!(failed.err().map(|failure| failure.code), Some(Code::Retry));
}

#[tokio::test]
async fn denied_commit_is_skipped_unless_all_are_denied() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    let first = shelf.commit(&member, 1, None);
    let mut items = vec![member.item()];
    find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap().add_to(&mut items);
    // Only the backup's own snapshot shows that the storage gives anything.
    shelf.commit(&member, 2, Some(first));
    let second = shelf.objects.keys().next_back().cloned();
    shelf.refused.clone_from(&second);
    let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    assert_eq!((found.snapshot_count, found.damaged), (0, second.into_iter().collect()));
    shelf.refused = Some(String::new());
    let failed = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await;
    assert_eq!(failed.err().map(|failure| failure.code), Some(Code::Invalid));
}

#[tokio::test]
async fn commits_that_the_ledger_would_reject_are_skipped() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    let foreign = ObjectName { lease: LeaseId { incarnation: 1, index: 7 }, hash: Sha256([0; 32]) };
    shelf.commit_with(&member, 1, None, DomainId([9; 16]), Vec::new());
    shelf.commit_with(&member, 1, None, DOMAIN, vec![foreign]);
    let found = find(&shelf, REPOSITORY, &[member.item()], &FakeClock::at(9), 1000).await.unwrap();
    assert_eq!((found.snapshot_count, found.damaged.len()), (0, 0));
}

#[tokio::test]
async fn found_commit_keeps_uncommitted_leases_of_other_repositories() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    shelf.commit(&member, 1, None);
    let lease = LeaseId { incarnation: 1, index: 0 };
    let left = |repository| Item::Left { client: member.id(), repository, lease };
    let other = RepositoryId([8; 16]);
    let mut items = vec![member.item(), left(REPOSITORY), left(other)];
    find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap().add_to(&mut items);
    let [_, Item::Left { repository, .. }, Item::Snapshot(snapshot)] = &items[..] else { panic!("{items:?}") };
    assert_eq!((*repository, &snapshot.adopted[..]), (other, &[lease][..]));
}

#[tokio::test]
async fn commits_below_the_floor_are_not_read_and_later_ones_are() {
    let mut shelf = Shelf::default();
    let member = Member::new(1);
    (1..=5).fold(None, |previous, sequence| Some(shelf.commit(&member, sequence, previous)));
    let mut items = vec![member.item()];
    find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap().add_to(&mut items);
    // The backup has the fourth snapshot, and has dropped the three before it.
    items.retain(|item| !matches!(item, Item::Snapshot(snapshot) if snapshot.commit.sequence != 4));
    let floor = Floor { lease: LeaseId { incarnation: 1, index: 3 }, at: UnixMillis(7), dropped: 3 };
    items.push(Item::Floor { client: member.id(), repository: REPOSITORY, floor });
    for bytes in shelf.objects.values_mut().take(3) {
        bytes.clear();
    }

    let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
    assert_eq!((found.snapshot_count, found.damaged.len()), (1, 0));
}

#[tokio::test]
async fn a_floor_hides_no_commit_that_the_location_holds_without_a_prune_record() {
    let member = Member::new(1);
    let lease = |index| LeaseId { incarnation: 1, index };
    let floor = |index| {
        let floor = Floor { lease: lease(index), at: UnixMillis(1), dropped: 3 };
        Item::Floor { client: member.id(), repository: REPOSITORY, floor }
    };
    for (recorded, expected) in [(3, 35), (2, 29), (1, 19), (0, 9)] {
        let mut shelf = Shelf::default();
        let ids = [10, 20, 30].map(|sequence| shelf.commit(&member, sequence, None));
        shelf.objects.insert(format!("{}/record", pruned::directory(&DOMAIN)), pruned::encode(&ids[..recorded]));
        let mut items = vec![member.item(), floor(35)];

        let found = find(&shelf, REPOSITORY, &items, &FakeClock::at(9), 1000).await.unwrap();
        floors::lower_below_unpurged(&shelf, REPOSITORY, &[DOMAIN], found.below_floor, &mut items).await.unwrap();
        assert_eq!(items[1], floor(expected), "{recorded} recorded");
    }
}
