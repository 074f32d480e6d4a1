//! Snapshot records for the tests of this crate.

use protocol::{
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectName,
    replicated::{Disposition, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

pub const REPOSITORY: RepositoryId = RepositoryId([1; 16]);
pub const CLIENT: ClientId = ClientId([2; 16]);
pub const LEASE: LeaseId = LeaseId { incarnation: 1, index: 1 };

pub fn day(number: u8) -> UnixMillis {
    UnixMillis(u64::from(number) * 86_400_000)
}

/// The snapshot with this sequence number, which was committed on the day with that number.
pub fn snapshot(number: u8) -> SnapshotRecord {
    let commit = CommitFacts {
        lease: LEASE,
        object: ObjectName { lease: LEASE, hash: Sha256([number; 32]) },
        sequence: number.into(),
        previous: None,
        series: SeriesId([1; 16]),
        complete: true,
        segments: Vec::new(),
        bytes_stored: 0,
    };
    SnapshotRecord {
        id: SnapshotId([number; 32]),
        client: CLIENT,
        repository: REPOSITORY,
        at: day(number),
        epoch: 0,
        commit,
        adopted: Vec::new(),
        more: Default::default(),
    }
}

pub fn forgotten(by: ForgottenBy, purged: Option<LeaseId>) -> Disposition {
    Disposition::Forgotten(Forgotten { at: UnixMillis(0), by, purged })
}
