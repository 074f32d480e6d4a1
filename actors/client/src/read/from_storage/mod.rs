//! Reads a client's snapshots directly from the storage, without orchestrators.
//!
//! This needs a credential that can get and list, and the client's keys, its recovery kit or a recovery key. Snapshots
//! are found by listing commits, and chunks through index segments or, failing that, the packs' tables of contents.
//! The commits that prune records name are fetched only when they are needed.
//!
//! Invariant: nothing is written, neither to the storage nor beside the keys (I8).

mod former;
mod index;
mod machines;
mod objects;
mod rings;
mod search;
mod selection;

use std::sync::Arc;

use control::{
    commits::chain::ClassifiedCommits,
    snapshots::{UnlistedSnapshot, UnreadableReason},
};
use env::Env;
use protocol::{
    failure::Failure,
    ids::{LeaseId, SnapshotId},
    names::{ObjectKey, ObjectName},
    record::{Storage, StorageCredential},
    replicated::{Forgotten, SnapshotRecord},
};
use repo::{IndexSegments, RepoContext, RepoError};

use self::{
    index::ListedIndex,
    objects::StoredObjects,
    search::{CommitSearch, FoundCommits, OwnKeys, ReaderSecrets},
    selection::CommitSelection,
};
pub use self::{
    machines::{StoredMachine, StoredMachines},
    rings::RingOpener,
};
use crate::{ClientProfile, SnapshotReader, identity::clone_detection::CloneDetectionState};

/// A client's snapshots, as a storage shows them.
pub struct StorageReader {
    env: Env,
    storage: Storage,
    objects: Arc<StoredObjects>,
    secrets: ReaderSecrets,
    selection: CommitSelection,
    commits: FoundCommits,
}

impl StorageReader {
    /// Finds the snapshots of the client whose key rings this opens. Its keys are in each of its commits.
    pub async fn of_rings(
        env: &Env,
        storage: &Storage,
        credential: &StorageCredential,
        opener: &RingOpener,
    ) -> Result<Self, RepoError> {
        let objects = Arc::new(StoredObjects::new(env, env.storages.store(storage, credential)?));
        Self::of_objects(env, storage, objects, opener.clone()).await
    }

    async fn of_objects(
        env: &Env,
        storage: &Storage,
        objects: Arc<StoredObjects>,
        opener: RingOpener,
    ) -> Result<Self, RepoError> {
        let mut selection = CommitSelection::new(objects.clone());
        let clients = selection.list_clients(&opener.client_prefix()).await?;
        Self::new(env, storage, objects, selection, ReaderSecrets::Rings { opener, clients }).await
    }

    /// Finds the snapshots of the client whose keys are in `env`. The repository id is read from the storage.
    #[env::boxed]
    pub async fn open(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Self, RepoError> {
        if ClientProfile::load(&*env.disk)?.is_none() {
            return Err(RepoError::invalid(format!(
                "there are no client keys in {}: put a copy of the client's file `client` there, or give its \
                 recovery kit with --kit-file",
                env.disk.location()
            )));
        }
        let (profile, enrollment, welcome) = ClientProfile::load_enrolled(&*env.disk)?;
        let keys = OwnKeys { profile, enrollment, welcome, clone_state: CloneDetectionState::load(env) };
        let objects = Arc::new(StoredObjects::new(env, env.storages.store(storage, credential)?));
        let selection = CommitSelection::new(objects.clone());
        Self::new(env, storage, objects, selection, ReaderSecrets::Own(Box::new(keys))).await
    }

    async fn new(
        env: &Env,
        storage: &Storage,
        objects: Arc<StoredObjects>,
        selection: CommitSelection,
        secrets: ReaderSecrets,
    ) -> Result<Self, RepoError> {
        let found = FoundCommits::default();
        let mut reader =
            Self { env: env.clone(), storage: storage.clone(), objects, secrets, selection, commits: found };
        reader.search_commits().await?;
        Ok(reader)
    }

    /// Reads the commits that the selection chooses. A repetition fetches only the additional ones.
    async fn search_commits(&mut self) -> Result<(), RepoError> {
        let search = CommitSearch::new(&self.env, &self.storage, &self.objects, &mut self.selection);
        self.commits = Box::pin(search.run(&self.secrets)).await?;
        Ok(())
    }

    /// Reads the purged commits too, which makes [`Self::chain`] and [`Self::damaged`] exact.
    pub async fn read_all_commits(&mut self) -> Result<(), RepoError> {
        self.selection.want_all();
        if self.commits.skipped.is_empty() { Ok(()) } else { self.search_commits().await }
    }

    fn purged(&self) -> Vec<(SnapshotRecord, Option<Forgotten>)> {
        self.commits.purged.iter().map(|snapshot| (snapshot.clone(), None)).collect()
    }

    fn context(&self, snapshot: &SnapshotRecord) -> Result<&RepoContext, RepoError> {
        let unknown = || RepoError::invalid(format!("this machine has no keys for snapshot {}", snapshot.id.short()));
        self.commits.contexts.get(&snapshot.commit.object).ok_or_else(unknown)
    }

    /// The chain of snapshots, with its gaps and the commits outside it.
    pub fn chain(&self) -> &ClassifiedCommits {
        &self.commits.chain
    }

    /// Those of [`Self::damaged`] that only newer keys open.
    pub fn needing_newer_keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.commits.damaged.iter().map(|(key, _)| key).filter(|key| self.commits.under_newer_keys.contains(&key.name))
    }

    /// Intact commits that a rebuild or a rollback has left behind, and that these keys do not open.
    pub fn orphaned(&self) -> &[ObjectKey] {
        &self.commits.orphaned
    }

    /// Commits that cannot be read, and why.
    pub fn damaged(&self) -> &[(ObjectKey, RepoError)] {
        &self.commits.damaged
    }
}

#[env::boxed]
impl SnapshotReader for StorageReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(self.commits.chain.snapshots.clone())
    }

    /// The commits that cannot be read, and one entry for each gap in the chain that none of them explains.
    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        let FoundCommits { chain, damaged, under_newer_keys: newer, .. } = &self.commits;
        let has_kit = matches!(self.secrets, ReaderSecrets::Rings { opener: RingOpener::Kit(_), .. });
        let newer_keys_obstacle = if has_kit { UnreadableReason::ReplacedKit } else { UnreadableReason::LaterKeys };
        let mut unlisted = Vec::new();
        for (key, _) in damaged {
            let obstacle =
                if newer.contains(&key.name) { newer_keys_obstacle.clone() } else { UnreadableReason::Damaged };
            unlisted.push(UnlistedSnapshot { obstacle, lease: key.name.lease, record: None });
        }

        for pair in chain.snapshots.windows(2) {
            let before = &pair[0].commit;
            let after = &pair[1].commit;
            let has_gap =
                chain.missing_sequences.iter().any(|gap| (before.sequence..after.sequence).contains(gap.start()));
            // A damaged commit leaves a gap too.
            let is_counted = damaged.iter().any(|(key, _)| (before.lease..after.lease).contains(&key.name.lease));
            if has_gap && !is_counted {
                unlisted.push(UnlistedSnapshot {
                    obstacle: UnreadableReason::Damaged,
                    lease: after.lease,
                    record: None,
                });
            }
        }

        let last = chain.snapshots.last();
        let moved_after = last.and_then(|last| self.selection.moved_after.get(&last.client));
        if let Some(lease) = moved_after.filter(|lease| last.is_some_and(|last| last.commit.lease <= **lease)) {
            let lease = LeaseId { index: lease.index.saturating_add(1), ..*lease };
            unlisted.push(UnlistedSnapshot { obstacle: UnreadableReason::Moved, lease, record: None });
        }
        unlisted
    }

    fn uncommitted(&self) -> Vec<SnapshotRecord> {
        self.commits.chain.unaccepted.clone()
    }

    async fn forgotten(&mut self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        self.read_all_commits().await?;
        Ok(self.purged())
    }

    async fn forgotten_matching(
        &mut self,
        prefix: &str,
    ) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, RepoError> {
        let is_match = |name: &ObjectName| SnapshotId(name.hash.0).to_string().starts_with(prefix);
        let matching: Vec<ObjectName> = self.commits.skipped.iter().copied().filter(is_match).collect();
        if !matching.is_empty() {
            self.selection.want(matching);
            self.search_commits().await?;
            for (key, error) in self.commits.damaged.iter().filter(|(key, _)| is_match(&key.name)) {
                tracing::warn!("a snapshot cannot be read: {key}: {}", error.full_message());
            }
        }
        Ok(self.purged())
    }

    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        Ok(RepoContext { damaged_objects: Arc::default(), ..self.context(snapshot)?.clone() })
    }

    fn can_share_context(&self, one: &SnapshotRecord, other: &SnapshotRecord) -> bool {
        matches!((self.context(one), self.context(other)), (Ok(one), Ok(other)) if Arc::ptr_eq(&one.keys, &other.keys))
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        let domain = self.context(snapshot)?.keys.domain().id;
        let listing = ListedIndex::new(self.objects.clone(), domain, snapshot.commit.segments.clone());
        Ok(IndexSegments::default().with_read_fallbacks(Arc::new(listing)))
    }

    fn last_storage(&self) -> Option<Storage> {
        Some(self.storage.clone())
    }

    fn rescue_options(&self) -> control::damage::Rescue {
        control::damage::Rescue::OtherLocation
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}
