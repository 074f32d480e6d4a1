//! Reads from the copies of a storage: from one that the user names, or wherever the primary fails.
//!
//! Invariant: backups and verifications never fall back. They must see the damage of the location that they use.

mod index;
mod objects;
mod purged;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use actors_net::{ClusterLink, shared::SingleWriter};
use control::{
    advice,
    copies::commit_key,
    damage::Rescue,
    snapshots::{UnlistedSnapshot, UnreadableReason},
};
use env::{Env, TicketedStore};
use protocol::{
    failure::{Code, Failure},
    ids::RepositoryId,
    names::ObjectKey,
    record::{Location, Slot, Storage},
    replicated::SnapshotRecord,
};
use repo::{DamagedObjects, ExpectedObject, IndexSegments, RepoContext, RepoError, RepoKeys, RepoObjects};

use self::{index::CopyIndex, objects::FallbackObjects};
use crate::{
    Client, ClientConfiguration, ConfigurationNeed, damage::LedgerFallbackIndex, ticketed_objects::TicketedObjects,
};

/// The time for which a location that did not answer is asked last, so that not every read waits for its timeout.
const OUTAGE_MEMORY: Duration = Duration::from_secs(120);
/// The time that an orchestrator may take to check the primary before a reader turns to the copies.
const VIEW_TIMEOUT: Duration = Duration::from_secs(20);

/// The monotonic time at which a location last failed to answer.
#[derive(Debug, Clone)]
struct LastOutage(SingleWriter<Option<Duration>>);

impl Default for LastOutage {
    fn default() -> Self {
        Self(SingleWriter::new(None))
    }
}

impl LastOutage {
    fn record(&self, now: Duration) {
        self.0.write(|last| *last = Some(now));
    }

    fn clear(&self) {
        self.0.write(|last| *last = None);
    }

    fn is_recent(&self, now: Duration) -> bool {
        self.0.read().is_some_and(|last| now < last + OUTAGE_MEMORY)
    }
}

/// A storage's record, and the store that was opened from it.
type OpenStore = (Storage, Arc<dyn TicketedStore>);

/// Access to storages and their copies by ticket, with the state that operations share.
pub(crate) struct StorageLocations {
    env: Env,
    link: ClusterLink,
    /// The storage that was used last, so that the next operation finds its connections open.
    last_store: SingleWriter<Option<OpenStore>>,
    /// The only location to read from, if the user has named one.
    chosen_copy: Option<Box<Location>>,
    /// The last outage of a primary that has copies.
    primary_outage: LastOutage,
    /// The last outage of each copy, which reads and listings share.
    copy_outages: SingleWriter<BTreeMap<(RepositoryId, Slot), LastOutage>>,
    /// The snapshots that the named copy lacked at the last listing.
    uncopied: SingleWriter<Vec<UnlistedSnapshot>>,
    /// Set once the user knows that the named copy lacks older snapshots.
    is_lag_logged: OnceLock<()>,
    /// The last use of a copy, so that the operations of one command log it once.
    last_fallback: LastOutage,
}

impl Client {
    /// Makes all later reads use this copy alone. Snapshots that it lacks are no longer listed.
    pub async fn read_from_copy(&mut self, name: &str) -> Result<(), Failure> {
        let configuration = self.configure_for(ConfigurationNeed::Storage).await?;
        self.locations.choose_copy(&configuration, name)
    }

    /// The context for reading a snapshot, as [`StorageLocations::read_context`] builds it.
    pub(super) async fn read_context(
        &mut self,
        snapshot: &SnapshotRecord,
        falls_back: bool,
    ) -> Result<RepoContext, RepoError> {
        let configuration = self.configure_for(ConfigurationNeed::Storage).await?;
        let keys =
            self.repo_keys_with(&configuration, (&snapshot.client, &snapshot.repository), &self.welcome.index)?;
        self.locations.read_context(&configuration, keys, snapshot, falls_back)
    }
}

impl StorageLocations {
    pub(crate) fn new(env: &Env, link: ClusterLink) -> Self {
        Self {
            env: env.clone(),
            link,
            last_store: SingleWriter::new(None),
            chosen_copy: None,
            primary_outage: LastOutage::default(),
            copy_outages: SingleWriter::new(BTreeMap::new()),
            uncopied: SingleWriter::new(Vec::new()),
            is_lag_logged: OnceLock::new(),
            last_fallback: LastOutage::default(),
        }
    }

    fn copy_outage(&self, copy: &Location) -> LastOutage {
        self.copy_outages.write(|outages| outages.entry((copy.storage.repository, copy.slot)).or_default().clone())
    }

    /// Opens a storage, or reuses the last one if its record is the same.
    pub(crate) fn open_store(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, RepoError> {
        let last = self.last_store.read().clone();
        if let Some((_, store)) = last.filter(|(last, _)| last == storage) {
            return Ok(store);
        }
        let store = self.env.storages.ticketed(storage)?;
        self.last_store.write(|last| *last = Some((storage.clone(), store.clone())));
        Ok(store)
    }

    pub(super) fn last_storage(&self) -> Option<Storage> {
        self.last_store.read().as_ref().map(|(storage, _)| storage.clone())
    }

    /// Makes all later reads use this copy alone.
    pub(super) fn choose_copy(&mut self, configuration: &ClientConfiguration, name: &str) -> Result<(), Failure> {
        let copies: Vec<Location> = configuration.records.storages().flat_map(Storage::copies).collect();
        let Some(copy) = copies.iter().find(|copy| copy.storage.name == name) else {
            let names: Vec<&str> = copies.iter().map(|copy| copy.storage.name.as_str()).collect();
            return Err(Failure::not_found(if names.is_empty() {
                "this machine's storage has no copy: leave out --from-copy".to_owned()
            } else {
                format!("there is no copy {name:?}: the copies are {}", names.join(", "))
            }));
        };
        self.chosen_copy = Some(Box::new(copy.clone()));
        Ok(())
    }

    /// Makes later reads use this copy alone, or the primary again. Nobody is warned that the copy lags.
    pub(crate) fn read_only_from(&mut self, copy: Option<&Location>) {
        self.chosen_copy = copy.cloned().map(Box::new);
        self.is_lag_logged.get_or_init(|| ());
    }

    /// Drops the snapshots that the named copy lacks. It tests only their commits, because a commit is copied after all
    /// the data that it needs.
    pub(super) async fn drop_uncopied(&self, snapshots: &mut Vec<SnapshotRecord>) -> Result<(), Failure> {
        let Some(copy) = &self.chosen_copy else { return Ok(()) };
        let name = &copy.storage.name;
        let count = snapshots.len();
        let mut absent = snapshots.clone();
        self.retain_present_in(copy, snapshots).await?;
        let copied: BTreeSet<_> = snapshots.iter().map(|snapshot| snapshot.id).collect();
        absent.retain(|snapshot| !copied.contains(&snapshot.id));

        // A selection reports the newer ones.
        let is_older = |snapshot: &SnapshotRecord| snapshots.last().is_none_or(|newest| snapshot.at < newest.at);
        if absent.iter().any(is_older) && self.is_lag_logged.set(()).is_ok() {
            tracing::warn!("the copy {name:?} has only {} of this machine's {count} snapshots", snapshots.len());
        }
        let unlisted = absent
            .into_iter()
            .map(|snapshot| UnlistedSnapshot::of(snapshot, UnreadableReason::NotInCopy(name.clone())));
        self.uncopied.write(|uncopied| *uncopied = unlisted.collect());
        Ok(())
    }

    /// The snapshots that [`Self::drop_uncopied`] has dropped last.
    pub(super) fn uncopied(&self) -> Vec<UnlistedSnapshot> {
        if self.reads_copy() { self.uncopied.read().clone() } else { Vec::new() }
    }

    /// Keeps the snapshots whose commits a copy has.
    async fn retain_present_in(&self, copy: &Location, snapshots: &mut Vec<SnapshotRecord>) -> Result<(), Failure> {
        let name = &copy.storage.name;
        let unreadable = |error: RepoError| {
            let mut message = format!("the copy {name:?} cannot be read: {}", error.full_message());
            if error.is_unconnected()
                && let Some(serve) = advice::serve_copy_advice(copy)
            {
                message = format!("{message}. {serve}");
            }
            Failure::new(Code::Unavailable, message)
        };
        snapshots.retain(|snapshot| snapshot.repository == copy.storage.repository);
        let commits: Vec<_> =
            snapshots.iter().map(|snapshot| ExpectedObject { key: commit_key(snapshot), len: None }).collect();
        let objects = TicketedObjects::of_copy(&self.env, self.link.clone(), copy).map_err(unreadable)?;
        let absent = repo::probe_lost_objects(&objects, &commits).await.map_err(unreadable)?;
        let absent: BTreeSet<ObjectKey> = absent.into_iter().map(|object| object.key).collect();
        snapshots.retain(|snapshot| !absent.contains(&commit_key(snapshot)));
        Ok(())
    }

    /// The context for reading a snapshot: from the named copy, or from the primary and, with `falls_back`, its copies.
    pub(super) fn read_context(
        &self,
        configuration: &ClientConfiguration,
        keys: RepoKeys,
        snapshot: &SnapshotRecord,
        falls_back: bool,
    ) -> Result<RepoContext, RepoError> {
        let storage = configuration.storage_of(&snapshot.repository)?;
        let primary =
            TicketedObjects::new(&self.env, self.link.clone(), self.open_store(storage)?, storage.repository, None);
        let primary = primary.with_transfer_limit(configuration);
        let damaged = Arc::<DamagedObjects>::default();
        let objects: Arc<dyn RepoObjects> = if let Some(copy) = &self.chosen_copy {
            Arc::new(TicketedObjects::of_copy(&self.env, self.link.clone(), copy)?.with_transfer_limit(configuration))
        } else if falls_back && !storage.copies().is_empty() {
            Arc::new(FallbackObjects::new(self, storage, primary, commit_key(snapshot), damaged.clone()))
        } else {
            // This operation's findings are about the primary, even if an earlier one has turned to a copy.
            self.primary_outage.clear();
            Arc::new(primary)
        };
        Ok(RepoContext { damaged_objects: damaged, ..RepoContext::new(&self.env, objects, Arc::new(keys)) })
    }

    /// The index segments for reading a snapshot: of the named copy, or of the primary and, with `falls_back`, its
    /// copies.
    #[env::boxed]
    pub(super) async fn segments(
        &self,
        snapshot: &SnapshotRecord,
        falls_back: bool,
    ) -> Result<IndexSegments, RepoError> {
        let with_copies = |copies: &[Location], segments: IndexSegments| {
            let index = CopyIndex::new(self, snapshot, copies, segments.fallback_index.clone());
            segments.with_read_fallbacks(Arc::new(index))
        };
        if let Some(copy) = self.chosen_copy.as_deref() {
            return Ok(with_copies(std::slice::from_ref(copy), IndexSegments::default()));
        }
        let copies = if falls_back { self.known_copies(snapshot.repository) } else { Vec::new() };
        let of_primary = super::ledger::fetch_segments(&self.link, &self.env.clock, snapshot);
        if copies.is_empty() {
            return of_primary.await;
        }
        if let Ok(Ok(segments)) = tokio::time::timeout(VIEW_TIMEOUT, of_primary).await {
            return Ok(with_copies(&copies, segments));
        }
        // Orchestrators give no view of a primary that has lost its marker. It may be back when a chunk is missing.
        self.primary_outage.record(self.env.clock.monotonic());
        let deferred_index = LedgerFallbackIndex::without_view(self.link.clone(), self.env.clock.clone(), snapshot);
        Ok(with_copies(&copies, IndexSegments::default().with_read_fallbacks(Arc::new(deferred_index))))
    }

    /// The copies in the record from which the last context was built.
    fn known_copies(&self, repository: RepositoryId) -> Vec<Location> {
        let last = self.last_store.read();
        let storage = last.as_ref().map(|(storage, _)| storage).filter(|storage| storage.repository == repository);
        storage.map(Storage::copies).unwrap_or_default()
    }

    /// Whether the user has named a copy to read from.
    pub(super) fn reads_copy(&self) -> bool {
        self.chosen_copy.is_some()
    }

    /// The other locations of the storage from which the last context was built.
    pub(super) fn rescue_options(&self) -> Rescue {
        match &self.chosen_copy {
            Some(copy) => Rescue::Primary(copy.storage.name.clone()),
            None => self.last_store.read().as_ref().map(|(storage, _)| Rescue::of(storage)).unwrap_or_default(),
        }
    }

    /// Whether the objects that an operation found missing are missing from the primary, rather than from a copy.
    pub(super) fn has_read_primary(&self) -> bool {
        self.chosen_copy.is_none() && !self.primary_outage.is_recent(self.env.clock.monotonic())
    }
}
