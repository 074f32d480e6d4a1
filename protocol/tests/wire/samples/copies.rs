//! Samples of the messages for copies.

use protocol::{
    codec,
    ids::{ClientId, Hash, LeaseId, RepositoryId, Sha256, SnapshotId},
    names::{ObjectName, ObjectPrefix},
    record::{Location, LocationSettings, SecretId, Storage, Subject},
    replicated::{
        Applied, Command, CopyDamage, CopyError, CopyPhase, CopyProgress, CopyRepairs, CopyRequest, CopyRound,
        CopyScrub, CopyShortfall, CopyStep, CopySweep, DeleteProtection, LocationState, Outcome, ReturnedBackups,
        SnapshotRange, Suspect,
    },
    time::UnixMillis,
    wire::{self, Reply, Request},
};

const REPOSITORY: RepositoryId = RepositoryId([0x32; 16]);
const CLAIM: LeaseId = LeaseId { incarnation: 1, index: 2 };
const REQUEST: CopyRequest = CopyRequest { prune: true, read: false };
const PROGRESS: CopyProgress =
    CopyProgress { phase: CopyPhase::Reading, elapsed_ms: 1, objects: 2, objects_total: 3, bytes: 4, bytes_total: 5 };
const ROUND: CopyRound =
    CopyRound { began: UnixMillis(1), ended: UnixMillis(2), objects: 3, bytes: 4, returned: 5, damaged: 6, stored: 7 };
const SCRUB: CopyScrub = CopyScrub { next: 1, at: Some(UnixMillis(2)), completed: Some(UnixMillis(3)) };

fn sweep() -> CopySweep {
    CopySweep { at: UnixMillis(1), snapshots: 2, objects: 3, bytes: 4, kept: 5, problem: Some("p".into()) }
}

fn settings() -> LocationSettings {
    let bandwidth = Some(1);
    let read_every_secs = Some(4);
    let more = Default::default();
    LocationSettings {
        bandwidth,
        delay_secs: 2,
        max_age_secs: 3,
        read_every_secs,
        is_removable: true,
        waived_until: None,
        remote: None,
        write_cache: None,
        erased_through: None,
        renews_locks_since: None,
        refilled_at: None,
        more,
    }
}

fn location(slot: u8, name: &str) -> Location {
    let storage = Storage {
        repository: REPOSITORY,
        name: name.into(),
        endpoint: "https://e".into(),
        region: "r".into(),
        bucket: name.into(),
        prefix: "p".into(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Hash([slot; 32]),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    };
    Location { slot, storage, settings: settings(), since: UnixMillis(5) }
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let repository = REPOSITORY;
    let slot = 1;
    let step = |step| Command::Copy { repository, slot, claim: CLAIM, step };
    vec![
        ("RequestCopy", Command::RequestCopy { repository, slot, request: REQUEST }),
        ("ClaimLocation", Command::ClaimLocation { repository, slot }),
        ("Copy", step(CopyStep::Finish { request: 3, error: Some("e".into()) })),
    ]
}

pub fn outcomes() -> Vec<(&'static str, Outcome)> {
    vec![("CopyRequested", Ok(Applied::CopyRequested(3)))]
}

pub fn calls() -> Vec<(Request, Reply)> {
    let repository = REPOSITORY;
    let slot = 1;
    let name = ObjectName { lease: CLAIM, hash: Sha256([7; 32]) };
    let state = LocationState {
        claim: Some(CLAIM),
        requested: 4,
        request: REQUEST,
        answered: 3,
        answer: Some("a".into()),
        round: Some(ROUND),
        progress: Some(PROGRESS),
        error: Some(CopyError { since: UnixMillis(1), message: "e".into() }),
        sweep: Some(sweep()),
        scrub: SCRUB,
        repairs: Some(CopyRepairs { at: UnixMillis(1), recent: 2, total: 3 }),
        protection: Some(DeleteProtection::Refused("r".into())),
        ..Default::default()
    };
    let status = |slot, state| {
        let name = "n".into();
        let url = "u".into();
        wire::LocationStatus { slot, name, url, settings: settings(), since: UnixMillis(5), state }
    };
    let primary = status(0, LocationState::default());
    let copies = vec![status(slot, state)];
    let ticket = wire::ReadTicket { url: "u".into(), expires: UnixMillis(1) };
    let gets = wire::MintGets { repository, objects: Vec::new() };
    vec![
        (
            wire::GetCopies {}.into(),
            Reply::Copies(vec![wire::StorageCopies { repository, name: "s".into(), primary, copies }]),
        ),
        (wire::RunCopy { repository, slot, request: REQUEST }.into(), Reply::CopyRequested(3)),
        (wire::MintCopyGets { slot, gets }.into(), Reply::MintedCopyGets(vec![ticket])),
        (
            wire::ListCopySegments { repository, slot, after: Some(name) }.into(),
            Reply::CopySegments(wire::Page::of([name])),
        ),
    ]
}

/// The steps that record a copy's damage, and a state that has all of it.
fn damage() -> (Vec<CopyStep>, LocationState) {
    let client = ClientId([3; 16]);
    let key = ObjectPrefix::Snapshot(client).object(ObjectName { lease: CLAIM, hash: Sha256([7; 32]) });
    let damage = CopyDamage {
        objects: vec![Suspect { key, is_missing: true }],
        unlisted_objects: 2,
        snapshots: vec![SnapshotRange { client, first: 3, last: 4 }],
        has_unlisted_snapshots: false,
        unchecked: vec![key],
    };
    let returned = ReturnedBackups { at: UnixMillis(1), count: 2, newest: vec![("a".into(), SnapshotId([4; 32]))] };
    let shortfall = CopyShortfall {
        began: UnixMillis(2),
        complete_until: UnixMillis(1),
        snapshots: 4,
        curable: 3,
        is_exhausted: true,
    };

    let state = LocationState {
        damage: Some(damage.clone()),
        shortfall: Some(shortfall),
        returned_backups: Some(returned.clone()),
        ..LocationState::default()
    };
    let steps = vec![
        CopyStep::Corrupt { slot: 1, objects: vec![key] },
        CopyStep::Checked { damage: Box::new(damage), examined: vec![key] },
        CopyStep::Returned(returned),
    ];
    (steps, state)
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let mut storage = location(0, "a").storage;
    for location in [location(0, "a"), location(1, "b")] {
        assert_eq!(storage.set_location(location), Ok(()));
    }
    let secret = SecretId::of_location(REPOSITORY, 1);
    let steps = vec![
        CopyStep::Progress(PROGRESS),
        CopyStep::Round(ROUND),
        CopyStep::Sweep(sweep()),
        CopyStep::Scrub(SCRUB),
        CopyStep::Protection(DeleteProtection::Delayed),
        CopyStep::Repaired { slot: 1, objects: 2 },
    ];
    vec![
        ("storage with a copy", codec::encode(&storage)),
        ("secret of a copy", codec::encode(&(secret, Subject::Secret(secret)))),
        ("steps of a copy", codec::encode(&steps)),
        ("damage of a copy", codec::encode(&damage())),
    ]
}
