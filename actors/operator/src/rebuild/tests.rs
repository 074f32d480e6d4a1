//! Tests of bringing a ledger backup in line with the location that a rebuild reads.

use protocol::{
    format,
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    names::{ObjectName, ObjectPrefix},
    replicated::{Disposition, Floor, Forgotten, ForgottenBy, NewSegment, SnapshotRecord, ledger::Item},
};

use super::{floors, lagging, later_commits::tests::Shelf, pruned};
use crate::fixtures::{CLIENT, LEASE, REPOSITORY, day, forgotten, snapshot};

const DOMAINS: [DomainId; 2] = [DomainId([1; 16]), DomainId([2; 16])];
/// The second domain has everything, so that a loop which ends early is noticed.
const DOMAIN: DomainId = DOMAINS[1];
const OTHER_REPOSITORY: RepositoryId = RepositoryId([9; 16]);
const OTHER_CLIENT: ClientId = ClientId([9; 16]);

fn name(number: u8) -> ObjectName {
    snapshot(number).commit.object
}

/// A location with these commits and segments, and a prune record if any snapshot is purged.
fn location(commits: &[u8], segments: &[u8], purged: &[u8]) -> Shelf {
    let mut shelf = Shelf::default();
    for (prefix, numbers) in [(ObjectPrefix::Snapshot(CLIENT), commits), (ObjectPrefix::Index(DOMAIN), segments)] {
        for number in numbers {
            shelf.objects.insert(prefix.object(name(*number)).to_string(), Vec::new());
        }
    }
    if !purged.is_empty() {
        let ids: Vec<_> = purged.iter().map(|number| snapshot(*number).id).collect();
        let path = format!("{}/{}", format::pruned::directory(&DOMAIN), name(0));
        shelf.objects.insert(path, format::pruned::encode(&ids));
    }
    shelf
}

fn record(number: u8) -> Item {
    Item::Snapshot(snapshot(number))
}

fn mark(number: u8, disposition: Disposition) -> Item {
    Item::Disposition { client: CLIENT, repository: REPOSITORY, sequence: number.into(), disposition }
}

fn forgotten_by_rebuild(number: u8) -> Item {
    mark(number, Disposition::Forgotten(Forgotten { at: day(number), by: ForgottenBy::Rebuild, purged: None }))
}

fn own_segment(repository: RepositoryId, number: u8) -> Item {
    Item::Own { repository, domain: DOMAIN, client: CLIENT, name: name(number) }
}

fn published_segment(number: u8) -> Item {
    let segment = NewSegment { name: name(number), rows: 1, first: 0, last: 0 };
    Item::Published { repository: REPOSITORY, domain: DOMAIN, scope: None, run: LEASE, segment }
}

fn prune_notice(reindex: bool) -> Item {
    Item::Pruned { repository: REPOSITORY, domain: DOMAIN, reindex }
}

#[tokio::test]
async fn prune_record_forgets_a_snapshot_anew_unless_it_is_pinned_or_purged() {
    let purged = mark(3, forgotten(ForgottenBy::Admin, Some(LEASE)));
    let elsewhere = Item::Snapshot(SnapshotRecord { repository: OTHER_REPOSITORY, ..snapshot(6) });
    let mut expected: Vec<Item> = (1..=5).map(record).collect();
    expected.extend([elsewhere, mark(2, Disposition::Pinned), purged]);
    let mut items = expected.clone();
    items.push(mark(4, forgotten(ForgottenBy::AdminNow, None)));

    let location = location(&[], &[], &[1, 2, 3, 4, 6]);
    pruned::apply_prune_records(&location, REPOSITORY, &DOMAINS, &mut items).await.unwrap();
    expected.extend([forgotten_by_rebuild(1), forgotten_by_rebuild(4), prune_notice(false)]);
    assert_eq!(items, expected);
}

#[tokio::test]
async fn segments_that_a_prune_has_deleted_are_dropped() {
    let kept = [own_segment(REPOSITORY, 1), published_segment(1), own_segment(OTHER_REPOSITORY, 2)];
    // Either the location or the ledger backup shows that there was a prune.
    for (purged, known) in [(&[7][..], Vec::new()), (&[][..], vec![prune_notice(false)])] {
        let mut expected = [&kept[..], &known[..]].concat();
        let mut items = [&expected[..], &[own_segment(REPOSITORY, 2), published_segment(3)][..]].concat();
        pruned::apply_prune_records(&location(&[], &[1], purged), REPOSITORY, &DOMAINS, &mut items).await.unwrap();
        expected.push(prune_notice(true));
        assert_eq!(items, expected);
    }
}

#[tokio::test]
async fn lagging_location_is_reindexed_if_it_lacks_a_segment_or_a_snapshot() {
    for (commits, segments, is_reindexed) in [
        (&[1, 2][..], &[1, 2][..], false),
        (&[1][..], &[1, 2][..], true),
        (&[1, 2][..], &[1][..], true),
        (&[1, 2][..], &[2][..], true),
    ] {
        let mut items = vec![record(1), record(2), own_segment(REPOSITORY, 1), published_segment(2)];
        let location = location(commits, segments, &[]);
        let absent = lagging::match_location(&location, REPOSITORY, &DOMAINS, &mut items).await.unwrap();
        assert_eq!(absent.len(), 2 - commits.len());
        assert_eq!(items.contains(&prune_notice(true)), is_reindexed, "{commits:?}, {segments:?}");
        assert_eq!(items.contains(&own_segment(REPOSITORY, 1)), segments.contains(&1));
        assert_eq!(items.contains(&published_segment(2)), segments.contains(&2));
    }
}

#[tokio::test]
async fn original_is_listed_again_unless_the_location_has_pruned_it() {
    for (purged, listed) in [(&[][..], 2), (&[2][..], 1)] {
        let given_up = forgotten(ForgottenBy::Admin, None);
        let rewrite = |number, of| Item::Snapshot(snapshot(number).with_imported(Some(day(of))));
        let mut items = vec![record(1), record(2), rewrite(3, 1), rewrite(4, 2), mark(1, given_up), mark(2, given_up)];
        lagging::match_location(&location(&[1, 2], &[], purged), REPOSITORY, &DOMAINS, &mut items).await.unwrap();
        assert_eq!((lagging::count_listed(&items), lagging::listed_originals(&items).len()), (listed, listed));
    }
}

#[tokio::test]
async fn expired_snapshot_stays_forgotten_unless_its_own_client_has_lost_a_listed_one() {
    let expired = mark(1, forgotten(ForgottenBy::Policy(1), None));
    let mut items = vec![
        record(1),
        record(2),
        Item::Snapshot(SnapshotRecord { client: OTHER_CLIENT, ..snapshot(3) }),
        Item::Snapshot(SnapshotRecord { repository: OTHER_REPOSITORY, ..snapshot(4) }),
        expired.clone(),
        mark(2, forgotten(ForgottenBy::Admin, None)),
    ];
    let absent = lagging::match_location(&location(&[1], &[], &[]), REPOSITORY, &DOMAINS, &mut items).await.unwrap();
    assert_eq!(Vec::from_iter(absent.iter().map(|snapshot| snapshot.client)), [OTHER_CLIENT]);
    assert!(items.contains(&expired));
}

#[tokio::test]
async fn floor_sinks_below_the_oldest_unpurged_commit_of_each_client() {
    let lease = |index| LeaseId { incarnation: 1, index };
    let floor = |client, repository, index| {
        let floor = Floor { lease: lease(index), at: day(1), dropped: 1 };
        Item::Floor { client, repository, floor }
    };
    let commit = |client, number: u8| (client, ObjectName { lease: lease(number.into()), ..name(number) });
    let covered = vec![commit(OTHER_CLIENT, 8), commit(CLIENT, 6), commit(CLIENT, 4), commit(CLIENT, 2)];
    let mut items =
        [floor(CLIENT, REPOSITORY, 9), floor(CLIENT, OTHER_REPOSITORY, 9), floor(OTHER_CLIENT, REPOSITORY, 9)];
    floors::lower_below_unpurged(&location(&[], &[], &[2]), REPOSITORY, &DOMAINS, covered, &mut items).await.unwrap();
    assert_eq!(
        items,
        [floor(CLIENT, REPOSITORY, 3), floor(CLIENT, OTHER_REPOSITORY, 9), floor(OTHER_CLIENT, REPOSITORY, 7)]
    );
}

#[tokio::test]
async fn unreadable_prune_record_is_not_taken_for_an_empty_one() {
    let mut location = location(&[1], &[], &[1]);
    location.unreadable = Some("/pruned/".into());
    let mut items = vec![record(1)];
    assert!(pruned::apply_prune_records(&location, REPOSITORY, &DOMAINS, &mut items).await.is_err());
    assert!(lagging::match_location(&location, REPOSITORY, &DOMAINS, &mut items).await.is_err());
}
