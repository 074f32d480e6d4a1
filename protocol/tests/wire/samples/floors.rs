//! Samples of the messages about dropped records.

use protocol::{
    codec::{self, blob::Blob},
    ids::{ClientId, LeaseId, RepositoryId, SeriesId},
    replicated::{Floor, PruneStep, SeriesSummary, ledger::Item},
    time::UnixMillis,
    wire::{self, Reply, Request},
};

const CLIENT: ClientId = ClientId([0x31; 16]);
const REPOSITORY: RepositoryId = RepositoryId([0x32; 16]);
const LEASE: LeaseId = LeaseId { incarnation: 1, index: 2 };

pub fn calls() -> Vec<(Request, Reply)> {
    let counts = wire::RecordCounts { records: 1, dropped: 2 };
    vec![(wire::CountRecords { repository: REPOSITORY }.into(), Reply::CountedRecords(counts))]
}

/// Types that travel inside others.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let series = SeriesId([0x33; 16]);
    let summary = SeriesSummary { series, through: 3, lease: LEASE, at: UnixMillis(4), changes: Blob(vec![5]) };
    let step = PruneStep::Drop { client: CLIENT, snapshots: vec![3], summary: Some(summary.clone()) };
    let floor = Floor { lease: LEASE, at: UnixMillis(4), dropped: 6 };
    let items = [
        Item::Floor { client: CLIENT, repository: REPOSITORY, floor },
        Item::Summary { client: CLIENT, repository: REPOSITORY, summary },
    ];
    vec![("step that drops records", codec::encode(&step)), ("items of dropped records", codec::encode(&items))]
}
