//! Measures snapshots for the holds of retention: their size, and the data of earlier snapshots that they lack.
//!
//! A hold keeps older snapshots from expiring after a suspicious change. An extent is the ledger's record of a
//! snapshot's size and coverage.

mod difference;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use control::retention::{AwaitedReturn, MeasuredBackup, PartialChange, SeriesChanges, confirm_exclusion, is_judged};
use protocol::{
    failure::{Code, Failure},
    format::{commit::CommitBody, node::NodeNeeds},
    ids::{ChunkId, ClientId},
    limits,
    replicated::{Command, Comparison, Coverage, Excluded, Extent, Findings, Loss, SnapshotRecord, TreeSize},
    time::UnixMillis,
};

use self::difference::{ChunkIdentity, ErasureSizes, MeasuredTree, TreeComparison, TreeSource, compare_trees};
use crate::{
    commits::read_commit,
    context::Context,
    damage::{
        missing_chunks::{MissingChunkFinder, MissingChunks, NodeVisitor},
        node_batches::{NodeBatch, WalkReach},
    },
    index::store::DomainStore,
    reads::ClientReads,
};

/// The last measured snapshot of a series.
#[derive(Debug, Clone, Copy)]
struct MeasuredPredecessor {
    sequence: u64,
    size: TreeSize,
}

/// The result of measuring a snapshot.
struct SnapshotMeasurement {
    size: TreeSize,
    comparison: Comparison,
    excluded: Option<Excluded>,
}

/// The trees of one chain in the storage.
struct StoredTrees<'a> {
    context: &'a Context,
    reads: &'a ClientReads,
    finder: MissingChunkFinder<'a>,
    /// The snapshots that retention judges.
    chain: &'a [JudgedSnapshot],
}

/// A complete backup that retention judges.
struct JudgedSnapshot {
    original: SnapshotRecord,
    /// The snapshot that has taken its place. The original's tree may be pruned then.
    replacement: Option<SnapshotRecord>,
    /// The size of the original, if it is known.
    size: Option<TreeSize>,
}

fn tree_of(commit: &CommitBody) -> MeasuredTree {
    MeasuredTree {
        roots: commit.nodes.clone(),
        files: commit.file_counts,
        counts_across_rotations: commit.counts_across_rotations,
        excluded: commit.excluded.clone(),
        erasure: None,
    }
}

impl StoredTrees<'_> {
    /// Reads a snapshot's tree and coverage. A replacement gives only the roots, because its commit has no counts.
    async fn read_tree(&self, snapshot: &JudgedSnapshot) -> Result<Option<(MeasuredTree, Coverage)>, Failure> {
        let mut commit = read_commit(self.context, &snapshot.original, self.reads).await?;
        let mut replaced_roots = None;
        if let Some(replacement) = &snapshot.replacement {
            let Some(rewritten) = read_commit(self.context, replacement, self.reads).await? else { return Ok(None) };
            replaced_roots = Some(rewritten.nodes.clone());
            commit = commit.or(Some(rewritten));
        }
        let Some(commit) = commit else { return Ok(None) };
        let mut tree = tree_of(&commit);
        tree.roots = replaced_roots.unwrap_or(tree.roots);
        Ok(Some((tree, commit.coverage.clone())))
    }

    /// The size of a replacement with these roots. That reads its whole tree, so the ledger keeps the result.
    async fn replacement_size(
        &self,
        replacement: &SnapshotRecord,
        roots: &[ChunkId],
    ) -> Result<Option<TreeSize>, Failure> {
        let recorded = self.context.log.ledger().read().extent(replacement).map(|extent| extent.size);
        if recorded.is_some() {
            return Ok(recorded);
        }
        let Some(whole) = compare_trees(self, roots, &[], TreeSize::default(), ChunkIdentity::Id).await? else {
            return Ok(None);
        };
        let SnapshotRecord { client, repository, .. } = *replacement;
        let sequence = replacement.commit.sequence;
        let extent = Extent { size: whole.size, ..Extent::default() };
        self.context.log.propose(Command::RecordExtent { client, repository, sequence, extent }).await?;
        Ok(Some(whole.size))
    }
}

#[env::boxed]
impl TreeSource for StoredTrees<'_> {
    async fn tree(&self, sequence: u64) -> Result<Option<MeasuredTree>, Failure> {
        let position = self.chain.binary_search_by_key(&sequence, |snapshot| snapshot.original.commit.sequence);
        let Ok(index) = position else { return Ok(None) };
        let snapshot = &self.chain[index];
        let Some((mut tree, _)) = self.read_tree(snapshot).await? else { return Ok(None) };
        if let (Some(replacement), Some(size)) = (&snapshot.replacement, snapshot.size) {
            let Some(remaining) = self.replacement_size(replacement, &tree.roots).await? else { return Ok(None) };
            tree.erasure = Some(ErasureSizes { remaining, erased: size.minus(remaining) });
        }
        Ok(Some(tree))
    }

    async fn locate_nodes(&self, nodes: &[ChunkId], reach: WalkReach) -> Result<Option<Vec<NodeBatch>>, Failure> {
        let mut missing = MissingChunks::default();
        let batches = self.finder.locate_nodes(nodes, reach, &mut missing).await?;
        Ok((missing.chunks == 0).then_some(batches))
    }

    async fn visit_references(&self, batch: NodeBatch, on_node: NodeVisitor<'_>) -> Result<bool, Failure> {
        let mut missing = MissingChunks::default();
        self.finder.visit_references(batch, &mut missing, on_node).await?;
        Ok(missing.chunks == 0)
    }

    async fn cached_references(&self, node: &ChunkId) -> Result<Option<NodeNeeds>, Failure> {
        self.finder.cached_references(node).await
    }

    async fn stored_lengths(&self, ids: &[ChunkId]) -> Result<BTreeMap<ChunkId, u32>, Failure> {
        self.finder.stored_lengths(ids).await
    }
}

/// Measures and records the snapshots of a client that have no extent. It skips those that have lost data.
pub async fn measure_new(context: &Context, client: &ClientId, reads: &ClientReads) -> Result<(), Failure> {
    let (domain, keepers, snapshots) = {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let Some(enrollment) = ledger.enrollment(client) else { return Ok(()) };
        let mut snapshots = Vec::new();
        for (entry, extent) in ledger.backups_with_extents(client) {
            if is_judged(entry.disposition) && !records.is_storage_removed(&entry.original.repository) {
                snapshots.push(JudgedSnapshot {
                    original: entry.original.clone(),
                    replacement: entry.is_replaced().then(|| entry.current.clone()),
                    size: extent.map(|extent| extent.size),
                });
            }
        }
        (enrollment.domain, ledger.keeper_keys(client).to_vec(), snapshots)
    };
    let generation = context.records.set().read().domain(&domain).map_or(0, |domain| domain.generation);

    // A chain is a run of snapshots in the same storage.
    for chain in snapshots.chunk_by(|one, next| one.original.repository == next.original.repository) {
        let store = DomainStore::open(context, chain[0].original.repository, domain)?;
        let finder = MissingChunkFinder::with_own_segments(&store, *client, keepers.clone(), reads);
        let trees = StoredTrees { context, reads, finder, chain };
        let mut predecessors = BTreeMap::new();
        for judged in chain {
            let snapshot = &judged.original;
            let mut size = judged.size;
            if size.is_none() {
                let predecessor = predecessors.get(&snapshot.commit.series).copied();
                size = measure_and_record(&trees, judged, predecessor, generation).await?;
            }
            if let Some(size) = size {
                predecessors
                    .insert(snapshot.commit.series, MeasuredPredecessor { sequence: snapshot.commit.sequence, size });
            }
        }
    }
    Ok(())
}

/// Measures one snapshot, records the result and returns its size. None if it has lost data.
async fn measure_and_record(
    trees: &StoredTrees<'_>,
    judged: &JudgedSnapshot,
    predecessor: Option<MeasuredPredecessor>,
    generation: u32,
) -> Result<Option<TreeSize>, Failure> {
    let context = trees.context;
    let snapshot = &judged.original;
    trees.reads.renew_share();
    trees.finder.begin_snapshot(snapshot);
    let Some((mut tree, coverage)) = trees.read_tree(judged).await.or_else(skip_if_permanent)? else { return Ok(None) };
    // The ledger has the comparison of the predecessor, because a proposal returns only after this node has applied it.
    let (changes, awaited, released) = {
        let records = context.records.set().read();
        let ledger = context.log.ledger().read();
        let mut stated = tree.excluded.take();
        // The client names its parent, which may be a replacement.
        if let Some(stated) = &mut stated {
            stated.base = ledger.original_sequence(&snapshot.client, &snapshot.repository, stated.base);
        }
        tree.excluded = stated.and_then(|stated| confirm_exclusion((&records, &ledger), snapshot, stated));
        let awaited = AwaitedReturn::before((&records, &ledger), snapshot);
        (SeriesChanges::before((&records, &ledger), snapshot), awaited, records.released_holds(&snapshot.client))
    };
    let measured = measure_tree(trees, &tree, snapshot.at, predecessor, (&changes, awaited), generation).await;
    let Some(SnapshotMeasurement { size, comparison, excluded }) = measured.or_else(skip_if_permanent)? else {
        return Ok(None);
    };

    let SnapshotRecord { client, repository, at, .. } = *snapshot;
    let sequence = snapshot.commit.sequence;
    let extent = Extent { size, coverage };
    let step = MeasuredBackup {
        sequence,
        at,
        size,
        comparison: Some(&comparison),
        is_released: Some(snapshot.commit.lease) <= released.released_through(&snapshot.commit.series),
        excluded: excluded.as_ref(),
        adopts_new_defaults: changes.is_first_with_new_defaults(&extent.coverage),
        ends_holds_from: comparison.returns_to().and(awaited).map(|awaited| awaited.ends_holds_from),
    };
    let findings = Findings { looks_attacked: changes.looks_attacked(&step), excluded };
    if let Some(Excluded { revision, data, .. }) = &findings.excluded {
        tracing::info!(%client, sequence, revision, bytes = data.bytes, "a change of the policy has excluded data");
    }

    let command = if findings == Findings::default() {
        Command::RecordComparison { client, repository, sequence, extent, comparison }
    } else {
        Command::RecordFindings { client, repository, sequence, extent, comparison, findings }
    };
    context.log.propose(command).await?;
    Ok(Some(size))
}

/// Turns a permanent failure (`Invalid`) into `None`, because a snapshot that can never be measured must not keep the
/// client's others from expiring.
fn skip_if_permanent<T>(failure: Failure) -> Result<Option<T>, Failure> {
    if failure.code != Code::Invalid {
        return Err(failure);
    }
    tracing::warn!(%failure, "a snapshot cannot be measured, so it does not expire");
    Ok(None)
}

/// Compares a tree with a base that was recorded with `base_size`. Erased data counts as lost, as it would without the
/// erasure. Otherwise it would seem to have come back, which could excuse a real loss.
async fn compare_with_base(
    trees: &dyn TreeSource,
    roots: &[ChunkId],
    base: &MeasuredTree,
    base_size: TreeSize,
    identity: ChunkIdentity,
) -> Result<Option<TreeComparison>, Failure> {
    let ErasureSizes { remaining, erased } =
        base.erasure.unwrap_or(ErasureSizes { remaining: base_size, erased: TreeSize::default() });
    let compared = compare_trees(trees, roots, &base.roots, remaining, identity).await?;
    Ok(compared.map(|compared| TreeComparison { lost: compared.lost.plus(erased), ..compared }))
}

/// Measures a tree. None if it has lost data. If only its predecessor has, the whole tree is read.
async fn measure_tree(
    trees: &dyn TreeSource,
    tree: &MeasuredTree,
    committed_at: UnixMillis,
    predecessor: Option<MeasuredPredecessor>,
    (changes, awaited): (&SeriesChanges, Option<AwaitedReturn>),
    generation: u32,
) -> Result<Option<SnapshotMeasurement>, Failure> {
    let identity =
        |base| if changes.is_rotated_since(base, generation) { ChunkIdentity::Length } else { ChunkIdentity::Id };
    let roots = &tree.roots;
    let mut against_predecessor = None;
    let mut excluded = None;
    if let Some(MeasuredPredecessor { sequence, size }) = predecessor
        && let Some(base) = trees.tree(sequence).await?
        && let Some(compared) = compare_with_base(trees, roots, &base, size, identity(sequence)).await?
    {
        // The client's word can excuse no more than the comparison has found lost.
        excluded = tree.excluded.clone().filter(|stated| stated.base == sequence).map(|stated| Excluded {
            data: stated.data.at_most(compared.lost),
            nodes: stated.nodes.at_most(compared.lost_nodes),
            ..stated
        });
        // Matching by length misses a photo that was encrypted in place. An old snapshot's count needs it nevertheless.
        let has_own_check = tree.counts_across_rotations && changes.is_rotated_since(sequence, generation);
        let change = PartialChange {
            files: tree.files.unwrap_or_default(),
            is_count_comparable: base.files.is_some(),
            lost_chunks: if has_own_check { compared.lost_ids } else { compared.lost.chunks },
            wiped_chunks: compared.wiped,
            gained_chunks: compared.gained,
        };
        against_predecessor = Some((compared.size, Loss { base: sequence, size: compared.lost }, change));
    }
    let Some((size, loss, change)) = against_predecessor else {
        let whole = compare_trees(trees, roots, &[], TreeSize::default(), ChunkIdentity::Id).await?;
        let comparison = Comparison { generation, losses: Vec::new() };
        return Ok(whole.map(|whole| SnapshotMeasurement { size: whole.size, comparison, excluded: None }));
    };

    let mut bases = changes.further_bases(size, &loss, excluded.is_some());
    if let Some(awaited) = awaited.filter(|awaited| awaited.is_worth_comparing(change.gained_chunks)) {
        bases.retain(|base| *base != awaited.sequence);
        bases.insert(0, awaited.sequence);
    }
    let mut losses = vec![loss];
    for sequence in bases.into_iter().filter(|base| *base != loss.base) {
        if losses.len() + Comparison::RESERVED_LOSSES_MAX == limits::COMPARED_SNAPSHOTS_MAX {
            break;
        }
        let Some(base) = trees.tree(sequence).await? else { continue };
        match compare_with_base(trees, roots, &base, TreeSize::default(), identity(sequence)).await {
            Ok(compared) => {
                losses.extend(
                    compared.map(|compared| Loss { base: sequence, size: compared.lost.plus(compared.edited) }),
                );
            }
            // The two differ in too many nodes, which must not leave the snapshot unmeasured.
            Err(failure) if failure.code == Code::Invalid => {}
            Err(failure) => return Err(failure),
        }
    }

    let mut comparison = Comparison { generation, losses };
    for (measure, amount) in changes.judge_partial_change(&change, committed_at) {
        comparison.add_amount(measure, amount);
    }
    if let Some(awaited) = awaited.filter(|awaited| awaited.has_returned(size, &comparison)) {
        comparison.add_return(awaited.sequence);
    }
    Ok(Some(SnapshotMeasurement { size, comparison, excluded }))
}
