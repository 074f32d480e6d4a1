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
        node::{self, NodeNeeds},
        tree::{Directory, EntryContent},
    },
    ids::{ChunkId, SnapshotId},
    names::ObjectName,
    replicated::Lease,
};

use super::journal::StoredPack;
use crate::{
    backup::{
        BackupRun,
        assembly::{
            AssemblyArguments, SnapshotAssembler,
            pending_objects::{FinishedObject, FinishedObjectKind},
        },
        parents::baseline::suspects_since_epoch,
        pipeline::{memory::PipelineMemory, supervisor::PartResult},
        scan::{ParentChunks, SourceScanner},
    },
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, LostChunks},
    view::trees::TreeReader,
};

/// The state that a backup carries from one lease to the next.
pub struct BackupCheckpoint {
    pub(in crate::backup) scanner: SourceScanner,
    pub(in crate::backup) assembly: SnapshotAssembler,
    pub(in crate::backup) memory: PipelineMemory,
    /// Finished objects that were not uploaded.
    pub(in crate::backup) unstored_objects: Vec<FinishedObject>,
    /// Packs that are stored, and in no commit before this one.
    uncommitted_packs: Vec<StoredPack>,
    /// The snapshot of the last lease, which may have expired before the ledger committed it.
    last_snapshot: Option<SnapshotId>,
    /// The trees depend on no object that was suspect at this epoch.
    suspect_epoch: u64,
    /// Nor do they depend on these objects, which this backup had found damaged before the last lease began.
    known_damage: BTreeSet<ObjectName>,
}

impl BackupCheckpoint {
    pub(in crate::backup) fn at_start(
        scanner: SourceScanner,
        assembly: SnapshotAssembler,
        memory: PipelineMemory,
    ) -> Self {
        Self {
            scanner,
            assembly,
            memory,
            unstored_objects: Vec::new(),
            uncommitted_packs: Vec::new(),
            last_snapshot: None,
            suspect_epoch: 0,
            known_damage: BTreeSet::new(),
        }
    }

    /// The checkpoint at the end of a part.
    pub(in crate::backup) fn after_part(
        scanner: SourceScanner,
        part_result: PartResult,
        memory: PipelineMemory,
        lease: &Lease,
        known_damage: BTreeSet<ObjectName>,
    ) -> Self {
        let PartResult { result, assembly, unstored_objects, uncommitted_packs } = part_result;
        let last_snapshot = result.ok().map(|outcome| outcome.snapshot_id);
        Self {
            scanner,
            assembly,
            memory,
            unstored_objects,
            uncommitted_packs,
            last_snapshot,
            suspect_epoch: lease.view.epoch,
            known_damage,
        }
    }

    /// The snapshot of the last part, if its commit object was written.
    pub(in crate::backup) fn last_part_snapshot(&self) -> Option<SnapshotId> {
        self.last_snapshot
    }

    /// Whether the last part's commit became the snapshot that `lease` follows, so that no stored pack needs adopting.
    fn is_last_part_committed(&self, lease: &Lease) -> bool {
        self.last_snapshot.is_some() && self.last_snapshot == lease.previous
    }

    pub(in crate::backup) fn packs_to_adopt(&self, lease: &Lease) -> &[StoredPack] {
        if self.is_last_part_committed(lease) { &[] } else { &self.uncommitted_packs }
    }

    /// Resumes under a new lease.
    pub(in crate::backup) fn resume(
        &mut self,
        run: &BackupRun,
        parent_versions: Vec<Vec<Directory>>,
        parent_chunks: ParentChunks,
        assembly_arguments: AssemblyArguments,
    ) {
        if self.is_last_part_committed(&run.lease) {
            // That commit has reported these bytes. Without it, the next one must still report them.
            self.assembly.reset_commit_stats();
        }
        self.scanner.resume(parent_versions, parent_chunks, run.end_part.clone());
        self.assembly.resume(assembly_arguments, &self.unstored_objects);
    }

    /// The data that must still exist for the walk to resume.
    pub(in crate::backup) fn dependencies(&self) -> CheckpointDependencies<'_> {
        CheckpointDependencies {
            references: self.assembly.unfinished_references(),
            unstored_objects: &self.unstored_objects,
            suspect_epoch: self.suspect_epoch,
            known_damage: &self.known_damage,
        }
    }
}

/// The dependencies of the unfinished trees.
pub struct CheckpointDependencies<'a> {
    /// The roots from which all dependencies are reachable.
    references: NodeNeeds,
    unstored_objects: &'a [FinishedObject],
    suspect_epoch: u64,
    known_damage: &'a BTreeSet<ObjectName>,
}

impl CheckpointDependencies<'_> {
    /// Fails if a dependency has become suspect and has no other copy in the storage or in memory.
    pub async fn check_not_lost(
        self,
        context: &RepoContext,
        index: &ChunkIndex,
        trees: &TreeReader,
        lease: &Lease,
    ) -> Result<(), RepoError> {
        // If the affected chunks cannot be determined, here or below, any of them may be a dependency.
        let Some(mut new_suspects) = suspects_since_epoch(self.suspect_epoch, lease, &context.damaged_objects) else {
            return Err(lost_data_error());
        };
        // The walk has avoided the objects that it already knew to be damaged.
        new_suspects.retain(|name| !self.known_damage.contains(name));
        if new_suspects.is_empty() {
            return Ok(());
        }
        let Some(mut suspects) = index.find_lost_chunks(&new_suspects).await? else { return Err(lost_data_error()) };
        let rows_in_memory = self.unstored_objects.iter().filter_map(|object| match &object.kind {
            FinishedObjectKind::Pack { rows, .. } => Some(rows),
            _ => None,
        });
        // A chunk that is still in memory will be uploaded again.
        suspects.remove_found(rows_in_memory.flatten().map(|row| row.id).collect());
        if self.reaches_suspect(context, trees, &suspects).await? { Err(lost_data_error()) } else { Ok(()) }
    }

    /// Whether the unfinished trees reference one of the `suspects` at any depth. An unreadable node counts as one.
    async fn reaches_suspect(
        mut self,
        context: &RepoContext,
        trees: &TreeReader,
        suspects: &LostChunks,
    ) -> Result<bool, RepoError> {
        if suspects.is_empty() {
            return Ok(false);
        }

        let nodes_in_memory = self.unstored_tree_nodes();
        // This key decrypts only a node's references, which is all that the search needs.
        let keeper_key = context.keys.secrets.own.nodes.keeper();
        let references_suspect =
            |references: &NodeNeeds| references.chunks.iter().chain(&references.nodes).any(|id| suspects.contains(id));
        if references_suspect(&self.references) {
            return Ok(true);
        }

        let mut visited_nodes = BTreeSet::new();
        while let Some(id) = self.references.nodes.pop() {
            if !visited_nodes.insert(id) {
                continue;
            }
            let references = match nodes_in_memory.get(&id) {
                Some(encrypted) => {
                    node::decrypt_needs(keeper_key, encrypted).map_err(|error| RepoError::decoding(id, error))
                }
                None => trees.read_needs(&id).await,
            };
            match references {
                Ok(references) if references_suspect(&references) => return Ok(true),
                Ok(references) => self.references.nodes.extend(references.nodes),
                // The node cannot be checked, and the next commit would need it.
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// The encrypted tree nodes that were not uploaded.
    fn unstored_tree_nodes(&self) -> BTreeMap<ChunkId, Bytes> {
        let rows = self.unstored_objects.iter().flat_map(|object| match &object.kind {
            FinishedObjectKind::Pack { rows, is_tree_pack: true, .. } => {
                rows.iter().map(|row| (row, &object.bytes)).collect()
            }
            _ => Vec::new(),
        });
        rows.map(|(row, pack)| (row.id, pack.slice(row.offset as usize..(row.offset + row.len) as usize))).collect()
    }
}

/// The error for a walk that must restart because data was lost.
pub fn lost_data_error() -> RepoError {
    RepoError::new(RepoErrorKind::Poisoned, "the storage has lost data that this backup reused; run the backup again")
}

/// Returns, for the root and each directory along `path`, its versions in the snapshots with these `roots`. A version
/// that cannot be read is left out, which only makes the backup read its files again.
pub async fn versions_along_path(
    trees: &TreeReader,
    roots: Vec<Directory>,
    path: &[Blob],
) -> Result<Vec<Vec<Directory>>, RepoError> {
    let mut versions_by_depth = vec![roots];
    for name in path {
        let mut subdirectory_versions = Vec::new();
        for directory in versions_by_depth.last().into_iter().flatten() {
            match trees.find_path(directory.clone(), std::slice::from_ref(name)).await {
                Ok(child) => subdirectory_versions.extend(child.and_then(|entry| match entry.what {
                    EntryContent::Directory { content } => Some(content),
                    _ => None,
                })),
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                }
                Err(error) => return Err(error),
            }
        }
        versions_by_depth.push(subdirectory_versions);
    }
    Ok(versions_by_depth)
}
