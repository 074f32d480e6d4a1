//! Records for the unit tests of commands.

use protocol::{
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, RepositoryId, SeriesId, Sha256, SnapshotId},
    names::ObjectName,
    replicated::{Disposition, SnapshotRecord},
    time::UnixMillis,
    wire::{Page, ReviewedSnapshot, SnapshotReview},
};

pub fn id(number: u8) -> SnapshotId {
    SnapshotId([number; 32])
}

/// The complete snapshot that was committed at this time. Every byte of its id is that number.
pub fn snapshot(number: u8) -> SnapshotRecord {
    let lease = LeaseId { incarnation: 1, index: number.into() };
    SnapshotRecord {
        id: id(number),
        client: ClientId([1; 16]),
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

/// A review of the snapshots from 1 on, which have these dispositions.
pub fn review(dispositions: &[Option<Disposition>]) -> SnapshotReview {
    let mut items = Vec::new();
    for (number, disposition) in (1..=u8::MAX).zip(dispositions) {
        items.push(ReviewedSnapshot { record: snapshot(number), disposition: *disposition, keep: None });
    }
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
