//! Reads a local user's own files through the machine's agent.
//!
//! An excerpt is the part of a snapshot that the user may read. A source is one client's snapshots in one repository.
//!
//! Invariant: this reader has no secret of the client or the domain, and never contacts an orchestrator or a storage.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use control::snapshots::UnlistedSnapshot;
use env::Env;
use protocol::{
    codec::blob::Blob,
    failure::{Code, Failure},
    format::{chunk, keys::IndexKeys, tree::Branch},
    ids::{ChunkId, SnapshotId},
    local::{
        Request,
        files::{Chunks, FileRequest, KnownSnapshots, OwnExcerpt, OwnNames, SnapshotSource},
    },
    names::{ObjectKey, ObjectName},
    replicated::SnapshotRecord,
    share::Excerpt,
};
use repo::{AgentRelay, IndexSegments, RepoContext, RepoError, RepoErrorKind, RepoKeys, RepoObjects};

use crate::{LocalLink, SnapshotReader};

/// The reader of a user who has no keys.
pub struct LocalReader {
    env: Env,
    agent: Arc<AgentSession>,
}

/// The connections to the agent, and the answers that never change.
struct AgentSession {
    tree_link: LocalLink,
    /// A connection of its own, so that a download does not delay a listing.
    content_link: LocalLink,
    /// Whether the account's home directory is ignored.
    is_granted_only: bool,
    cache: Mutex<AgentAnswers>,
}

#[derive(Default)]
struct AgentAnswers {
    /// `None` for a snapshot that has nothing of this user.
    excerpts: BTreeMap<SnapshotId, Option<Excerpt>>,
    /// The nodes of those excerpts.
    nodes: BTreeMap<ChunkId, Blob>,
    /// The last excerpt that arrived for each source. It names every cipher that the earlier ones use.
    last_excerpts: BTreeMap<SnapshotSource, OwnExcerpt>,
    of_clones: BTreeSet<SnapshotId>,
    /// As in the last [`KnownSnapshots`].
    unreplicated: Option<Vec<SnapshotRecord>>,
}

impl LocalReader {
    /// Makes a reader. It connects when it is first used.
    pub fn new(env: &Env, link: &LocalLink) -> Self {
        Self::open(env, link, false)
    }

    /// Makes a reader of the folders that were granted to this account. Without a grant, it lists no snapshots.
    pub fn of_grant(env: &Env, link: &LocalLink) -> Self {
        Self::open(env, link, true)
    }

    fn open(env: &Env, link: &LocalLink, is_granted_only: bool) -> Self {
        let agent = AgentSession {
            tree_link: link.clone(),
            content_link: link.with_own_connection(),
            is_granted_only,
            cache: Mutex::default(),
        };
        Self { env: env.clone(), agent: Arc::new(agent) }
    }
}

impl AgentSession {
    fn lock_cache(&self) -> MutexGuard<'_, AgentAnswers> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn snapshots(&self) -> Result<KnownSnapshots, Failure> {
        self.tree_link.call(&Request::Files(FileRequest::KnownSnapshots)).await
    }

    /// Fetches and caches the user's excerpt of a snapshot. Returns `None` if the snapshot has nothing of this user.
    async fn excerpt(&self, id: SnapshotId) -> Result<Option<Excerpt>, Failure> {
        let cache = self.lock_cache().excerpts.get(&id).cloned();
        if let Some(excerpt) = cache {
            return Ok(excerpt);
        }
        let answer: Option<OwnExcerpt> = self.tree_link.call(&Request::Files(FileRequest::Excerpt(id))).await?;
        let is_granted = |own: &OwnExcerpt| own.excerpt.path.0 == repo::GRANTED_EXCERPT_PATH.as_bytes();
        let answer = answer.filter(|own| is_granted(own) || !self.is_granted_only);

        let mut cache = self.lock_cache();
        let excerpt = answer.as_ref().map(|own| own.excerpt.clone());
        if let Some(own) = answer {
            cache.nodes.extend(own.excerpt.nodes.iter().map(|node| (chunk::id_of(&node.0), node.clone())));
            let source =
                SnapshotSource { client: own.excerpt.commit.client, repository: own.excerpt.commit.repository };
            cache.last_excerpts.insert(source, own);
        }
        cache.excerpts.insert(id, excerpt.clone());
        Ok(excerpt)
    }
}

#[env::boxed]
impl SnapshotReader for LocalReader {
    /// The snapshots that have files of this user, and those that are too damaged to tell.
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        let KnownSnapshots { list, isolation } = self.agent.snapshots().await?;
        self.agent.lock_cache().unreplicated = isolation;
        self.agent.lock_cache().of_clones = list.of_clones.into_iter().collect();
        let current_source = list.records.last().map(SnapshotSource::of);
        let mut failed_sources = BTreeSet::new();
        let mut own = Vec::new();
        for record in list.records {
            let source = SnapshotSource::of(&record);
            if failed_sources.contains(&source) {
                continue;
            }
            match self.agent.excerpt(record.id).await {
                Ok(None) => {}
                Ok(Some(_)) => own.push(record),
                Err(failure) if matches!(failure.code, Code::Corrupt | Code::NotFound) => own.push(record),
                Err(failure) if failure.code != Code::Unavailable && Some(source) != current_source => {
                    tracing::warn!(%failure, "older snapshots, in another storage or under other keys, are left out");
                    failed_sources.insert(source);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(own)
    }

    fn unlisted(&self) -> Vec<UnlistedSnapshot> {
        super::isolation::describe_unreplicated(self.agent.lock_cache().unreplicated.as_deref())
    }

    fn is_isolated(&self) -> bool {
        self.agent.lock_cache().unreplicated.is_some()
    }

    async fn context_to_read(&mut self, snapshot: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        let source = SnapshotSource::of(snapshot);
        let fetched = self.agent.excerpt(snapshot.id).await;
        let last = self.agent.lock_cache().last_excerpts.get(&source).cloned();
        let Some(OwnExcerpt { excerpt, domain }) = last else {
            return Err(fetched.map_or_else(RepoError::from, |_| no_own_files_error(snapshot.id)));
        };
        // The index is the agent's business, so its keys here are arbitrary.
        let keys = RepoKeys::of_guest(excerpt, domain, IndexKeys::new(self.env.rng.array()), self.env.rng.array())?;
        let relay = SourceRelay { agent: self.agent.clone(), source };
        Ok(RepoContext {
            relay: Some(Arc::new(relay)),
            ..RepoContext::new(&self.env, Arc::new(NoObjects), Arc::new(keys))
        })
    }

    async fn segments(&self, _: &SnapshotRecord) -> Result<IndexSegments, RepoError> {
        Ok(IndexSegments::default())
    }

    async fn context_to_verify(&mut self, _: &SnapshotRecord) -> Result<RepoContext, RepoError> {
        Err(needs_keys_error())
    }

    fn is_own_files_only(&self) -> bool {
        true
    }

    fn is_own_snapshot(&self, snapshot: &SnapshotRecord) -> bool {
        !self.agent.lock_cache().of_clones.contains(&snapshot.id)
    }

    fn has_clone(&self) -> bool {
        !self.agent.lock_cache().of_clones.is_empty()
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}

/// Reads the snapshots of one source.
struct SourceRelay {
    agent: Arc<AgentSession>,
    source: SnapshotSource,
}

#[env::boxed]
impl AgentRelay for SourceRelay {
    async fn excerpt(&self, commit: ObjectName) -> Result<Excerpt, RepoError> {
        let id = SnapshotId(commit.hash.0);
        self.agent.excerpt(id).await?.ok_or_else(|| no_own_files_error(id))
    }

    fn excerpt_node(&self, id: &ChunkId) -> Option<Blob> {
        self.agent.lock_cache().nodes.get(id).cloned()
    }

    async fn names(&self, masked: &Branch) -> Result<OwnNames, RepoError> {
        let request = FileRequest::OwnNames { source: self.source, branch: masked.clone() };
        Ok(self.agent.tree_link.call(&Request::Files(request)).await?)
    }

    async fn chunks(&self, ids: Vec<ChunkId>) -> Result<Chunks, RepoError> {
        Ok(self.agent.content_link.call(&Request::Files(FileRequest::Chunks { source: self.source, ids })).await?)
    }
}

/// The storage of a reader that has no access to one.
struct NoObjects;

#[env::boxed]
impl RepoObjects for NoObjects {
    async fn put(&self, _: ObjectKey, _: Bytes) -> Result<(), RepoError> {
        Err(needs_keys_error())
    }

    async fn get(&self, _: &ObjectKey, _: Option<Range<u64>>) -> Result<Bytes, RepoError> {
        Err(needs_keys_error())
    }
}

fn needs_keys_error() -> RepoError {
    RepoError::new(RepoErrorKind::Denied, "this needs the machine's keys: ask an admin to run the command")
}

fn no_own_files_error(snapshot: SnapshotId) -> RepoError {
    RepoError::new(RepoErrorKind::NotFound, format!("snapshot {} has none of your files", snapshot.short()))
}
