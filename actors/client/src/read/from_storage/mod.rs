//! Reads a client's snapshots directly from the storage, without orchestrators.
//!
//! This needs a credential that can get and list, and the client's keys or recovery kit. Snapshots are found by listing
//! commits, and chunks through index segments or, failing that, the packs' tables of contents.
//!
//! Invariant: nothing is written, neither to the storage nor beside the keys (I8).

mod former;
mod index;
mod objects;
mod rings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use async_trait::async_trait;
use control::commits::chain::{Chain, Dates};
use env::Env;
use protocol::{
    failure::{Code, Failure},
    format::{
        commit::{CommitBody, CommitObject},
        kit::KeyCertificate,
    },
    ids::{ClientId, RepositoryId},
    limits,
    names::{MARKER, ObjectKey, ObjectName, ObjectPrefix},
    record::{Chunker, Codec, Domain, Storage, StorageCredential, Trust},
    replicated::{Enrollment, Forgotten, SnapshotRecord},
};
use repo::{Context, Keys, Kind, RepoError, Segments};

pub use self::rings::RingOpener;
use self::{index::Listing, objects::StoredObjects, rings::Opened};
use super::record;
use crate::{Profile, Reader, identity::clone_detection::Memory};

/// A client's snapshots, as a storage shows them.
pub struct StorageReader {
    /// The job context for each commit.
    contexts: BTreeMap<ObjectName, Context>,
    objects: Arc<StoredObjects>,
    chain: Chain,
    dates: Dates,
    /// Commits that cannot be read, and why.
    damaged: Vec<(ObjectKey, RepoError)>,
    /// The commits that were made after the recovery kit was replaced.
    newer: BTreeSet<ObjectName>,
    /// Snapshots that a prune record names. They are left out of the chain, and can still be read by their ids.
    purged: Vec<SnapshotRecord>,
}

impl StorageReader {
    fn new(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Self, RepoError> {
        let objects = Arc::new(StoredObjects::new(env, env.storages.store(storage, credential)?));
        Ok(Self {
            contexts: BTreeMap::new(),
            objects,
            chain: Chain::default(),
            dates: Dates { now: env.clock.now(), ..Dates::default() },
            damaged: Vec::new(),
            newer: BTreeSet::new(),
            purged: Vec::new(),
        })
    }

    /// Finds the snapshots of the client whose key rings this opens. Its keys are in each of its commits.
    pub async fn of_rings(
        env: &Env,
        storage: &Storage,
        credential: &StorageCredential,
        opener: &RingOpener,
    ) -> Result<Self, RepoError> {
        if matches!(opener, RingOpener::Kit(words) if words.escrow_key().is_some()) {
            return Err(RepoError::invalid(
                "these words are a recovery key, which needs the cluster: if that is lost, rebuild it with root.json \
                 first. Then get a token with `nuthatch token create --recover NAME`",
            ));
        }
        let mut this = Self::new(env, storage, credential)?;
        let listed = this.objects.list_beginning(&format!("client/{}", opener.client())).await?;
        let keys = listed.iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok());
        let mut clients: BTreeMap<ClientId, Vec<ObjectName>> = BTreeMap::new();
        for key in keys {
            if let ObjectPrefix::Snapshot(client) = key.place {
                clients.entry(client).or_default().push(key.name);
            }
        }
        let mut failed = None;
        for (client, commits) in clients {
            match opener.keys(&this.objects, client, &commits).await {
                Ok(Opened { groups, merged, newer }) => {
                    this.newer = newer;
                    let mut found = Vec::new();
                    for (keys, commits) in groups {
                        found.extend(this.read(env, keys, &commits).await?);
                    }
                    this.chain = Chain::of(found, &this.dates);
                    this.prepend_former(env, &merged.former(), &merged.domain, &merged.welcome()).await?;
                    return Ok(this.without_purged().await);
                }
                // Others may have ids that begin like this one's.
                Err(error) => failed = Some(error),
            }
        }
        const TYPO: &str = "if you typed the kit, compare each word with your written copy";
        Err(match failed {
            Some(error) if error.kind == Kind::Corrupt => {
                let message = format!(
                    "this recovery kit decrypts none of its client's snapshots in the storage: {TYPO}. If the kit is \
                     new, use the previous kit for older snapshots"
                );
                RepoError::new(Kind::Corrupt, message).because(error)
            }
            Some(error) => error,
            None => {
                let lacks = format!(
                    "no snapshot of client {}..., to which this recovery kit belongs: {TYPO}. A copy of a storage \
                     must include its directory `client`",
                    opener.client()
                );
                nothing(&this.objects, storage, &lacks).await
            }
        })
    }

    /// Finds the snapshots of the client whose keys are in `env`. The repository id is read from the storage.
    pub async fn open(env: &Env, storage: &Storage, credential: &StorageCredential) -> Result<Self, RepoError> {
        if Profile::load(&*env.disk)?.is_none() {
            return Err(RepoError::invalid(format!(
                "there are no client keys in {}: put a copy of the client's file `client` there, or give its \
                 recovery kit with --kit-file",
                env.disk.location()
            )));
        }
        let (profile, enrollment, welcome) = Profile::enrolled(&*env.disk)?;
        let memory = Memory::load(env);
        let mut failed = None;
        let mut this = Self::new(env, storage, credential)?;
        for own in profile.all() {
            let client = own.client();
            let author = own.author();
            let commits = match commits(&this.objects, storage, client).await {
                Ok(commits) => commits,
                // One of this machine's client ids may have no commits.
                Err(error) if error.kind == Kind::NotFound => {
                    failed = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            let authority = KeyCertificate::open(&author.authority).map_err(Failure::from)?;
            let open = |commit: &[u8]| CommitObject::open(commit, &authority.commit_keys());
            let keys_as_of = |commit: &CommitBody| {
                // These keys may be an old copy, and the domain have got secrets since.
                let mut secrets = welcome.clone();
                if let Ok(ring) = authority.open_ring(&author.ring_key, &commit.ring.0) {
                    secrets.add(&ring.welcome());
                }
                // What the client signed says which repository this is, whatever became of its marker.
                let domain = domain(&enrollment, commit.repository, secrets.generation());
                Keys::new(domain, own.author(), &secrets.generations, secrets.index.clone())
            };
            let last = from_newest(&this.objects, client, &commits, open).await?;
            let found = this.read(env, keys_as_of(&last)?, &commits).await?;
            let mut chain = Chain::of(found, &this.dates);
            // After a rollback, the last lease is not the newest, and its key ring may lack secrets.
            if let Some(newest) = chain.snapshots.last().filter(|newest| newest.commit.lease != last.lease) {
                let commit = from_newest(&this.objects, client, &[newest.commit.object], open).await?;
                let context = Context::new(env, this.objects.clone(), Arc::new(keys_as_of(&commit)?));
                let later = chain.snapshots.iter().rev().take_while(|snapshot| snapshot.commit.lease != last.lease);
                this.contexts.extend(later.map(|snapshot| (snapshot.commit.object, context.clone())));
            }
            if client != profile.client() {
                // Another machine has kept this former client id.
                let until = enrollment.former.filter(|former| former.client == client).map(|former| former.until);
                let is_own = |snapshot: &SnapshotRecord| {
                    until.is_none_or(|until| snapshot.commit.lease < until) && memory.made(snapshot)
                };
                chain.snapshots.retain(is_own);
                chain.undecided.retain(is_own);
                chain.missing.clear();
            }
            this.chain.snapshots.extend(chain.snapshots);
            this.chain.undecided.extend(chain.undecided);
            this.chain.missing.extend(chain.missing);
        }
        let domain = domain(&enrollment, storage.repository, welcome.generation());
        this.prepend_former(env, &profile.inherited_identities(), &domain, &welcome).await?;
        match failed.filter(|_| this.contexts.is_empty()) {
            Some(error) => Err(error),
            None => Ok(this.without_purged().await),
        }
    }

    /// Hides the snapshots that prune records name. Records that cannot be read hide nothing.
    async fn without_purged(mut self) -> Self {
        let domains: BTreeSet<_> = self.contexts.values().map(|context| context.keys.domain().id).collect();
        for domain in domains {
            match actors_net::listings::purged(self.objects.store(), &domain).await {
                Ok(purged) => {
                    let purged = purged.unwrap_or_default();
                    self.purged.extend(self.chain.snapshots.extract_if(.., |it| purged.contains(&it.id)));
                    self.purged.extend(self.chain.undecided.extract_if(.., |it| purged.contains(&it.id)));
                }
                Err(error) => {
                    tracing::warn!(%error, "the prune records cannot be read, so purged snapshots may be listed")
                }
            }
        }
        self
    }

    /// Reads commits with these keys, and keeps the keys for them.
    async fn read(&mut self, env: &Env, keys: Keys, commits: &[ObjectName]) -> Result<Vec<SnapshotRecord>, RepoError> {
        let client = keys.client();
        let context = Context::new(env, self.objects.clone(), Arc::new(keys));
        let mut found = Vec::new();
        for (object, shown) in commits.iter().zip(repo::show_all(&context, commits).await) {
            self.contexts.insert(*object, context.clone());
            match shown {
                Ok(snapshot) => {
                    self.dates.granted.extend(snapshot.manifest.granted().map(|granted| (snapshot.id, granted)));
                    found.push(record(snapshot));
                }
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound | Kind::Invalid) => {
                    let is_newer = self.newer.contains(object);
                    let error = if is_newer { RepoError::invalid("it needs a newer recovery kit") } else { error };
                    self.damaged.push((ObjectPrefix::Snapshot(client).object(*object), error));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    fn context(&self, snapshot: &SnapshotRecord) -> Result<&Context, RepoError> {
        let unknown = || RepoError::invalid(format!("this machine has no keys for snapshot {}", snapshot.id.short()));
        self.contexts.get(&snapshot.commit.object).ok_or_else(unknown)
    }

    /// The chain of snapshots, with its gaps and the commits outside it.
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Those of [`Self::damaged`] that only a newer recovery kit opens.
    pub fn newer(&self) -> impl Iterator<Item = &ObjectKey> {
        self.damaged.iter().map(|(key, _)| key).filter(|key| self.newer.contains(&key.name))
    }

    /// Commits that cannot be read, and why.
    pub fn damaged(&self) -> &[(ObjectKey, RepoError)] {
        &self.damaged
    }
}

#[async_trait]
impl Reader for StorageReader {
    async fn snapshots(&self) -> Result<Vec<SnapshotRecord>, Failure> {
        Ok(self.chain.snapshots.clone())
    }

    async fn forgotten(&self) -> Result<Vec<(SnapshotRecord, Option<Forgotten>)>, Failure> {
        Ok(self.purged.iter().map(|snapshot| (snapshot.clone(), None)).collect())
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

    fn rescue(&self) -> control::damage::Rescue {
        control::damage::Rescue::OtherLocation
    }

    async fn close(self: Box<Self>) -> Result<(), Failure> {
        Ok(())
    }
}

/// The names of the client's commits.
async fn commits(objects: &StoredObjects, storage: &Storage, client: ClientId) -> Result<Vec<ObjectName>, RepoError> {
    let listed = objects.list(&format!("client/{client}/snapshot")).await?;
    let names = listed.iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok()).map(|key| key.name);
    let names: Vec<ObjectName> = names.collect();
    if !names.is_empty() {
        return Ok(names);
    }
    let client = format!(
        "no snapshot of client {client}: either these are the wrong keys, or the client never backed up to this \
             storage"
    );
    Err(nothing(objects, storage, &client).await)
}

/// Builds an error that explains why no commits were found.
async fn nothing(objects: &StoredObjects, storage: &Storage, lacks: &str) -> RepoError {
    let place = format!("{}/{}", storage.bucket, storage.prefix);
    let place = place.trim_end_matches('/');
    match objects.whole(MARKER, limits::MARKER_BYTES_MAX).await {
        Ok(_) => RepoError::new(Kind::NotFound, format!("{place} has {lacks}")),
        Err(error) if error.kind == Kind::NotFound => RepoError::new(
            Kind::NotFound,
            format!(
                "{place} holds no repository: use --prefix to name the part of the bucket that contains `client` and \
                 `domain`. If the prefix is right, the storage currently appears empty. If its objects were deleted, \
                 `nuthatch storage undelete` brings them back on a versioned bucket, and `nuthatch node restore-trash` \
                 on the built-in storage"
            ),
        ),
        Err(error) => error,
    }
}

/// The number of denied commits after which the storage is assumed to deny all.
const REFUSED_MAX: usize = 64;

/// Extracts a value from the client's newest readable commit.
async fn from_newest<T, E: std::error::Error + Send + Sync + 'static>(
    objects: &StoredObjects,
    client: ClientId,
    commits: &[ObjectName],
    open: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<T, RepoError> {
    let mut failed = RepoError::from(Failure::new(Code::NotFound, "there is no commit"));
    let mut refused = 0;
    for name in commits.iter().rev() {
        let key = ObjectPrefix::Snapshot(client).object(*name);
        match repo::Objects::get(objects, &key, None).await {
            Ok(bytes) => match open(&bytes) {
                Ok(found) => return Ok(found),
                Err(error) => failed = RepoError::corrupt(format!("{key} cannot be read")).because(error),
            },
            // A single object may be denied because it is archived.
            Err(error) if error.kind == Kind::Denied && refused < REFUSED_MAX => {
                (failed, refused) = (error, refused + 1)
            }
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => failed = error,
            Err(error) => return Err(error),
        }
    }
    if failed.kind == Kind::Denied {
        return Err(failed);
    }
    Err(RepoError::corrupt("none of the client's snapshots can be read").because(failed))
}

/// A domain record sufficient for reading. Only orchestrators have the real chunking and compression settings.
fn domain(enrollment: &Enrollment, repository: RepositoryId, generation: u32) -> Domain {
    Domain {
        id: enrollment.domain,
        name: enrollment.domain.to_string(),
        repository,
        trust: Trust::Trusting,
        chunker: Chunker::default(),
        codec: Codec::default(),
        generation,
        more: Default::default(),
        index: Default::default(),
    }
}
