//! Finds the machines whose commits in a storage a recovery key unlocks, and opens a reader for one of them.
//!
//! Invariant: a client is read only if all of its authentic stored keys have the same first secret. Any member of the
//! domain can make an authentic key under any client's id, and nothing shows which of two histories is the real one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use env::Env;
use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{
        commit::CommitBody,
        escrow::OpenRing,
        recovery_key::{RecoveryKeyUnlocker, UnlockError, UnlockedRing},
    },
    ids::{ClientId, Hash},
    kit_words::KitWords,
    names::{ObjectName, ObjectPrefix},
    record::{Storage, StorageCredential},
};
use repo::{RepoError, RepoErrorKind, RepoObjects as _};

use super::{
    RingOpener, StorageReader,
    objects::{COMMITS_IN_FLIGHT, StoredObjects},
    search::no_commits_error,
    selection::commits_by_client,
};

const NO_KEY_MESSAGE: &str = "no backup in this location carries a key for these words. Backups do so only if their machine \
    has accepted the recovery key, and the cluster has turned that on. Give a machine's \
    recovery kit instead. Otherwise reading needs the cluster: rebuild it if it is lost, and get a token with \
    `nuthatch token create --recover NAME`";
const OTHER_KEY_MESSAGE: &str = "the backups in this location were made for another recovery key. Either the location belongs \
    to another cluster, or these words are older or newer than its backups: try the recovery key of that time";
const FORGED_MESSAGE: &str = "the keys that this location has for these words are forged: no machine of the recovery key's \
    cluster has made them. Use another location, or a machine's recovery kit";
const DISPUTED_MESSAGE: &str = "this location has two histories of this machine, so one is forged, and the recovery key cannot \
    tell which. Use the machine's recovery kit or another location, or read through the cluster with a token from \
    `nuthatch token create --recover NAME --read-only`";

/// A machine whose backups a recovery key reads.
pub struct StoredMachine {
    /// The name under which it has enrolled. The machine has chosen it, and an admin may have changed it since.
    pub name: String,
    /// Its client.
    pub client: ClientId,
    origin: Hash,
    /// Whether an authentic key with another origin was found.
    is_disputed: bool,
    /// One ring for each key certificate, oldest first.
    rings: Vec<OpenRing>,
}

impl StoredMachine {
    /// Adds the ring of an unlocked commit, unless its certificate is known. Another origin marks the machine as
    /// disputed.
    fn add(&mut self, unlocked: UnlockedRing) {
        let is_known = |known: &OpenRing| known.ring.key_certificate == unlocked.ring.ring.key_certificate;
        self.is_disputed |= unlocked.origin != self.origin;
        if !self.rings.iter().any(is_known) {
            self.rings.push(unlocked.ring);
        }
    }
}

/// The machines in a storage, as a recovery key sees them.
pub struct StoredMachines {
    env: Env,
    storage: Storage,
    objects: Arc<StoredObjects>,
    unlocker: RecoveryKeyUnlocker,
    /// Each client's commits, in ascending order.
    commits: BTreeMap<ClientId, Vec<ObjectName>>,
    machines: BTreeMap<ClientId, StoredMachine>,
    /// The most telling reason why a commit has stayed locked.
    lock_reason: Option<UnlockError>,
    /// The last error for a commit that could not be read.
    read_error: Option<RepoError>,
}

impl StoredMachines {
    /// Searches a sample of each client's commits, and all commits if that finds nothing. Fails if it finds no machine.
    #[env::boxed]
    pub async fn find(
        env: &Env,
        storage: &Storage,
        credential: &StorageCredential,
        words: &KitWords,
    ) -> Result<Self, RepoError> {
        let objects = Arc::new(StoredObjects::new(env, env.storages.store(storage, credential)?));
        let commits = commits_by_client(objects.list("client").await?);
        if commits.is_empty() {
            let what_is_missing = "no snapshot. A copy of a storage must include its directory `client`";
            return Err(no_commits_error(&objects, storage, what_is_missing).await);
        }

        let samples: Vec<_> = commits.iter().map(|(client, names)| (*client, sample_commits(names))).collect();
        let mut machines = Self {
            env: env.clone(),
            storage: storage.clone(),
            objects,
            unlocker: RecoveryKeyUnlocker::of(words),
            commits,
            machines: BTreeMap::new(),
            lock_reason: None,
            read_error: None,
        };
        for (client, names) in samples {
            machines.search(client, names).await?;
        }
        if machines.machines.is_empty() {
            machines.search_others().await?;
        }
        if machines.machines.is_empty() { Err(machines.no_machine_error()) } else { Ok(machines) }
    }

    /// The machines that have been found, by name.
    pub fn list(&self) -> Vec<&StoredMachine> {
        let mut machines: Vec<&StoredMachine> = self.machines.values().collect();
        machines.sort_by(|a, b| a.name.cmp(&b.name));
        machines
    }

    /// The clients that have snapshots here, and for which no key has been found.
    pub fn clients_without_key(&self) -> Vec<ClientId> {
        self.commits.keys().filter(|client| !self.machines.contains_key(client)).copied().collect()
    }

    /// Searches all commits of [`Self::clients_without_key`], which finds a machine that has used the recovery key only for a while.
    pub async fn search_others(&mut self) -> Result<(), RepoError> {
        for client in self.clients_without_key() {
            self.search_all(client).await?;
        }
        Ok(())
    }

    /// Opens the snapshots of a machine in the list.
    #[env::boxed]
    pub async fn open(mut self, client: ClientId) -> Result<StorageReader, RepoError> {
        let is_whole = |reader: &StorageReader| reader.damaged().is_empty() && reader.orphaned().is_empty();
        let by_sample = self.reader(client).await.ok().filter(is_whole);
        if let Some(reader) = by_sample {
            return Ok(reader);
        }
        // The sample may have missed a key certificate, or a second history.
        self.search_all(client).await?;
        self.reader(client).await
    }

    async fn reader(&self, client: ClientId) -> Result<StorageReader, RepoError> {
        let unknown = || RepoError::invalid(format!("the recovery key does not open client {}", client.short()));
        let machine = self.machines.get(&client).ok_or_else(unknown)?;
        if machine.is_disputed {
            return Err(RepoError::invalid(DISPUTED_MESSAGE));
        }
        let opener = RingOpener::Escrow(machine.rings.clone());
        StorageReader::of_objects(&self.env, &self.storage, self.objects.clone(), opener).await
    }

    async fn search_all(&mut self, client: ClientId) -> Result<(), RepoError> {
        let names = self.commits.get(&client).cloned().unwrap_or_default();
        self.search(client, names).await
    }

    /// Replaces a client's keys by those in these commits, which are in ascending order.
    async fn search(&mut self, client: ClientId, names: Vec<ObjectName>) -> Result<(), RepoError> {
        self.machines.remove(&client);
        let objects = self.objects.clone();
        let objects = &*objects;
        let get =
            |name: ObjectName| async move { objects.get(&ObjectPrefix::Snapshot(client).object(name), None).await };
        let mut reads = stream::iter(names).map(get).buffered(COMMITS_IN_FLIGHT);
        while let Some(read) = reads.next().await {
            match read {
                Ok(bytes) => self.try_unlock(client, &bytes),
                // A single object may be denied because it is archived.
                Err(error)
                    if matches!(
                        error.kind,
                        RepoErrorKind::Corrupt
                            | RepoErrorKind::NotFound
                            | RepoErrorKind::Denied
                            | RepoErrorKind::Invalid
                    ) =>
                {
                    self.read_error = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Tries the recovery key on one commit, and records the machine's ring or the reason why the commit stays locked.
    fn try_unlock(&mut self, client: ClientId, bytes: &[u8]) {
        let Ok((commit, _)) = CommitBody::verify_self_certified(bytes, &client) else { return };
        match self.unlocker.unlock(&commit) {
            Ok(unlocked) => {
                let name = unlocked.name.clone();
                let first =
                    StoredMachine { name, client, origin: unlocked.origin, is_disputed: false, rings: Vec::new() };
                self.machines.entry(client).or_insert(first).add(unlocked);
            }
            Err(locked) => self.lock_reason = self.lock_reason.max(Some(locked)),
        }
    }

    /// Explains why no machine was found.
    fn no_machine_error(self) -> RepoError {
        match (self.lock_reason, self.read_error) {
            (Some(UnlockError::Forged), _) => RepoError::invalid(FORGED_MESSAGE),
            (Some(UnlockError::OtherKey), _) => RepoError::invalid(OTHER_KEY_MESSAGE),
            (_, Some(error)) => error,
            (Some(UnlockError::NoKey), None) => RepoError::invalid(NO_KEY_MESSAGE),
            (None, None) => RepoError::corrupt("none of the snapshots in this location can be read"),
        }
    }
}

/// The commits at doubling distances from the oldest and from the newest, in ascending order. A client may have tens of
/// thousands, and nearly all of them have the same key.
fn sample_commits(commits: &[ObjectName]) -> Vec<ObjectName> {
    let distances = std::iter::successors(Some(0_usize), |distance| Some(2 * distance + 1));
    let distances = distances.take_while(|distance| *distance < commits.len());
    let positions: BTreeSet<usize> = distances.flat_map(|distance| [distance, commits.len() - 1 - distance]).collect();
    positions.into_iter().map(|position| commits[position]).collect()
}

#[cfg(test)]
mod tests {
    use protocol::ids::{LeaseId, Sha256};

    use super::*;

    #[test]
    fn a_sample_is_small_and_has_both_ends() {
        let commit = |index| ObjectName { lease: LeaseId { incarnation: 1, index }, hash: Sha256([0; 32]) };
        let sampled = |count: u64| {
            let commits: Vec<ObjectName> = (0..count).map(commit).collect();
            sample_commits(&commits).iter().map(|name| name.lease.index).collect::<Vec<_>>()
        };
        assert!(sampled(0).is_empty());
        assert_eq!(sampled(1), [0]);
        assert_eq!(sampled(12), [0, 1, 3, 4, 7, 8, 10, 11]);
        assert_eq!(sampled(60_000).len(), 32);
    }
}
