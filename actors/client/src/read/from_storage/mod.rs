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
    commits::chain::Chain,
    snapshots::{Obstacle, Unlisted},
};
use env::Env;
use protocol::{
    failure::Failure,
    ids::SnapshotId,
    names::{ObjectKey, ObjectName},
    record::{Storage, StorageCredential},
    replicated::{Forgotten, SnapshotRecord},
};
use repo::{Context, RepoError, Segments};

use self::{
    index::Listing,
    objects::StoredObjects,
    search::{Found, OwnKeys, Search, Secrets},
    selection::Selection,
};
pub use self::{
    machines::{StoredMachine, StoredMachines},
    rings::RingOpener,
};
use crate::{Profile, Reader, identity::clone_detection::Memory};

/// A client's snapshots, as a storage shows them.
pub struct StorageReader {
    env: Env,
    storage: Storage,
    objects: Arc<StoredObjects>,
    secrets: Secrets,
    selection: Selection,
    found: Found,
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
        let mut selection = Selection::new(objects.clone());
        let clients = selection.list_clients(&opener.client()).await?;
        Self::new(env, storage, objects, selection, Secrets::Rings { opener, clients }).await
    }

    /// Finds the snapshots of the client whose keys are in `env`. The repository id is read from the storage.
    #[env::boxed]
    pub async fn open(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Self, RepoError> {
        if Profile::load(&*env.disk)?.is_none() {
            return Err(RepoError::invalid(format!(
                "there are no client keys in {}: put a copy of the client's file `client` there, or give its \
                 recovery kit with --kit-file",
                env.disk.location()
            )));
        }
        let (profile, enrollment, welcome) = Profile::enrolled(&*env.disk)?;
        let keys = OwnKeys { profile, enrollment, welcome, memory: Memory::load(env) };
        let objects = Arc::new(StoredObjects::new(env, env.storages.store(storage, credential)?));
        let selection = Selection::new(objects.clone());
        Self::new(env, storage, objects, selection, Secrets::Own(Box::new(keys))).await
    }

    async fn new(
        env: &Env,
        storage: &Storage,
        objects: Arc<StoredObjects>,
        selection: Selection,
        secrets: Secrets,
    ) -> Result<Self, RepoError> {
        let found = Found::default();
        let mut reader = Self { env: env.clone(), storage: storage.clone(), objects, secrets, selection, found };
        reader.search().await?;
        Ok(reader)
    }

    /// Reads the commits that the selection chooses. A repetition fetches only the additional ones.
    async fn search(&mut self) -> Result<(), RepoError> {
        let search = Search::new(&self.env, &self.storage, &self.objects, &mut self.selection);
        self.found = Box::pin(search.run(&self.secrets)).await?;
        Ok(())
    }

    /// Reads the purged commits too, which makes [`Self::chain`] and [`Self::damaged`] exact.
    pub async fn read_all_commits(&mut self) -> Result<(), RepoError> {
        self.selection.want_all();
        if self.found.skipped.is_empty() { Ok(()) } else { self.search().await }
    }

    fn purged(&self) -> Vec<(SnapshotRecord, Option<Forgotten>)> {
        self.found.purged.iter().map(|snapshot| (snapshot.clone(), None)).collect()
    }

    fn context(&self, snapshot: &SnapshotRecord) -> Result<&Context, RepoError> {
        let unknown = || RepoError::invalid(format!("this machine has no keys for snapshot {}", snapshot.id.short()));
        self.found.contexts.get(&snapshot.commit.object).ok_or_else(unknown)
    }

    /// The chain of snapshots, with its gaps and the commits outside it.
    pub fn chain(&self) -> &Chain {
        &self.found.chain
    }

    /// Those of [`Self::damaged`] that only newer keys open.
    pub fn newer(&self) -> impl Iterator<Item = &ObjectKey> {
        self.found.damaged.iter().map(|(key, _)| key).filter(|key| self.found.newer.contains(&key.name))
    }

    /// Intact commits that a rebuild or a rollback has left behind, and that these keys do not open.
    pub fn orphaned(&self) -> &[ObjectKey] {
        &self.found.orphaned
    }

    /// Commits that cannot be read, and why.
    pub fn damaged(&self) -> &[(ObjectKey, RepoError)] {
        &self.found.damaged
    }
}

#[env::boxed]
impl Reader for StorageReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(self.found.chain.snapshots.clone())
    }

    /// The commits that cannot be read, and one entry for each gap in the chain that none of them explains.
    fn unlisted(&self) -> Vec<Unlisted> {
        let Found { chain, damaged, newer, .. } = &self.found;
        let has_kit = matches!(self.secrets, Secrets::Rings { opener: RingOpener::Kit(_), .. });
        let newer_keys_obstacle = if has_kit { Obstacle::ReplacedKit } else { Obstacle::LaterKeys };
        let mut unlisted = Vec::new();
        for (key, _) in damaged {
            let obstacle = if newer.contains(&key.name) { newer_keys_obstacle.clone() } else { Obstacle::Damaged };
            unlisted.push(Unlisted { obstacle, lease: key.name.lease, record: None });
        }

        for pair in chain.snapshots.windows(2) {
            let before = &pair[0].commit;
            let after = &pair[1].commit;
            let has_gap = chain.missing.iter().any(|gap| (before.sequence..after.sequence).contains(gap.start()));
            // A damaged commit leaves a gap too.
            let is_counted = damaged.iter().any(|(key, _)| (before.lease..after.lease).contains(&key.name.lease));
            if has_gap && !is_counted {
                unlisted.push(Unlisted { obstacle: Obstacle::Damaged, lease: after.lease, record: None });
            }
        }
        unlisted
    }

    fn uncommitted(&self) -> Vec<SnapshotRecord> {
        self.found.chain.undecided.clone()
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
        let matching: Vec<ObjectName> = self.found.skipped.iter().copied().filter(is_match).collect();
        if !matching.is_empty() {
            self.selection.want(matching);
            self.search().await?;
            for (key, error) in self.found.damaged.iter().filter(|(key, _)| is_match(&key.name)) {
                tracing::warn!("a snapshot cannot be read: {key}: {}", error.full_message());
            }
        }
        Ok(self.purged())
    }

    async fn reading(&mut self, snapshot: &SnapshotRecord) -> Result<Context, RepoError> {
        Ok(Context { damaged: Arc::default(), ..self.context(snapshot)?.clone() })
    }

    fn reads_alike(&self, one: &SnapshotRecord, other: &SnapshotRecord) -> bool {
        matches!((self.context(one), self.context(other)), (Ok(one), Ok(other)) if Arc::ptr_eq(&one.keys, &other.keys))
    }

    async fn segments(&self, snapshot: &SnapshotRecord) -> Result<Segments, RepoError> {
        let domain = self.context(snapshot)?.keys.domain().id;
        let listing = Listing::new(self.objects.clone(), domain, snapshot.commit.segments.clone());
        Ok(Segments::default().reading(Arc::new(listing)))
    }

    fn knows_holds(&self) -> bool {
        false
    }

    fn rescue(&self) -> control::damage::Rescue {
        control::damage::Rescue::OtherLocation
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}
