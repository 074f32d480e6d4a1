//! Measures snapshots for the holds of retention, without a key that opens data.
//!
//! A snapshot's size is that of its predecessor, plus the references in the tree nodes that only it has, minus those in
//! the nodes that only the predecessor has. So only the nodes that differ are read.

use std::collections::BTreeMap;

use control::retention::is_judged;
use probe::Limit;
use protocol::{
    failure::{Code, Failure},
    ids::{ChunkId, ClientId},
    replicated::{Command, Extent, SnapshotRecord, TreeSize},
};

use super::{context::Context, index::store::DomainStore, retention::read_commit};
use crate::damage::missing_chunks::{CHUNKS_AT_ONCE, Missing, MissingChunkFinder, NODES_AT_ONCE, check};

/// Measures and records the snapshots of a client that have no extent. It skips those that have lost data.
pub async fn measure_new(context: &Context, client: &ClientId) -> Result<(), Failure> {
    let (domain, keepers, snapshots) = {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let Some(enrollment) = ledger.enrollment(client) else { return Ok(()) };
        let judged = ledger
            .extents(client)
            .filter(|(it, disposition, _)| is_judged(*disposition) && !records.is_storage_removed(&it.repository));
        let snapshots: Vec<_> = judged.map(|(it, _, extent)| (it.clone(), extent.map(|it| it.size))).collect();
        (enrollment.domain, ledger.keepers(client).to_vec(), snapshots)
    };
    for chain in snapshots.chunk_by(|(one, _), (next, _)| one.repository == next.repository) {
        let repository = chain[0].0.repository;
        let mut bases = BTreeMap::new();
        let store = DomainStore::open(context, repository, domain)?;
        let finder = MissingChunkFinder::with_own_segments(&store, *client, keepers.clone());
        for (snapshot, known) in chain {
            let mut size = *known;
            let base = bases.get(&snapshot.commit.lineage).copied();
            if size.is_none()
                && let Some(extent) = measure(context, &finder, snapshot, base).await.or_else(skip_if_permanent)?
            {
                size = Some(extent.size);
                let client = *client;
                let sequence = snapshot.commit.sequence;
                context.log.propose(Command::RecordExtent { client, repository, sequence, extent }).await?;
            }
            bases.extend(size.map(|size| (snapshot.commit.lineage, (snapshot, size))));
        }
    }
    Ok(())
}

/// A snapshot that can never be measured must not keep the client's others from expiring.
fn skip_if_permanent(failure: Failure) -> Result<Option<Extent>, Failure> {
    if failure.code != Code::Invalid {
        return Err(failure);
    }
    tracing::warn!(%failure, "a snapshot cannot be measured, so it does not expire");
    Ok(None)
}

/// None if the snapshot has lost data. If only its base has, the whole tree is read.
async fn measure(
    context: &Context,
    finder: &MissingChunkFinder<'_>,
    snapshot: &SnapshotRecord,
    base: Option<(&SnapshotRecord, TreeSize)>,
) -> Result<Option<Extent>, Failure> {
    let Some(commit) = read_commit(context, snapshot).await? else { return Ok(None) };
    let mut size = None;
    if let Some((base, base_size)) = base
        && let Some(base) = read_commit(context, base).await?
    {
        size = tree_size(finder, &commit.nodes, &base.nodes, base_size).await?;
    }
    if size.is_none() {
        size = tree_size(finder, &commit.nodes, &[], TreeSize::default()).await?;
    }
    Ok(size.map(|size| Extent { size, coverage: commit.coverage() }))
}

/// For each chunk, the number of references to it in one tree minus that in another, unless they are equal.
#[derive(Default)]
struct Difference(BTreeMap<ChunkId, i32>);

impl Difference {
    fn add(&mut self, ids: &[ChunkId], references: i32) {
        for id in ids {
            let sum = self.0.remove(id).unwrap_or(0).saturating_add(references);
            self.0.extend((sum != 0).then_some((*id, sum)));
        }
    }

    fn ids(&self) -> Vec<ChunkId> {
        self.0.keys().copied().collect()
    }

    /// Moves these references into a size. Returns false if the length of a chunk is unknown.
    async fn drain_into(&mut self, size: &mut TreeSize, finder: &MissingChunkFinder<'_>) -> Result<bool, Failure> {
        let lengths = finder.lengths(&self.ids()).await?;
        for (id, references) in std::mem::take(&mut self.0) {
            let Some(length) = lengths.get(&id) else { return Ok(false) };
            size.chunks = size.chunks.saturating_add_signed(references.into());
            size.bytes = size.bytes.saturating_add_signed(i64::from(references) * i64::from(*length));
        }
        Ok(true)
    }
}

/// The size of the tree below `roots`, given the size of the tree below `base`. None if data of either is missing.
async fn tree_size(
    finder: &MissingChunkFinder<'_>,
    roots: &[ChunkId],
    base: &[ChunkId],
    mut size: TreeSize,
) -> Result<Option<TreeSize>, Failure> {
    let mut level = Difference::default();
    let mut chunks = Difference::default();
    let mut missing = Missing::default();
    level.add(roots, 1);
    level.add(base, -1);
    while !level.0.is_empty() {
        let mut below = Difference::default();
        for nodes in level.ids().chunks(probe::limit(Limit::AttestBatchIds, NODES_AT_ONCE)) {
            finder
                .needs(nodes, &mut missing, &mut |node, needs| {
                    let references = level.0.get(&node).copied().unwrap_or(0);
                    below.add(&needs.nodes, references);
                    chunks.add(&needs.chunks, references);
                    chunks.add(&[node], references);
                    check(level.0.len() + below.0.len() + chunks.0.len())
                })
                .await?;
            let is_full = chunks.0.len() >= probe::limit(Limit::AttestBatchIds, CHUNKS_AT_ONCE);
            if missing.chunks > 0 || is_full && !chunks.drain_into(&mut size, finder).await? {
                return Ok(None);
            }
        }
        level = below;
    }
    Ok(chunks.drain_into(&mut size, finder).await?.then_some(size))
}
