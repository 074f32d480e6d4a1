//! The state of a backup between two leases: the directory walk with its open file, the unfinished trees, and data that
//! was read but not yet stored.
//!
//! Invariant: no data is read twice. Every chunk that the trees reference is committed, adopted from a lease that ended
//! without a commit, or held here. If any has been lost, the walk restarts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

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

use crate::{
    backup::{
        BackupJob,
        assembly::{Assembly, AssemblyArguments},
        baseline::suspects_since,
        journal::StoredPack,
        known_chunks::KnownChunks,
        memory::Memory,
        pending_objects::{Ready, ReadyKind},
        scan::Scanner,
        supervisor::Ended,
    },
    context::Context,
    error::{Kind, RepoError},
    index::{Index, Suspects},
    view::trees::TreeReader,
};

/// The state that a backup carries from one lease to the next.
pub struct Checkpoint {
    pub(super) scanner: Scanner,
    pub(super) assembly: Assembly,
    pub(super) memory: Memory,
    /// Finished objects that were not uploaded.
    pub(super) unstored: Vec<Ready>,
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
    pub(super) fn at_start(scanner: Scanner, assembly: Assembly, memory: Memory) -> Self {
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
    pub(super) fn new(
        scanner: Scanner,
        ended: Ended,
        memory: Memory,
        lease: &Lease,
        known: BTreeSet<ObjectName>,
    ) -> Self {
        let Ended { result, assembly, unstored, packs } = ended;
        let commit = result.ok().map(|outcome| outcome.snapshot);
        Self { scanner, assembly, memory, unstored, packs, commit, epoch: lease.view.epoch, known }
    }

    /// The snapshot of the last part, if its commit object was written.
    pub(super) fn commit(&self) -> Option<SnapshotId> {
        self.commit
    }

    /// Whether the last part's commit became the snapshot that `lease` follows, so that no stored pack needs adopting.
    fn is_committed(&self, lease: &Lease) -> bool {
        self.commit.is_some() && self.commit == lease.previous
    }

    /// The packs that this lease has to adopt.
    pub(super) fn left(&self, lease: &Lease) -> &[StoredPack] {
        if self.is_committed(lease) { &[] } else { &self.packs }
    }

    /// Resumes under the job's lease.
    pub(super) fn resume(
        &mut self,
        job: &BackupJob,
        parents: Vec<Vec<Directory>>,
        (suspects, known): (Arc<Suspects>, Arc<KnownChunks>),
        assembling: AssemblyArguments,
    ) {
        if self.is_committed(&job.lease) {
            self.assembly.count_anew();
        }
        self.scanner.resume(parents, (suspects, known), job.wind_up.clone());
        self.assembly.resume(assembling, &self.unstored);
    }

    /// The data that must still exist for the walk to resume.
    pub(super) fn reliance(&self) -> Reliance<'_> {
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
        let packs = self.unstored.iter().filter_map(|ready| match &ready.kind {
            ReadyKind::Pack { rows, .. } => Some(rows),
            _ => None,
        });
        suspects.clear(packs.flatten().map(|row| row.id).collect());
        if self.has(context, trees, &suspects).await? { Err(lost()) } else { Ok(()) }
    }

    /// Whether the unfinished trees reference one of the `suspects` at any depth. An unreadable node counts as one.
    async fn has(mut self, context: &Context, trees: &TreeReader, suspects: &Suspects) -> Result<bool, RepoError> {
        if suspects.is_empty() {
            return Ok(false);
        }

        let unstored = self.unstored_trees();
        let keeper = context.keys.secrets.own.nodes.keeper();
        let needs_suspect = |needs: &Needs| needs.chunks.iter().chain(&needs.nodes).any(|id| suspects.has(id));
        if needs_suspect(&self.needs) {
            return Ok(true);
        }

        let mut seen = BTreeSet::new();
        while let Some(id) = self.needs.nodes.pop() {
            if !seen.insert(id) {
                continue;
            }
            let needs = match unstored.get(&id) {
                Some(encrypted) => node::needs(keeper, encrypted).map_err(|error| RepoError::decoding(id, error)),
                None => trees.needs(&id).await,
            };
            match needs {
                Ok(needs) if needs_suspect(&needs) => return Ok(true),
                Ok(needs) => self.needs.nodes.extend(needs.nodes),
                // The node cannot be checked, and the next commit would need it.
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// The encrypted tree nodes that were not uploaded.
    fn unstored_trees(&self) -> BTreeMap<ChunkId, Bytes> {
        let rows = self.unstored.iter().flat_map(|ready| match &ready.kind {
            ReadyKind::Pack { rows, trees: true, .. } => rows.iter().map(|row| (row, &ready.bytes)).collect(),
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
    let mut all = vec![roots];
    for name in path {
        let mut below = Vec::new();
        for directory in all.last().into_iter().flatten() {
            match trees.find(directory.clone(), std::slice::from_ref(name)).await {
                Ok(found) => below.extend(found.and_then(|entry| match entry.what {
                    What::Directory { content } => Some(content),
                    _ => None,
                })),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                    tracing::warn!(%error, "cannot read part of the parent snapshot; reading its files again");
                }
                Err(error) => return Err(error),
            }
        }
        all.push(below);
    }
    Ok(all)
}
