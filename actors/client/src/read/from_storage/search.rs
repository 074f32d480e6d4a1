//! Finds a client's commits in a storage, decrypts them with its keys, and orders them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use control::commits::chain::{ClassifiedCommits, DateEvidence};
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
    record::{Chunker, Codec, Domain, Storage, Trust},
    replicated::{Enrollment, SnapshotRecord},
    token::Welcome,
};
use repo::{RepoContext, RepoError, RepoErrorKind, RepoKeys};

use super::{
    objects::StoredObjects,
    rings::{CommitKeys, RingOpener},
    selection::{CommitChoice, CommitSelection},
};
use crate::{
    ClientProfile,
    identity::{clone_detection::CloneDetectionState, profile::MachineKeys},
    read::record_of_snapshot,
};

/// The secrets with which a reader finds and decrypts commits.
pub(super) enum ReaderSecrets {
    /// A secret that opens the key rings in the commits of one of these clients.
    Rings { opener: RingOpener, clients: Vec<ClientId> },
    /// The client's own keys.
    Own(Box<OwnKeys>),
}

/// The contents of a client's data directory that a reader needs.
pub(super) struct OwnKeys {
    pub profile: ClientProfile,
    pub enrollment: Enrollment,
    pub welcome: Welcome,
    pub clone_state: CloneDetectionState,
}

/// The result of a search.
#[derive(Default)]
pub(super) struct FoundCommits {
    /// The context for reading each commit.
    pub contexts: BTreeMap<ObjectName, RepoContext>,
    pub chain: ClassifiedCommits,
    /// Commits that cannot be read, and why.
    pub damaged: Vec<(ObjectKey, RepoError)>,
    /// Intact commits that the chain has left behind, and whose keys the cluster has lost with them.
    pub orphaned: Vec<ObjectKey>,
    /// The commits that were made after the recovery kit was replaced.
    pub under_newer_keys: BTreeSet<ObjectName>,
    /// Snapshots that a prune record names. They are left out of the chain, and can still be read by their ids.
    pub purged: Vec<SnapshotRecord>,
    /// The other commits that a prune record names, which have not been read.
    pub skipped: Vec<ObjectName>,
}

/// One pass over the commits that a selection chooses.
pub(super) struct CommitSearch<'a> {
    env: &'a Env,
    storage: &'a Storage,
    pub objects: &'a Arc<StoredObjects>,
    pub selection: &'a mut CommitSelection,
    pub found: FoundCommits,
    dates: DateEvidence,
    /// Whether a skipped commit could have a missing key, or change the order of the snapshots.
    needs_skipped_commits: bool,
}

impl<'a> CommitSearch<'a> {
    pub fn new(
        env: &'a Env,
        storage: &'a Storage,
        objects: &'a Arc<StoredObjects>,
        selection: &'a mut CommitSelection,
    ) -> Self {
        let dates = DateEvidence { now: env.clock.now(), ..DateEvidence::default() };
        Self { env, storage, objects, selection, found: FoundCommits::default(), dates, needs_skipped_commits: false }
    }

    /// Searches the chosen commits, and then all of them if skipping may have changed the result.
    pub async fn run(mut self, secrets: &ReaderSecrets) -> Result<FoundCommits, RepoError> {
        let searched = self.search(secrets).await;
        let may_differ = match &searched {
            Ok(()) => self.needs_skipped_commits,
            Err(error) => matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::Invalid),
        };
        if may_differ && !self.found.skipped.is_empty() {
            tracing::info!("the unpurged commits leave keys or their order in doubt, so all commits are read");
            self.selection.want_all();
            self.found = FoundCommits::default();
            self.search(secrets).await?;
        } else {
            searched?;
        }
        self.set_aside_orphans();
        self.hide_purged().await;
        Ok(self.found)
    }

    async fn search(&mut self, secrets: &ReaderSecrets) -> Result<(), RepoError> {
        match secrets {
            ReaderSecrets::Rings { opener, clients } => Box::pin(self.read_with_rings(opener, clients)).await,
            ReaderSecrets::Own(keys) => Box::pin(self.read_with_own_keys(keys)).await,
        }
    }

    /// Reads the snapshots of the first of `clients` whose key rings open, and those of its former identities.
    async fn read_with_rings(&mut self, opener: &RingOpener, clients: &[ClientId]) -> Result<(), RepoError> {
        let mut last_error = None;
        for client in clients {
            match self.open_rings(opener, *client).await {
                Ok((CommitKeys { groups, merged_ring: merged, under_newer_keys: newer }, skipped)) => {
                    self.found.under_newer_keys = newer;
                    let mut commits = Vec::new();
                    for (keys, names) in groups {
                        commits.extend(self.read_commits(keys, &names).await?);
                    }
                    self.found.chain = self.order_commits(commits, &skipped);
                    return self
                        .prepend_former(&merged.former_identities(), &merged.domain, &merged.domain_secrets())
                        .await;
                }
                // Others may have ids that begin like this one's.
                Err(error) => last_error = Some(error),
            }
        }
        const TYPO: &str = "if you typed the kit, compare each word with your written copy";
        Err(match last_error {
            Some(error) if error.kind == RepoErrorKind::Corrupt => {
                let message = format!(
                    "this recovery kit decrypts none of its client's snapshots in the storage: {TYPO}. If the kit is \
                     new, use the previous kit for older snapshots"
                );
                RepoError::new(RepoErrorKind::Corrupt, message).because(error)
            }
            Some(error) => error,
            None => {
                let what_is_missing = format!(
                    "no snapshot of client {}..., to which this recovery kit belongs: {TYPO}. A copy of a storage \
                     must include its directory `client`",
                    opener.client_prefix()
                );
                no_commits_error(self.objects, self.storage, &what_is_missing).await
            }
        })
    }

    /// The keys in the rings of a client's chosen commits, and the commits that are skipped.
    async fn open_rings(
        &mut self,
        opener: &RingOpener,
        client: ClientId,
    ) -> Result<(CommitKeys, Vec<ObjectName>), RepoError> {
        let commits = self.selection.list_commits(client).await?;
        let choice = match opener.newest_ring(self.objects, client, &commits).await? {
            Some((lease, ring)) => self.selection.choose(client, ring.domain.id, commits, lease).await?,
            None => CommitChoice::all(commits),
        };
        self.found.skipped.extend(&choice.skipped);
        Ok((opener.keys_for_commits(self.objects, client, &choice.to_read).await?, choice.skipped))
    }

    /// Reads the snapshots of all of this machine's identities. It is no error if only some of them have commits.
    async fn read_with_own_keys(&mut self, keys: &OwnKeys) -> Result<(), RepoError> {
        let OwnKeys { profile, enrollment, welcome, clone_state } = keys;
        let mut not_found = None;
        for own in profile.all_keys() {
            let client = own.client();
            let commits = match self.list_commits(client).await {
                Ok(commits) => commits,
                // One of this machine's client ids may have no commits.
                Err(error) if error.kind == RepoErrorKind::NotFound => {
                    not_found = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };

            let mut chain = self.read_own_chain(keys, own, commits).await?;
            if client != profile.client() {
                // Another machine has kept this former client id.
                let until = enrollment.former.filter(|former| former.client == client).map(|former| former.until);
                let is_own = |snapshot: &SnapshotRecord| {
                    until.is_none_or(|until| snapshot.commit.lease < until) && clone_state.made_snapshot(snapshot)
                };
                chain.snapshots.retain(is_own);
                chain.unaccepted.retain(is_own);
                chain.missing_sequences.clear();
            }
            self.found.chain.snapshots.extend(chain.snapshots);
            self.found.chain.unaccepted.extend(chain.unaccepted);
            self.found.chain.missing_sequences.extend(chain.missing_sequences);
        }

        let domain = domain_for_reading(enrollment, self.storage.repository, welcome.newest_generation());
        self.prepend_former(&profile.inherited_identities(), &domain, welcome).await?;
        match not_found {
            Some(error) if self.found.contexts.is_empty() => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the commits of one of this machine's client ids, and puts them in order.
    async fn read_own_chain(
        &mut self,
        keys: &OwnKeys,
        machine_keys: &MachineKeys,
        commits: Vec<ObjectName>,
    ) -> Result<ClassifiedCommits, RepoError> {
        let OwnKeys { enrollment, welcome, .. } = keys;
        let client = machine_keys.client();
        let author = machine_keys.author();
        let key_certificate = KeyCertificate::verify(&author.key_certificate).map_err(Failure::from)?;
        let open = |commit: &[u8]| CommitObject::verify(commit, &key_certificate.commit_keys());
        let keys_as_of = |commit: &CommitBody| {
            // These keys may be an old copy, which lacks the newer secrets of the domain.
            let mut secrets = welcome.clone();
            if let Ok(ring) = key_certificate.unwrap_ring(&author.ring_key, &commit.ring.0) {
                secrets.add_missing(&ring.domain_secrets());
            }
            // The signed commit names the repository, so the storage's marker is not needed.
            let domain = domain_for_reading(enrollment, commit.repository, secrets.newest_generation());
            RepoKeys::new(domain, machine_keys.author(), &secrets.generations, secrets.index.clone())
        };

        let last = open_newest_commit(self.objects, client, &commits, open).await?;
        let choice = self.selection.choose(client, enrollment.domain, commits, last.lease).await?;
        self.found.skipped.extend(&choice.skipped);
        let records = self.read_commits(keys_as_of(&last)?, &choice.to_read).await?;
        let chain = self.order_commits(records, &choice.skipped);

        // After a rollback, the last lease is not the newest, and its key ring may lack secrets.
        if let Some(newest) = chain.snapshots.last().filter(|newest| newest.commit.lease != last.lease) {
            let commit = open_newest_commit(self.objects, client, &[newest.commit.object], open).await?;
            let context = RepoContext::new(self.env, self.objects.clone(), Arc::new(keys_as_of(&commit)?));
            let later = chain.snapshots.iter().rev().take_while(|snapshot| snapshot.commit.lease != last.lease);
            self.found.contexts.extend(later.map(|snapshot| (snapshot.commit.object, context.clone())));
        }
        Ok(chain)
    }

    /// The names of the client's commits.
    async fn list_commits(&mut self, client: ClientId) -> Result<Vec<ObjectName>, RepoError> {
        let names = self.selection.list_commits(client).await?;
        if !names.is_empty() {
            return Ok(names);
        }
        let what_is_missing = format!(
            "no snapshot of client {client}: either these are the wrong keys, or the client never backed up to this \
             storage"
        );
        Err(no_commits_error(self.objects, self.storage, &what_is_missing).await)
    }

    /// Reads commits with these keys, and keeps the keys for them.
    pub async fn read_commits(
        &mut self,
        keys: RepoKeys,
        commits: &[ObjectName],
    ) -> Result<Vec<SnapshotRecord>, RepoError> {
        let client = keys.client();
        let context = RepoContext::new(self.env, self.objects.clone(), Arc::new(keys));
        let mut records = Vec::new();
        for (object, snapshot_read) in commits.iter().zip(repo::load_snapshots(&context, commits).await) {
            self.found.contexts.insert(*object, context.clone());
            match snapshot_read {
                Ok(snapshot) => {
                    self.dates
                        .cluster_times
                        .extend(snapshot.manifest.lease_granted_at.map(|granted| (snapshot.id, granted)));
                    records.push(record_of_snapshot(snapshot));
                }
                Err(error)
                    if matches!(
                        error.kind,
                        RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid
                    ) =>
                {
                    self.note_damaged(client, *object, error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(records)
    }

    /// Records a commit that cannot be read, and whether the skipped commits might have the key that it lacks.
    fn note_damaged(&mut self, client: ClientId, object: ObjectName, error: RepoError) {
        let key = ObjectPrefix::Snapshot(client).object(object);
        if self.found.under_newer_keys.contains(&object) {
            self.found.damaged.push((key, RepoError::invalid("it needs newer keys than these")));
            return;
        }
        // If the commit is intact, it is the keys that are missing.
        let bytes = self.objects.cached_commit(&key);
        self.needs_skipped_commits |=
            bytes.is_some_and(|bytes| CommitBody::verify_self_certified(&bytes, &client).is_ok());
        self.found.damaged.push((key, error));
    }

    /// Orders one client's commits.
    pub fn order_commits(&mut self, commits: Vec<SnapshotRecord>, skipped: &[ObjectName]) -> ClassifiedCommits {
        self.needs_skipped_commits |= !skipped.is_empty() && !self.dates.agree_with_leases(&commits);
        ClassifiedCommits::with_skipped(commits, skipped, &self.dates)
    }

    /// Takes the orphaned commits out of the damaged ones. Commits are never deleted, so they would fail every later
    /// verification.
    fn set_aside_orphans(&mut self) {
        let FoundCommits { chain, damaged, orphaned, under_newer_keys: newer, .. } = &mut self.found;
        let is_left_behind = |key: &ObjectKey| {
            let ObjectPrefix::Snapshot(client) = key.prefix else { return false };
            let Some(bytes) = self.objects.cached_commit(key) else { return false };
            CommitBody::verify_self_certified(&bytes, &client)
                .is_ok_and(|(commit, _)| chain.has_left_behind(client, key.name.lease, commit.sequence))
        };
        let orphans = damaged.extract_if(.., |(key, error)| {
            let lacks_keys = error.kind == RepoErrorKind::Invalid && !newer.contains(&key.name);
            lacks_keys && is_left_behind(key)
        });
        orphaned.extend(orphans.map(|(key, _)| key));
    }

    /// Takes the snapshots that prune records name out of the chain.
    async fn hide_purged(&mut self) {
        let keys = self.found.contexts.values().map(|context| &context.keys);
        let owners: BTreeSet<_> = keys.map(|keys| (keys.domain().id, keys.client())).collect();
        for (domain, client) in owners {
            self.selection.search_prune_records(domain, client).await;
        }
        let FoundCommits { chain, purged, .. } = &mut self.found;
        purged.extend(chain.snapshots.extract_if(.., |snapshot| self.selection.is_purged(&snapshot.id)));
        purged.extend(chain.unaccepted.extract_if(.., |snapshot| self.selection.is_purged(&snapshot.id)));
    }
}

/// Builds an error that explains why no commits were found. `what_is_missing` completes the sentence "the location has
/// ...".
pub(super) async fn no_commits_error(objects: &StoredObjects, storage: &Storage, what_is_missing: &str) -> RepoError {
    let location = format!("{}/{}", storage.bucket, storage.prefix);
    let location = location.trim_end_matches('/');
    match objects.read_whole(MARKER, limits::MARKER_BYTES_MAX).await {
        Ok(_) => RepoError::new(RepoErrorKind::NotFound, format!("{location} has {what_is_missing}")),
        Err(error) if error.kind == RepoErrorKind::NotFound => RepoError::new(
            RepoErrorKind::NotFound,
            format!(
                "{location} holds no repository: use --prefix to name the part of the bucket that contains `client` and \
                 `domain`. If the prefix is right, the storage currently appears empty. If its objects were deleted, \
                 `nuthatch storage undelete` brings them back on a versioned bucket, and `nuthatch node restore-trash` \
                 on the built-in storage"
            ),
        ),
        Err(error) => error,
    }
}

/// The number of denied commits after which the storage is assumed to deny all.
const DENIED_MAX: usize = 64;

/// Extracts a value from the client's newest readable commit.
pub(super) async fn open_newest_commit<T, E: std::error::Error + Send + Sync + 'static>(
    objects: &StoredObjects,
    client: ClientId,
    commits: &[ObjectName],
    open: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<T, RepoError> {
    let mut last_error = RepoError::from(Failure::new(Code::NotFound, "there is no commit"));
    let mut denied_count = 0;
    for name in commits.iter().rev() {
        let key = ObjectPrefix::Snapshot(client).object(*name);
        match repo::RepoObjects::get(objects, &key, None).await {
            Ok(bytes) => match open(&bytes) {
                Ok(value) => return Ok(value),
                Err(error) => last_error = RepoError::corrupt(format!("{key} cannot be read")).because(error),
            },
            // A single object may be denied because it is archived.
            Err(error) if error.kind == RepoErrorKind::Denied && denied_count < DENIED_MAX => {
                last_error = error;
                denied_count += 1;
            }
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => last_error = error,
            Err(error) => return Err(error),
        }
    }
    if last_error.kind == RepoErrorKind::Denied {
        return Err(last_error);
    }
    Err(RepoError::corrupt("none of the client's snapshots can be read").because(last_error))
}

/// A domain record sufficient for reading. Only orchestrators have the real chunking and compression settings.
fn domain_for_reading(enrollment: &Enrollment, repository: RepositoryId, generation: u32) -> Domain {
    Domain {
        id: enrollment.domain,
        name: enrollment.domain.to_string(),
        repository,
        trust: Trust::Trusting,
        chunker: Chunker::default(),
        codec: Codec::default(),
        generation,
        escrow: None,
        is_removed: false,
        more: Default::default(),
        index: Default::default(),
    }
}
