//! Samples of the messages for holds.

use protocol::{
    ids::{ClientId, LeaseId, RepositoryId, SeriesId},
    record::{Payload, ReleasedHolds},
    replicated::{Command, Comparison, Coverage, Excluded, Extent, Findings, Loss, TreeSize},
};

const CLIENT: ClientId = ClientId([0x31; 16]);

pub fn payloads() -> Vec<(&'static str, Payload)> {
    let through = LeaseId { incarnation: 1, index: 2 };
    let all = ReleasedHolds { client: CLIENT, through, series: Default::default(), more: Default::default() };
    let one = all.clone().with_release(Some(SeriesId([0x33; 16])), LeaseId { incarnation: 1, index: 3 });
    vec![("ReleasedHolds", Payload::ReleasedHolds(all)), ("ReleasedHolds of a series", Payload::ReleasedHolds(one))]
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let coverage = Coverage { mounted: vec![4], emptied: vec![5] };
    let repository = RepositoryId([0x32; 16]);
    let extent = Extent { size: TreeSize { chunks: 2, bytes: 3 }, coverage };
    let comparison =
        Comparison { generation: 6, losses: vec![Loss { base: 1, size: TreeSize { chunks: 7, bytes: 8 } }] };
    let data = TreeSize { chunks: 11, bytes: 12 };
    let nodes = TreeSize { chunks: 13, bytes: 14 };
    let excluded = Excluded { base: 9, revision: 10, data, nodes, mounts: vec![15] };
    let with_findings = Command::RecordFindings {
        client: CLIENT,
        repository,
        sequence: 3,
        extent: extent.clone(),
        comparison: comparison.clone(),
        findings: Findings { excluded: Some(excluded), looks_attacked: true },
    };
    vec![
        ("RecordExtent", Command::RecordExtent { client: CLIENT, repository, sequence: 1, extent: extent.clone() }),
        ("RecordComparison", Command::RecordComparison { client: CLIENT, repository, sequence: 2, extent, comparison }),
        ("RecordFindings", with_findings),
    ]
}
