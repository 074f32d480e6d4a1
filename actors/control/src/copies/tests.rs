use crate::testing::versions;
use std::{collections::BTreeSet, time::Duration};

use protocol::{
    codec,
    failure::Code,
    format::deleted::DeletionRecord,
    ids::{DomainId, Hash, LeaseId},
    names::ObjectPrefix,
    record::{LocationSettings, SecretId, Subject},
    replicated::{
        Applied, Command, CopyProgress, CopyRequest, CopyRound, CopyScrub, CopyStep, CopySweep, LocationState, Outcome,
        Suspect,
    },
};

use super::*;
use crate::testing::*;

const LEASE: LeaseId = LeaseId { incarnation: 1, index: 1 };
const DAY: u64 = 86_400;

fn bucket(name: &str) -> Storage {
    Storage {
        repository: repository(1),
        name: name.into(),
        endpoint: "https://s3.example.org".into(),
        region: "here".into(),
        bucket: name.into(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Hash::of(name.as_bytes()),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    }
}

fn add(storage: &mut Storage, copy: Storage) -> Result<(), Failure> {
    let slot = storage.next_slot();
    let settings = LocationSettings::default();
    storage.set_location(Location { slot, storage: copy, settings, since: UnixMillis(0) })
}

fn with_copy() -> Storage {
    let mut storage = bucket("main");
    add(&mut storage, bucket("b2")).unwrap();
    storage
}

fn at(secs: u64) -> UnixMillis {
    UnixMillis(secs * 1000)
}

fn stored(directory: ObjectDirectory, salt: u8) -> CopiedObject {
    CopiedObject { directory, name: object(LEASE, salt) }
}

fn pack(salt: u8) -> CopiedObject {
    stored(ObjectDirectory::Pack(DOMAIN), salt)
}

fn listing(objects: &[CopiedObject]) -> LocationListing {
    objects.iter().map(|object| (*object, 10)).collect()
}

fn objects(listing: &LocationListing) -> Vec<CopiedObject> {
    listing.iter().map(|(object, _)| object).collect()
}

fn ledger() -> Ledger {
    let mut ledger = enrolled(1);
    raise_to(&mut ledger, versions::COPIES);
    ledger
}

fn claim(ledger: &mut Ledger) -> LeaseId {
    match apply(ledger, 1, Command::ClaimLocation { repository: repository(1), slot: 1 }) {
        Ok(Applied::Claimed(claim)) => claim,
        other => panic!("{other:?}"),
    }
}

fn step(ledger: &mut Ledger, secs: u64, claim: LeaseId, step: CopyStep) -> Outcome {
    apply(ledger, secs * 1000, Command::Copy { repository: repository(1), slot: 1, claim, step })
}

fn copy_status(ledger: &Ledger) -> LocationStatus {
    let (name, url, settings, since) = Default::default();
    LocationStatus { slot: 1, name, url, settings, since, state: ledger.location_state(&repository(1), 1) }
}

#[test]
fn promotion_swaps_addresses_and_keeps_each_credential_in_its_slot() {
    let mut storage = with_copy();
    storage.set_flag(StorageFlag::NoAcl, true);
    storage.promote(1, at(5)).unwrap();
    assert_eq!((&*storage.name, &*storage.bucket, storage.credential), ("main", "b2", bucket("b2").credential));
    assert!(!storage.has_flag(StorageFlag::NoAcl));
    assert_eq!(storage.primary().storage, bucket("b2"));
    let former = storage.copies().remove(0);
    assert_eq!(former.credential_id(), SecretId::StorageMinting(repository(1)));
    assert!(former.storage.has_flag(StorageFlag::NoAcl) && !former.storage.has_locations());
    let subject = Subject::Secret(storage.credential_id());
    assert_eq!(subject, Subject::Secret(SecretId::StorageLocation(repository(1), 1)));
    assert_eq!(codec::decode::<Subject>("subject", &codec::encode(&subject)), Ok(subject));
}

#[test]
fn locations_are_distinct_and_bounded_and_slots_are_not_reused() {
    let mut storage = with_copy();
    let same_name = Storage { name: "b2".into(), ..bucket("other") };
    let same_address = Storage { name: "other".into(), ..bucket("main") };
    for refused in [same_name, same_address, Storage { repository: repository(2), ..bucket("other") }] {
        add(&mut storage, refused).unwrap_err();
    }
    storage.remove_copy(0).unwrap_err();
    storage.remove_copy(1).unwrap();
    assert_eq!(
        ["a", "b", "c", "d", "e"].map(|it| add(&mut storage, bucket(it)).is_ok()),
        [true, true, true, true, false]
    );
    assert_eq!(storage.copies().iter().map(|copy| copy.slot).collect::<Vec<_>>(), [2, 3, 4, 5]);
}

#[test]
fn record_may_not_drop_copies_or_promote_during_deletion() {
    let mut ledger = ledger();
    let known = with_copy();
    assert_eq!(check_storage_change(&ledger, &known, &bucket("main")).unwrap_err().code, Code::Invalid);
    let mut promoted = known.clone();
    promoted.promote(1, at(1)).unwrap();
    let phase = CopyPhase::Deleting;
    let deleting = CopyProgress { phase, elapsed_ms: 0, objects: 0, objects_total: 0, bytes: 0, bytes_total: 0 };
    let sweeper = claim(&mut ledger);
    step(&mut ledger, 1, sweeper, CopyStep::Progress(deleting)).unwrap();
    assert_eq!(check_storage_change(&ledger, &known, &promoted).unwrap_err().code, Code::Retry);
    claim(&mut ledger);
    check_storage_change(&ledger, &known, &promoted).unwrap();
    assert_eq!(step(&mut ledger, 1, sweeper, CopyStep::Progress(deleting)).unwrap_err().code, Code::Fenced);
}

#[test]
fn request_is_answered_only_by_a_run_that_began_after_it() {
    let mut ledger = ledger();
    let claim = claim(&mut ledger);
    for (number, prune) in [(1, false), (2, true)] {
        let request = CopyRequest { prune, read: false };
        let command = Command::RequestCopy { repository: repository(1), slot: 1, request };
        assert_eq!(apply(&mut ledger, 1, command), Ok(Applied::CopyRequested(number)));
    }
    for (request, error, expected) in
        [(1, None, (1, true, false)), (2, Some("full"), (2, false, true)), (2, None, (2, false, true))]
    {
        step(&mut ledger, 1, claim, CopyStep::Finish { request, error: error.map(String::from) }).unwrap();
        let state = copy_status(&ledger).state;
        assert_eq!((state.answered, state.request.prune, state.answer.is_some()), expected);
        assert_eq!(state.error.is_some(), error.is_some());
    }
    let mut loaded = empty();
    for (key, part) in ledger.parts() {
        loaded.load_part(&key, &part).unwrap();
    }
    assert_eq!(loaded, ledger);
}

#[test]
fn repairs_are_reported_for_a_week() {
    let mut ledger = ledger();
    let claim = claim(&mut ledger);
    for day in [1, 9, 10] {
        step(&mut ledger, day * DAY, claim, CopyStep::Repaired { slot: 1, objects: 2 }).unwrap();
    }
    let expected = CopyRepairs { at: at(10 * DAY), recent: 4, total: 6 };
    assert_eq!([16, 17].map(|day| recent_repairs(&copy_status(&ledger), at(day * DAY))), [Some(expected), None]);
}

#[test]
fn newest_copied_snapshot_is_complete_whole_in_the_copy_and_older_than_the_round() {
    let mut ledger = ledger();
    let commits = [(1, true), (2, true), (3, false), (4, true)].map(|(secs, complete)| {
        let commit = commit_of(&grant(&mut ledger, 0, 1), complete);
        apply(&mut ledger, secs * 1000, Command::Commit { client: client(0), commit: commit.clone() }).unwrap();
        commit.object
    });
    let summaries = crate::health::ClientSummaries::default();
    let newest = |ledger: &Ledger| {
        let primary = copy_status(&empty());
        let copies = vec![copy_status(ledger)];
        let storages = [StorageCopies { repository: repository(1), name: "main".into(), primary, copies }];
        let snapshot = newest_copied(&storages, ledger, &client(0));
        assert_eq!(summaries.newest_copied(&storages, ledger, &client(0)), snapshot.map(SnapshotRecord::taken_at));
        snapshot.map(|snapshot| snapshot.commit.object)
    };
    assert_eq!(newest(&ledger), None);
    let claim = claim(&mut ledger);
    step(&mut ledger, 9, claim, CopyStep::Round(CopyRound { began: at(4), ..CopyRound::default() })).unwrap();
    assert_eq!(newest(&ledger), Some(commits[1]));
    let objects = vec![Suspect { key: ObjectPrefix::Snapshot(client(0)).object(commits[1]), is_missing: true }];
    apply(&mut ledger, 9000, Command::MarkSuspect { repository: repository(1), domain: DOMAIN, objects }).unwrap();
    assert_eq!(newest(&ledger), Some(commits[1]), "the primary's loss takes nothing from the copy");
    raise_to(&mut ledger, versions::COPY_DAMAGE);
    let objects = vec![ObjectPrefix::Snapshot(client(0)).object(commits[1])];
    step(&mut ledger, 9, claim, CopyStep::Corrupt { slot: 1, objects }).unwrap();
    assert_eq!(newest(&ledger), Some(commits[0]));
    assert_eq!([4, 5].map(|secs| is_late(&copy_status(&ledger), at(2 * DAY + secs))), [false, true]);
}

#[test]
fn copy_of_nothing_is_not_complete_and_gets_the_first_backup_within_a_minute() {
    let state =
        |stored| LocationState { round: Some(CopyRound { stored, ..Default::default() }), ..Default::default() };
    assert_eq!([0, 1].map(|stored| complete_as_of(&state(stored))), [None, Some(at(0))]);

    let mut ledger = ledger();
    for (secs, complete, expected) in [(1, false, None), (2, true, Some(at(2))), (3, true, Some(at(2)))] {
        let commit = commit_of(&grant(&mut ledger, 0, 1), complete);
        apply(&mut ledger, secs * 1000, Command::Commit { client: client(0), commit }).unwrap();
        assert_eq!(ledger.latest_first_backup_at(&repository(1)), expected);
    }
    let copy = with_copy().copies().remove(0);
    let facts = CopyScheduleInputs {
        has_new_commit: true,
        has_first_backup: true,
        listing_duration: Some(Duration::ZERO),
        ..CopyScheduleInputs::default()
    };
    assert_eq!(
        [59, 60].map(|secs| DueCopyWork::of(&copy, &state(0), CopyScheduleInputs { now: at(secs), ..facts }).round),
        [false, true]
    );
}

#[test]
fn purged_snapshot_stays_in_a_copy_for_its_delay_and_on_a_disk_until_its_sweep() {
    let bucket = Location { since: at(DAY), ..with_copy().copies().remove(0) };
    let disk = Location { settings: LocationSettings::removable(), ..bucket.clone() };
    let retaining = |copy, purged_day: u64, day: u64| RetainingCopy::of(copy, at(purged_day * DAY), at(day * DAY));
    let expected = RetainingCopy { name: "b2".into(), until: at(16 * DAY) };
    assert_eq!(retaining(&bucket, 2, 15).as_ref(), Some(&expected));
    assert_eq!(retaining(&bucket, 2, 16), None);
    assert_eq!(retaining(&disk, 2, 16).as_ref(), Some(&expected));
    assert_eq!(retaining(&bucket, 0, 2), None, "the copy was added after the prune");

    let round = Some(CopyRound { began: at(DAY), ..CopyRound::default() });
    let swept = |day: u64| LocationState {
        round,
        sweep: Some(CopySweep { at: at(day * DAY), objects: 1, ..CopySweep::default() }),
        ..LocationState::default()
    };
    assert_eq!([15, 16].map(|day| expected.is_refuted_by(&swept(day), at(0))), [false, true]);
    assert!(expected.is_refuted_by(&swept(15), at(DAY)), "no round has begun since the commit");
}

#[test]
fn listings_differ_by_presence_and_length() {
    let copy = [(pack(2), 10), (pack(3), 4), (pack(4), 10), (pack(4), 10)].into_iter().collect();
    let ListingDifference { only_primary, only_copy, unequal_lengths: unequal } =
        ListingDifference::between(listing(&[pack(3), pack(1), pack(2)]), copy);
    assert_eq!([&only_primary, &only_copy, &unequal].map(objects), [[pack(1)], [pack(4)], [pack(3)]]);
}

#[test]
fn commits_follow_their_data_and_prune_records_follow_newer_commits() {
    let ordered = [
        stored(ObjectDirectory::Deleted(DOMAIN), 1),
        pack(1),
        stored(ObjectDirectory::Index(DOMAIN), 1),
        stored(ObjectDirectory::Snapshot(client(0)), 2),
        stored(ObjectDirectory::Pruned(DOMAIN), 1),
        stored(ObjectDirectory::Snapshot(client(0)), 1),
    ];
    let TransferStages { data, commits } =
        TransferStages::of(listing(&ordered), &BTreeSet::from([ordered[3].key().unwrap()]));
    assert_eq!(data.iter().chain(&commits).map(objects).collect::<Vec<_>>(), ordered.map(|object| vec![object]));
    for object in ordered {
        assert_eq!(CopiedObject::parse(&object.to_string()), Some(object));
        assert_eq!(CopiedObject::parse(&format!("{object}.partial")), None);
    }
}

#[test]
fn only_objects_whose_newest_deletion_record_is_old_are_due() {
    let record = |day, salts: &[u8]| {
        let packs = salts.iter().map(|salt| pack(*salt).name).collect();
        DeletionRecord { at: at(day * DAY), packs, ..DeletionRecord::default() }
    };
    let old = record(6, &[1, 2, 9]);
    let young = record(7, &[2, 3]);
    let segment = stored(ObjectDirectory::Index(DOMAIN), 1);
    let foreign = stored(ObjectDirectory::Pack(DomainId([9; 16])), 1);
    for records in [[&old, &young], [&young, &old]] {
        let mut only_copy = listing(&[pack(1), pack(2), pack(3), pack(4), segment, foreign]);
        let mut deletions = CopyDeletions::new(DOMAIN, &mut only_copy, 14 * DAY, at(20 * DAY));
        for record in records {
            deletions.apply_record(record);
        }
        assert_eq!(objects(&deletions.due), [pack(1)]);
        assert_eq!(objects(&deletions.unrecorded), [pack(4), segment]);
        assert_eq!(objects(&only_copy), [foreign]);
    }
}

#[test]
fn rounds_are_hourly_after_commits_and_otherwise_daily() {
    let copy = with_copy().copies().remove(0);
    let state = LocationState { round: Some(CopyRound::default()), ..LocationState::default() };
    for (has_changed, is_urgent, listing_secs, due_at) in
        [(true, false, 1, 3600), (false, false, 1, DAY), (true, false, 600, 6000), (false, true, 1, 60)]
    {
        let facts = CopyScheduleInputs {
            has_new_commit: has_changed,
            is_urgent,
            listing_duration: Some(Duration::from_secs(listing_secs)),
            ..CopyScheduleInputs::default()
        };
        let is_due = |secs| DueCopyWork::of(&copy, &state, CopyScheduleInputs { now: at(secs), ..facts }).round;
        assert_eq!([due_at - 1, due_at].map(is_due), [false, true]);
    }
    assert!(DueCopyWork::of(&copy, &state, CopyScheduleInputs::default()).round, "a new leader begins with a round");
    let weekly = CopyScheduleInputs { now: at(7 * DAY), ..CopyScheduleInputs::default() };
    assert_eq!(DueCopyWork::of(&copy, &state, weekly), DueCopyWork { round: true, scrub_prefixes: 0, sweep: true });
    assert_eq!(
        DueCopyWork::of(&copy, &state, CopyScheduleInputs { is_primary: true, ..weekly }),
        DueCopyWork::default()
    );
}

#[test]
fn scrub_is_spread_over_its_period_and_catches_up() {
    let mut copy = with_copy().copies().remove(0);
    copy.settings.read_every_secs = Some(25_600);
    let state =
        LocationState { scrub: CopyScrub { at: Some(at(0)), ..CopyScrub::default() }, ..LocationState::default() };
    let prefixes = |secs| {
        DueCopyWork::of(&copy, &state, CopyScheduleInputs { now: at(secs), ..CopyScheduleInputs::default() })
            .scrub_prefixes
    };
    assert_eq!([99, 100, 1000, 1_000_000].map(prefixes), [0, 1, 10, 256]);
}

#[test]
fn estimate_waits_until_enough_bytes_are_done() {
    let phase = CopyPhase::Copying;
    let progress =
        |bytes| CopyProgress { phase, elapsed_ms: 2000, objects: 0, objects_total: 0, bytes, bytes_total: 1000 };
    assert_eq!([0, 99, 100, 1000].map(|bytes| progress(bytes).remaining_secs()), [None, None, Some(18), Some(0)]);
}
