//! Fixtures for the unit tests: an offline machine, policies, and snapshots in memory.

mod history;
mod machine;
#[path = "../../../repo/tests/support/mod.rs"]
pub mod support;

use std::collections::BTreeMap;

use control::policy::{ClientAttributes, FieldChange, JobKey, PolicyJob, PolicyLayers};
use protocol::{
    format::{commit::CommitFacts, manifest::BackupStats},
    ids::{ClientId, DomainId, LeaseId, OrderId, RepositoryId, SeriesId, Sha256, SnapshotId},
    job::JobName,
    names::ObjectName,
    record::{Layer, Order, Selector, Task},
    replicated::{Cause, Run, SnapshotRecord},
    time::UnixMillis,
};
use repo::{BackupOutcome, FileProblems};

pub use self::{history::History, machine::Machine};
use crate::{policy::SignedPolicy, runs::FinishedRun};

/// This id has no jitter.
pub const CLIENT: ClientId = ClientId([0; 16]);
pub const REPOSITORY: RepositoryId = RepositoryId([1; 16]);
/// The time at which a machine's clock starts: 2027-01-15 08:00 UTC.
pub const START: UnixMillis = UnixMillis(support::START_MS);

/// A layer with changes such as `after+=start` and `sources@db=/dumps`.
pub fn layer(changes: &[&str]) -> Layer {
    let mut sections = BTreeMap::<JobName, Layer>::new();
    for change in changes {
        let (key, edit) = change.split_at(change.find(['+', '=']).unwrap());
        let JobKey { field, job } = JobKey::parse(key).unwrap();
        let change = FieldChange::parse(&format!("{field}{edit}")).unwrap();
        FieldChange::apply_all(&[change], sections.entry(job).or_default(), None, None);
    }

    let mut layer = Layer::default();
    for (job, section) in sections {
        for (field, setting) in section.settings {
            layer.settings.insert(JobKey::of(&field, &job), setting);
        }
    }
    layer
}

pub fn layers(changes: &[&str]) -> PolicyLayers {
    PolicyLayers { layers: vec![(Selector::Cluster, layer(changes))], ..PolicyLayers::default() }
}

pub fn signed_policy(changes: &[&str]) -> SignedPolicy {
    SignedPolicy {
        index_number: 1,
        member: ClientAttributes { client: CLIENT, domain: DomainId([2; 16]), tags: Vec::new() },
        layers: layers(changes),
        orders: Vec::new(),
        keyset_number: 1,
        release_key: None,
    }
}

pub fn job_name(name: &str) -> JobName {
    name.parse().unwrap()
}

pub fn policy_job(name: &str, changes: &[&str]) -> PolicyJob {
    layers(changes).job(&job_name(name)).unwrap()
}

pub fn series(number: u8, job: &str) -> SeriesId {
    SeriesId([number; 16]).in_job(&job_name(job))
}

/// An order that was given shortly before [`START`]. A higher number is later.
pub fn order(number: u8, task: Task) -> Order {
    Order {
        id: OrderId([number; 16]),
        to: Selector::Cluster,
        task,
        given: UnixMillis(START.0 - 1000 + u64::from(number)),
        expires: START.plus_secs(86_400),
        source: None,
        job: None,
        run: None,
        more: Default::default(),
    }
}

/// A run of one file that began so many hours after [`START`].
pub fn finished_run(hour: u64, failed: Option<Cause>) -> FinishedRun {
    let run = Run { at: START.plus_secs(hour * 3600), failed, files: 1, ..Run::default() };
    FinishedRun { run, details: String::new() }
}

/// A complete snapshot whose sequence number, time and id are this number.
pub fn snapshot_record(number: u8) -> SnapshotRecord {
    let lease = LeaseId { incarnation: 1, index: number.into() };
    SnapshotRecord {
        id: SnapshotId([number; 32]),
        client: CLIENT,
        repository: REPOSITORY,
        at: UnixMillis(number.into()),
        epoch: 0,
        commit: CommitFacts {
            lease,
            object: ObjectName { lease, hash: Sha256([number; 32]) },
            sequence: number.into(),
            previous: None,
            series: series(1, "main"),
            complete: true,
            segments: Vec::new(),
            bytes_stored: 0,
        },
        adopted: Vec::new(),
        more: Default::default(),
    }
}

pub fn partial(mut record: SnapshotRecord) -> SnapshotRecord {
    record.commit.complete = false;
    record
}

pub fn in_series(mut record: SnapshotRecord, series: SeriesId) -> SnapshotRecord {
    record.commit.series = series;
    record
}

pub fn backup_outcome(files: u64, problems: u64) -> BackupOutcome {
    let record = snapshot_record(1);
    BackupOutcome {
        commit_facts: record.commit,
        snapshot_id: record.id,
        stats: BackupStats { files, ..BackupStats::default() },
        not_stored: Default::default(),
        problems: FileProblems { count: problems, ..FileProblems::default() },
        shortfall: Default::default(),
        read_methods: Vec::new(),
        imported_paths: Vec::new(),
    }
}
