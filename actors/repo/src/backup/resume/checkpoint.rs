//! The state of a backup between two leases: the directory walk with its open file, the unfinished trees, and data that
//! was read but not yet stored.
//!
//! Invariant: no data is read twice. Every chunk that the trees reference is committed, adopted from a lease that ended
//! without a commit, or kept here. If any has been lost, the walk restarts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::{
    codec::blob::Blob,
    format::{
        node::{self, Needs},
        tree::{Directory, What},
    },
    ids::{ChunkId, SnapshotId},
    names::ObjectName,
    replicated::Lease,
};

use super::journal::StoredPack;
use crate::{
    backup::{
        BackupJob,
        assembly::{
            Assembly, AssemblyArguments,
            pending_objects::{Ready, ReadyKind},
        },
        parents::baseline::suspects_since,
        pipeline::{memory::Memory, supervisor::Ended},
        scan::{ParentChunks, Scanner},
    },
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Suspects},
    view::trees::TreeReader,
};

/// The state that a backup carries from one lease to the next.
pub struct Checkpoint {
    pub(in crate::backup) scanner: Scanner,
    pub(in crate::backup) assembly: Assembly,
    pub(in crate::backup) memory: Memory,
    /// Finished objects that were not uploaded.
    pub(in crate::backup) unstored: Vec<Ready>,
    /// Packs that are stored, and in no commit before this one.
    packs: Vec<StoredPack>,
    /// The snapshot of the last lease, which may have expired before the ledger committed it.
    commit: Option<SnapshotId>,
    /// The trees depend on no object that was suspect at this epoch.
    epoch: u64,
    /// Nor do they depend on these objects, which this backup had found damaged before the last lease began.
    known: BTreeSet<ObjectName>,
}

impl Checkpoint {
    pub(in crate::backup) fn at_start(scanner: Scanner, assembly: Assembly, memory: Memory) -> Self {
        Self {
            scanner,
            assembly,
            memory,
            unstored: Vec::new(),
            packs: Vec::new(),
            commit: None,
            epoch: 0,
            known: BTreeSet::new(),
        }
    }

    /// The checkpoint at the end of a part.
    pub(in crate::backup) fn new(
        scanner: Scanner,
        part_result: Ended,
        memory: Memory,
        lease: &Lease,
        known_damage: BTreeSet<ObjectName>,
    ) -> Self {
        let Ended { result, assembly, unstored: unstored_objects, packs: uncommitted_packs } = part_result;
        let last_snapshot = result.ok().map(|outcome| outcome.snapshot);
        Self {
            scanner,
            assembly,
            memory,
            unstored: unstored_objects,
            packs: uncommitted_packs,
            commit: last_snapshot,
            epoch: lease.view.epoch,
            known: known_damage,
        }
    }

    /// The snapshot of the last part, if its commit object was written.
    pub(in crate::backup) fn commit(&self) -> Option<SnapshotId> {
        self.commit
    }

    /// Whether the last part's commit became the snapshot that `lease` follows, so that no stored pack needs adopting.
    fn is_committed(&self, lease: &Lease) -> bool {
        self.commit.is_some() && self.commit == lease.previous
    }

    /// The packs that this lease has to adopt.
    pub(in crate::backup) fn left(&self, lease: &Lease) -> &[StoredPack] {
        if self.is_committed(lease) { &[] } else { &self.packs }
    }

    /// Resumes under a new lease.
    pub(in crate::backup) fn resume(
        &mut self,
        run: &BackupJob,
        parent_versions: Vec<Vec<Directory>>,
        parent_chunks: ParentChunks,
        assembly_arguments: AssemblyArguments,
    ) {
        if self.is_committed(&run.lease) {
            self.assembly.count_anew();
        }
        self.scanner.resume(parent_versions, parent_chunks, run.wind_up.clone());
        self.assembly.resume(assembly_arguments, &self.unstored);
    }

    /// The data that must still exist for the walk to resume.
    pub(in crate::backup) fn reliance(&self) -> Reliance<'_> {
        Reliance { needs: self.assembly.needs(), unstored: &self.unstored, epoch: self.epoch, known: &self.known }
    }
}

/// The dependencies of the unfinished trees.
pub struct Reliance<'a> {
    /// The roots from which all dependencies are reachable.
    needs: Needs,
    unstored: &'a [Ready],
    epoch: u64,
    known: &'a BTreeSet<ObjectName>,
}

impl Reliance<'_> {
    /// Fails if a dependency has become suspect and has no other copy in the storage or in memory.
    pub async fn check(
        self,
        context: &Context,
        index: &Index,
        trees: &TreeReader,
        lease: &Lease,
    ) -> Result<(), RepoError> {
        let Some(mut new_suspects) = suspects_since(self.epoch, lease, &context.damaged) else { return Err(lost()) };
        new_suspects.retain(|name| !self.known.contains(name));
        if new_suspects.is_empty() {
            return Ok(());
        }
        let Some(mut suspects) = index.suspects(&new_suspects).await? else { return Err(lost()) };
        let rows_in_memory = self.unstored.iter().filter_map(|object| match &object.kind {
            ReadyKind::Pack { rows, .. } => Some(rows),
            _ => None,
        });
        // A chunk that is still in memory will be uploaded again.
        suspects.clear(rows_in_memory.flatten().map(|row| row.id).collect());
        if self.has(context, trees, &suspects).await? { Err(lost()) } else { Ok(()) }
    }

    /// Whether the unfinished trees reference one of the `suspects` at any depth. An unreadable node counts as one.
    async fn has(mut self, context: &Context, trees: &TreeReader, suspects: &Suspects) -> Result<bool, RepoError> {
        if suspects.is_empty() {
            return Ok(false);
        }

        let nodes_in_memory = self.unstored_trees();
        let keeper_key = context.keys.secrets.own.nodes.keeper();
        let references_suspect =
            |references: &Needs| references.chunks.iter().chain(&references.nodes).any(|id| suspects.has(id));
        if references_suspect(&self.needs) {
            return Ok(true);
        }

        let mut visited_nodes = BTreeSet::new();
        while let Some(id) = self.needs.nodes.pop() {
            if !visited_nodes.insert(id) {
                continue;
            }
            let references = match nodes_in_memory.get(&id) {
                Some(encrypted) => node::needs(keeper_key, encrypted).map_err(|error| RepoError::decoding(id, error)),
                None => trees.needs(&id).await,
            };
            match references {
                Ok(references) if references_suspect(&references) => return Ok(true),
                Ok(references) => self.needs.nodes.extend(references.nodes),
                // The node cannot be checked, and the next commit would need it.
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// The encrypted tree nodes that were not uploaded.
    fn unstored_trees(&self) -> BTreeMap<ChunkId, Bytes> {
        let rows = self.unstored.iter().flat_map(|object| match &object.kind {
            ReadyKind::Pack { rows, trees: true, .. } => rows.iter().map(|row| (row, &object.bytes)).collect(),
            _ => Vec::new(),
        });
        rows.map(|(row, pack)| (row.id, pack.slice(row.offset as usize..(row.offset + row.len) as usize))).collect()
    }
}

/// The error for a walk that must restart because data was lost.
pub fn lost() -> RepoError {
    RepoError::new(Kind::Poisoned, "the storage has lost data that this backup reused; run the backup again")
}

/// The directories along a path, from the root down, each as it is in these snapshots.
pub async fn along(trees: &TreeReader, roots: Vec<Directory>, path: &[Blob]) -> Result<Vec<Vec<Directory>>, RepoError> {
    let mut versions_by_depth = vec![roots];
    for name in path {
        let mut subdirectory_versions = Vec::new();
        for directory in versions_by_depth.last().into_iter().flatten() {
            match trees.find(directory.clone(), std::slice::from_ref(name)).await {
                Ok(child) => subdirectory_versions.extend(child.and_then(|entry| match entry.what {
                    What::Directory { content } => Some(content),
                    _ => None,
                })),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                    tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                }
                Err(error) => return Err(error),
            }
        }
        versions_by_depth.push(subdirectory_versions);
    }
    Ok(versions_by_depth)
}
