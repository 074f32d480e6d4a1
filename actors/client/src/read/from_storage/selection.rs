//! Chooses the commits that a reader fetches. Nearly all commits of an old client are purged, and need not be.
//!
//! Invariant: a prune record, which may be false, only postpones the reading of a commit until it is asked for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use control::{
    commits::chain::{CommitState, commits_to_read},
    prune::PruneRecordPass,
};
use futures_util::{StreamExt as _, future::join_all, stream};
use protocol::{
    format::{commit::CommitBody, moved, pruned},
    ids::{ClientId, DomainId, LeaseId, SnapshotId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
};
use repo::{RepoError, RepoErrorKind, RepoObjects as _};

use super::objects::{COMMITS_IN_FLIGHT, StoredObjects};

/// The listed commits, and those of them that prune records name. Each is fetched from the storage once.
pub(super) struct CommitSelection {
    objects: Arc<StoredObjects>,
    /// Each client's commits, in ascending order.
    listed: BTreeMap<ClientId, Vec<ObjectName>>,
    /// Only ids of listed commits are kept, because the records cover a whole domain.
    purged: BTreeSet<SnapshotId>,
    /// The domains whose records have been searched, and for whose commits.
    searched: BTreeSet<(DomainId, ClientId)>,
    /// The commits that are read even if they are purged.
    wanted: BTreeSet<ObjectName>,
    wants_all: bool,
    /// For each listed client that has moved to another storage, the lease of its last snapshot before that.
    pub moved_after: BTreeMap<ClientId, LeaseId>,
}

/// One client's commits, each part in ascending order.
pub(super) struct CommitChoice {
    pub to_read: Vec<ObjectName>,
    pub skipped: Vec<ObjectName>,
}

impl CommitChoice {
    /// Skips nothing.
    pub fn all(commits: Vec<ObjectName>) -> Self {
        Self { to_read: commits, skipped: Vec::new() }
    }
}

fn snapshot_id(commit: &ObjectName) -> SnapshotId {
    SnapshotId(commit.hash.0)
}

impl CommitSelection {
    pub fn new(objects: Arc<StoredObjects>) -> Self {
        Self {
            objects,
            listed: BTreeMap::new(),
            purged: BTreeSet::new(),
            searched: BTreeSet::new(),
            wanted: BTreeSet::new(),
            wants_all: false,
            moved_after: BTreeMap::new(),
        }
    }

    /// Lists the commits of the clients whose ids begin with `prefix`, and returns those clients.
    pub async fn list_clients(&mut self, prefix: &str) -> Result<Vec<ClientId>, RepoError> {
        let listed = self.objects.list_prefix(&format!("client/{prefix}")).await?;
        let moves: BTreeSet<_> = listed.iter().filter_map(|(path, _)| moved::parse_path(path)).collect();
        self.moved_after.extend(moves);
        let listed = commits_by_client(listed);
        let clients = listed.keys().copied().collect();
        self.listed.extend(listed);
        Ok(clients)
    }

    /// A client's commits, in ascending order.
    pub async fn list_commits(&mut self, client: ClientId) -> Result<Vec<ObjectName>, RepoError> {
        if !self.listed.contains_key(&client) {
            self.list_clients(&client.to_string()).await?;
        }
        Ok(self.listed.entry(client).or_default().clone())
    }

    /// Whether a prune record that has been read names a snapshot.
    pub fn is_purged(&self, snapshot: &SnapshotId) -> bool {
        self.purged.contains(snapshot)
    }

    /// Makes later choices skip nothing.
    pub fn want_all(&mut self) {
        self.wants_all = true;
    }

    /// Makes later choices include these commits.
    pub fn want(&mut self, commits: Vec<ObjectName>) {
        self.wanted.extend(commits);
    }

    /// Splits a client's commits into those to read and purged ones that can be skipped. `newest` is the lease of the
    /// newest commit that the reader's keys open.
    pub async fn choose(
        &mut self,
        client: ClientId,
        domain: DomainId,
        commits: Vec<ObjectName>,
        newest: LeaseId,
    ) -> Result<CommitChoice, RepoError> {
        if self.wants_all {
            return Ok(CommitChoice::all(commits));
        }
        self.search_prune_records(domain, client).await;
        // The newest key ring has the later keys, and the oldest has those that malware may have left out since.
        let is_needed = |name: &ObjectName| {
            let has_keys = name.lease >= newest || commits.first() == Some(name);
            has_keys || !self.is_purged(&snapshot_id(name)) || self.wanted.contains(name)
        };
        let mut to_read: Vec<ObjectName> = commits.iter().copied().filter(is_needed).collect();
        if to_read.len() == commits.len() {
            return Ok(CommitChoice::all(commits));
        }

        let mut states: BTreeMap<_, _> = commits.iter().map(|name| (*name, CommitState::Skipped)).collect();
        while !to_read.is_empty() {
            let mut reads =
                stream::iter(to_read).map(|name| self.fetch_state(client, name)).buffered(COMMITS_IN_FLIGHT);
            while let Some((name, state)) = reads.next().await.transpose()? {
                match state {
                    Some(state) => states.insert(name, state),
                    None => states.remove(&name),
                };
            }
            to_read = commits_to_read(&states);
        }
        let (skipped, read) = commits.into_iter().partition(|name| states.get(name) == Some(&CommitState::Skipped));
        Ok(CommitChoice { to_read: read, skipped })
    }

    /// Fetches a commit for its sequence number. It has no state if it is unreadable, which is reported later.
    async fn fetch_state(
        &self,
        client: ClientId,
        name: ObjectName,
    ) -> Result<(ObjectName, Option<CommitState>), RepoError> {
        let commit = match self.objects.get(&ObjectPrefix::Snapshot(client).object(name), None).await {
            Ok(bytes) => CommitBody::verify_self_certified(&bytes, &client).ok(),
            Err(error)
                if matches!(
                    error.kind,
                    RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Denied | RepoErrorKind::Invalid
                ) =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        let is_purged = self.is_purged(&snapshot_id(&name));
        Ok((name, commit.map(|(commit, _)| CommitState::Read { sequence: commit.sequence, is_purged })))
    }

    /// Searches a domain's prune records for a client's commits. Records that cannot be read name nothing.
    pub async fn search_prune_records(&mut self, domain: DomainId, client: ClientId) {
        if self.searched.insert((domain, client))
            && let Err(error) = self.read_prune_records(domain, client).await
        {
            tracing::warn!(%error, "the prune records cannot be read, so purged snapshots may be listed");
        }
    }

    /// Reads a domain's prune records, and adds the client's listed commits that they name to `purged`. A record that
    /// the storage refuses fails the call only after the others have been read.
    async fn read_prune_records(&mut self, domain: DomainId, client: ClientId) -> Result<(), RepoError> {
        let listed: BTreeSet<SnapshotId> = self.listed.get(&client).into_iter().flatten().map(snapshot_id).collect();
        let mut reading = PruneRecordPass::new(self.objects.list(&pruned::directory(&domain)).await?);
        let mut refusal = None;
        while let Some(paths) = reading.next_batch() {
            let reads = join_all(paths.iter().map(|path| self.objects.read_whole(path, pruned::BYTES_MAX))).await;
            for (path, read) in paths.iter().zip(reads) {
                match read {
                    Ok(bytes) => {
                        let named = reading.accept(path, &bytes).map(|fetched| fetched.record.purged);
                        self.purged.extend(named.into_iter().flatten().filter(|id| listed.contains(id)));
                    }
                    Err(error) if error.kind == RepoErrorKind::NotFound => {}
                    // Each further record could take as long to fail.
                    Err(error) if error.kind == RepoErrorKind::Retry => return Err(error),
                    Err(error) => refusal = Some(error),
                }
            }
        }
        refusal.map_or(Ok(()), Err)
    }
}

/// The commits in a listing, for each client in ascending order.
pub(super) fn commits_by_client(listed: Vec<(String, u64)>) -> BTreeMap<ClientId, Vec<ObjectName>> {
    let mut clients: BTreeMap<ClientId, Vec<ObjectName>> = BTreeMap::new();
    for key in listed.into_iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok()) {
        if let ObjectPrefix::Snapshot(client) = key.prefix {
            clients.entry(client).or_default().push(key.name);
        }
    }
    for commits in clients.values_mut() {
        commits.sort_unstable();
    }
    clients
}
