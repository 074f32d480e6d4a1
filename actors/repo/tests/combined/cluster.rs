//! A model of the ledger for one client: leases, snapshots, the index and suspect objects.

use proptest::sample::Index;
use protocol::{
    ids::{ChunkId, LeaseId, SnapshotId},
    names::ObjectName,
    replicated::{Lease, ParentSnapshot, SuspectObject, View},
};
use repo::BackupOutcome;

use crate::machine::Tree;

/// A snapshot that is not forgotten.
pub struct Kept {
    pub parent: ParentSnapshot,
    pub complete: bool,
    /// The nodes from which all its chunks are found.
    pub roots: Vec<ChunkId>,
    /// The source as it was during the backup.
    pub source: Tree,
    /// Whether a pack with one of its chunks was lost after the commit.
    pub is_damaged: bool,
    /// Whether it was restored since the storage last lost anything.
    pub is_checked: bool,
}

#[derive(Default)]
pub struct Cluster {
    /// The oldest first.
    pub kept: Vec<Kept>,
    pub segments: Vec<ObjectName>,
    /// Leases that ended without a commit since the last one.
    pub left: Vec<LeaseId>,
    suspects: Vec<SuspectObject>,
    /// The newest snapshot, forgotten or not, and its sequence number.
    newest: Option<(SnapshotId, u64)>,
    leases: u64,
}

impl Cluster {
    pub fn next_id(&mut self) -> LeaseId {
        self.leases += 1;
        LeaseId { incarnation: 1, index: self.leases }
    }

    pub fn view(&self) -> View {
        View {
            epoch: self.suspects.len() as u64,
            index: self.leases,
            own: self.segments.clone(),
            shared: Vec::new(),
            left: self.left.clone(),
            suspects: self.suspects.clone(),
            more: Default::default(),
        }
    }

    /// Grants a lease that is otherwise like `template`. It counts as left until it commits.
    pub fn grant(&mut self, template: Lease) -> Lease {
        let newest = self.kept.last();
        let newest_complete = self.kept.iter().rfind(|kept| kept.complete);
        let parent_complete = newest_complete.filter(|_| newest.is_some_and(|newest| !newest.complete));
        let lease = Lease {
            parent: newest.map(|kept| kept.parent),
            parent_complete: parent_complete.map(|kept| kept.parent),
            previous: self.newest.map(|(id, _)| id),
            sequence: self.newest.map_or(0, |(_, sequence)| sequence) + 1,
            view: self.view(),
            id: self.next_id(),
            ..template
        };
        self.left.push(lease.id);
        lease
    }

    pub fn commit(&mut self, lease: &Lease, outcome: &BackupOutcome, roots: Vec<ChunkId>, source: Tree) {
        let parent =
            ParentSnapshot { id: outcome.snapshot_id, object: outcome.commit_facts.object, epoch: lease.view.epoch };
        let complete = outcome.commit_facts.complete;
        self.kept.push(Kept { parent, complete, roots, source, is_damaged: false, is_checked: false });
        self.segments.extend(&outcome.commit_facts.segments);
        self.newest = Some((outcome.snapshot_id, lease.sequence));
        self.left.clear();
    }

    pub fn suspect(&mut self, name: ObjectName) {
        self.suspects.push(SuspectObject { name, epoch: self.suspects.len() as u64 + 1, is_segment: false });
    }

    pub fn forget(&mut self, which: Index) {
        if !self.kept.is_empty() {
            self.kept.remove(which.index(self.kept.len()));
        }
    }

    /// Whether the last lease committed a snapshot that is not forgotten: only then may its backup go on after a prune.
    pub fn may_go_on(&self) -> bool {
        self.left.is_empty() && self.kept.last().map(|kept| kept.parent.id) == self.newest.map(|(id, _)| id)
    }
}
