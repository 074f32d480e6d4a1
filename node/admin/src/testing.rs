//! Fixtures for the tests of this crate's decisions.

#[cfg(target_os = "linux")]
use std::{fs, path::Path};

use control::{
    policy::{FieldChange, Policies},
    retention::KeepReason,
};
use protocol::{
    format::{commit::CommitFacts, kit::KitKeys},
    ids::{ClientId, DomainId, EncryptionKey, LeaseId, PublicKey, RepositoryId, SeriesId, Sha256, SnapshotId, TokenId},
    names::ObjectName,
    record::{Layer, Location, LocationSettings, Selector, Storage},
    replicated::{ClientKeys, Disposition, Enrollment, Forgotten, ForgottenBy, PruneTotals, SnapshotRecord, Usage},
    time::UnixMillis,
    wire::{ClientStatus, DomainPruning, Page, ReviewedSnapshot, SnapshotReview, StoragePruning},
};

pub const NOW: UnixMillis = UnixMillis(1_800_000_000_000);
pub const REPOSITORY: RepositoryId = RepositoryId([1; 16]);

pub const LISTED: Option<Disposition> = None;
pub const PINNED: Option<Disposition> = Some(Disposition::Pinned);
pub const EXPIRED: Option<Disposition> = forgotten(ForgottenBy::Policy(1), NOW);
pub const FORGOTTEN: Option<Disposition> = forgotten(ForgottenBy::Admin, NOW);
pub const PURGED: Option<Disposition> =
    Some(Disposition::Forgotten(Forgotten { at: NOW, by: ForgottenBy::Admin, purged: Some(lease(99)) }));

pub const fn forgotten(by: ForgottenBy, at: UnixMillis) -> Option<Disposition> {
    Some(Disposition::Forgotten(Forgotten { at, by, purged: None }))
}

pub const fn lease(number: u8) -> LeaseId {
    LeaseId { incarnation: 1, index: number as u64 }
}

pub fn id(number: u8) -> SnapshotId {
    SnapshotId([number; 32])
}

/// A complete snapshot of client 1 with this sequence number. Every byte of its id is that number.
pub fn snapshot(number: u8, disposition: Option<Disposition>) -> ReviewedSnapshot {
    let lease = lease(number);
    let commit = CommitFacts {
        lease,
        object: ObjectName { lease, hash: Sha256([number; 32]) },
        sequence: number.into(),
        previous: None,
        series: SeriesId([1; 16]),
        complete: true,
        segments: Vec::new(),
        bytes_stored: 0,
    };
    let record = SnapshotRecord {
        id: id(number),
        client: ClientId([1; 16]),
        repository: REPOSITORY,
        at: UnixMillis(u64::from(number) * 86_400_000),
        epoch: 0,
        commit,
        adopted: Vec::new(),
        more: Default::default(),
    };
    ReviewedSnapshot { record, disposition, keep: None }
}

pub fn kept_for(reason: KeepReason, snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
    ReviewedSnapshot { keep: Some(vec![reason.to_string()]), ..snapshot }
}

pub fn in_series(series: SeriesId, mut snapshot: ReviewedSnapshot) -> ReviewedSnapshot {
    snapshot.record.commit.series = series;
    snapshot
}

pub fn review_of(items: Vec<ReviewedSnapshot>) -> SnapshotReview {
    SnapshotReview {
        incarnation: 1,
        statements: 0,
        rules: Vec::new(),
        hold: None,
        shares: 0,
        separated: Vec::new(),
        snapshots: Page { items, more: false },
    }
}

/// An idle client of domain 1 with one snapshot. Every byte of its id is `number`.
pub fn client(number: u8, name: &str) -> ClientStatus {
    let key = PublicKey([number; 32]);
    let sealing = EncryptionKey([number; 32]);
    let enrollment = Enrollment {
        client: ClientId([number; 16]),
        keys: ClientKeys { tls: key, commit: key, sealing },
        kit: KitKeys { opening: sealing, signing: key },
        certificate_number: 1,
        name: name.into(),
        token: TokenId([3; 32]),
        domain: DomainId([1; 16]),
        tags: Vec::new(),
        at: UnixMillis(0),
        former: None,
        more: Default::default(),
    };
    ClientStatus { snapshots: 1, ..ClientStatus::new(enrollment) }
}

pub fn revoked_client(number: u8, name: &str) -> ClientStatus {
    ClientStatus { revoked: true, ..client(number, name) }
}

pub fn selector(number: u8) -> Selector {
    Selector::Client(ClientId([number; 16]))
}

/// A policy with one setting, written as for `policy set`.
pub fn layer(setting: &str, is_fixed: bool) -> Layer {
    let mut layer = Layer::default();
    FieldChange::apply_all(&[FieldChange::parse(setting).unwrap()], &mut layer, None, is_fixed.then_some(true));
    layer
}

/// The same policy for each of these clients.
pub fn policies_of(clients: &[u8], layer: &Layer) -> Policies {
    clients.iter().map(|number| (selector(*number), layer.clone())).collect()
}

/// The CA of a location. It only has to begin like a certificate in DER.
pub fn ca_of(name: &str) -> Vec<u8> {
    [&[0x30_u8, 0x82][..], name.as_bytes()].concat()
}

/// A built-in storage without copies.
pub fn storage(name: &str) -> Storage {
    Storage {
        repository: REPOSITORY,
        name: name.into(),
        endpoint: format!("https://{name}.test:9300"),
        region: "here".into(),
        bucket: "nuthatch".into(),
        prefix: "repository".into(),
        virtual_host: false,
        ca_certificates: vec![ca_of(name)],
        credential: Default::default(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    }
}

/// The storage `main`, with these disks as its copies.
pub fn storage_with_copies(names: &[&str]) -> Storage {
    let mut main = storage("main");
    for name in names {
        let settings = LocationSettings::removable();
        main.set_location(Location { slot: main.next_slot(), storage: storage(name), settings, since: NOW }).unwrap();
    }
    main
}

/// A storage with one idle domain for each usage. The domains are numbered from 1.
pub fn measured(usages: Vec<Usage>) -> StoragePruning {
    let domain = |(number, usage): (u8, Usage)| DomainPruning {
        domain: DomainId([number; 16]),
        name: format!("domain-{number}"),
        is_pruning: false,
        is_measuring: false,
        is_reindexing: false,
        progress: None,
        wait: None,
        last: None,
        totals: PruneTotals::default(),
        usage: Some(usage),
        measure_error: None,
    };
    let domains = (1..=u8::MAX).zip(usages).map(domain).collect();
    StoragePruning { repository: REPOSITORY, name: "main".into(), statements: 0, schedule: None, domains }
}

/// Writes a file, and creates its directory.
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "the commands under test read the real file system")]
pub fn put(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Gives a directory the CA and the repository's marker that the built-in storage of `location` has.
#[cfg(target_os = "linux")]
pub fn put_location(directory: &Path, location: &Storage) {
    put(&node_s3::server::AccessFiles::of(directory).ca_file(), &location.ca_certificates[0]);
    put(
        &directory.join("buckets/nuthatch/repository/nuthatch="),
        protocol::format::marker::encode(&location.repository),
    );
}
