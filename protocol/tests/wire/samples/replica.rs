//! Samples of the reads that need no quorum.

use protocol::{
    codec,
    ids::{ClientId, RepositoryId, SnapshotId},
    replicated::View,
    wire::{self, Page, ReplicaData, ReplicaQuery, Reply, Request},
};

fn snapshots() -> (ReplicaQuery, ReplicaData) {
    let query = ReplicaQuery::Snapshots(wire::ListSnapshots { client: None, after: None });
    (query, ReplicaData::Snapshots(Page { items: Vec::new(), more: false }))
}

pub fn calls() -> Vec<(Request, Reply)> {
    let (query, data) = snapshots();
    let read = wire::ReadReplica { query, needs: Some(SnapshotId([0x51; 32])) };
    vec![(read.into(), Reply::ReplicaRead(wire::ReplicaAnswer { isolated_at: Some(7), data }))]
}

/// The other queries and their results.
pub fn others() -> Vec<(&'static str, Vec<u8>)> {
    let queries = [
        ReplicaQuery::View(wire::GetView { repository: RepositoryId([0x32; 16]) }),
        ReplicaQuery::Attests(wire::ListAttests { after: None, lacking: false }),
        ReplicaQuery::Review(wire::ReviewSnapshots { client: ClientId([0x31; 16]), after: None, retention: None }),
    ];
    let review = wire::SnapshotReview {
        incarnation: 1,
        statements: 2,
        rules: Vec::new(),
        hold: None,
        shares: 3,
        separated: Vec::new(),
        snapshots: Page { items: Vec::new(), more: false },
    };
    let results = [
        ReplicaData::View(View::default()),
        ReplicaData::Attests(Page { items: Vec::new(), more: true }),
        ReplicaData::Review(review),
    ];
    vec![("queries of a replica", codec::encode(&queries)), ("results of a replica", codec::encode(&results))]
}
