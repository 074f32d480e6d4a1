//! The client role: enrollment, backup, restore and verification.
//!
//! The edition of a configuration is the hash of its records, by which a long poll detects a change.
//!
//! Invariant: a client's domain and storage come from records that an admin of the newest keyset has signed, and that
//! are no older than any it has seen (I1).

pub mod agent;
mod backup;
mod configuration;
mod damage;
pub mod folder_grant;
pub mod identity;
mod local_link;
mod metered_upload;
pub mod policy;
pub(crate) mod read;
mod recovery_job;
pub mod runs;
pub mod self_test;
pub mod snapshots;
pub mod state;
mod ticketed_objects;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actors_net::{Endpoint, Link, Pace, any_port, link::Remedy, shared::Shared};
use env::Env;
use protocol::{
    failure::Failure,
    format::keys::IndexKeys,
    ids::{ClientId, Hash, RepositoryId},
    record::{Domain, Orchestrator, SignedRecord, Subject, Version},
    replicated::{Custody, Enrollment, SnapshotRecord},
    token::Welcome,
    wire,
};
use repo::{Context, Keys, RepoError};

pub(crate) use self::configuration::Configuration;
pub use self::{
    agent::{AgentDuties, AgentSettings, agent, is_scheduled},
    backup::{
        by_policy::PolicyRun,
        hooks::failed_dumps,
        lock::Contention,
        request::{BackupRequest, RetryPolicy},
        rewrite::{Affected, Refusal, RewritePlan, RewriteState, Rewritten},
    },
    identity::{
        enroll::enroll,
        kit::UsedStorages,
        profile::Profile,
        recovery::Recovery,
        recovery_token::{OpenedRing, TokenClient},
    },
    local_link::LocalLink,
    read::{
        Reader, RestoreRequest,
        from_storage::{RingOpener, StorageReader, StoredMachine, StoredMachines},
        guest::Guest,
        kit_reader::KitReader,
        local::LocalReader,
        running::{RestorePublisher, running_restore},
        shares::{NewShare, OwnShare},
    },
    state::formats::{LocalBackup, RecoveryJob},
};
use self::{
    configuration::Verified,
    policy::Followed,
    ticketed_objects::{TicketedObjects, UploadSettings},
};

/// The timeout for redeeming a token.
pub(crate) const REDEEM_TIMEOUT: Duration = Duration::from_secs(15);

/// The long-poll timeout: below the orchestrators' request limit, but long because each poll has a cost.
const WATCH_TIMEOUT: Duration = Duration::from_secs(50);

/// The advice shown when all orchestrators have moved.
const REMEDY: Remedy = Remedy {
    text: "run `nuthatch reconnect HOST:PORT` with the new address of any one. If they are lost, use `nuthatch restore \
           --from-storage` to read backups without them",
    rebuilt: "run `nuthatch reconnect HOST:PORT --accept-rebuild` with the address of its orchestrator. If the root \
              key had been rotated, the admin must then repeat `nuthatch cluster rotate-root`",
    read_saved: |disk| Profile::load(disk).ok()?.map(|profile| profile.trust()),
};

/// A machine that is enrolled.
pub struct Client {
    env: Env,
    profile: Profile,
    enrollment: Enrollment,
    welcome: Welcome,
    link: Link,
    /// The edition of the newest configuration that it has seen.
    seen: Hash,
    verified: Verified,
    /// The policy in that configuration.
    followed: Option<Arc<Followed>>,
    /// The key ring custody that orchestrators last confirmed.
    deposited: Shared<Option<Custody>>,
    locations: read::copies::Locations,
    /// `Some` if the last listing had no quorum, with the later snapshots that it is known to lack.
    isolation: Shared<Option<Vec<SnapshotRecord>>>,
}

/// The resource limits of a backup, a restore or a verification.
#[derive(Debug, Clone, Copy)]
pub struct JobLimits {
    /// The most memory for data in flight, in bytes. A run also keeps within a share of the machine's memory.
    pub memory_bytes: usize,
    /// Requests to the storage at the same time, or `None` to find the best number. A policy can bound it.
    pub transfers: Option<usize>,
}

impl Default for JobLimits {
    fn default() -> Self {
        Self { memory_bytes: protocol::limits::MEMORY_BYTES_MAX, transfers: None }
    }
}

/// The parts of a configuration that an operation requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Enough to read, so that a lost or too new policy cannot block a restore.
    Storage,
    Policy,
}

impl Client {
    /// Opens the client of this data directory. Connects when it is first needed; the
    /// pace says how soon it must notice that an orchestrator is gone.
    pub fn open(env: &Env, pace: Pace) -> Result<Self, Failure> {
        let (profile, enrollment, welcome) = Profile::enrolled(&*env.disk)?;
        let trust = profile.trust();
        let endpoint = Endpoint::bind(env, &profile.identity(), any_port(&trust.addresses), false)?;
        let link = Link::new(env, endpoint, trust, pace, REMEDY);
        let locations = read::copies::Locations::new(env, link.clone());
        Ok(Self {
            env: env.clone(),
            profile,
            enrollment,
            welcome,
            link,
            seen: Hash([0; 32]),
            verified: Verified::default(),
            followed: None,
            deposited: Shared::new(None),
            locations,
            isolation: Shared::new(None),
        })
    }

    /// Finds an orchestrator at a new address, saves the address and returns the orchestrator.
    #[env::boxed]
    pub async fn reconnect(env: &Env, address: &str) -> Result<Orchestrator, Failure> {
        let mut client = Self::open(env, Pace::Busy)?;
        let orchestrator = client.link.find(address).await;
        if orchestrator.is_ok() {
            // Try to learn the other addresses. Otherwise the next command does.
            let _ = tokio::time::timeout(configuration::TIMEOUT, client.refresh()).await;
        }
        client.close().await?;
        orchestrator
    }

    /// This machine's enrollment in the ledger.
    pub fn enrollment(&self) -> &Enrollment {
        &self.enrollment
    }

    /// Whether this machine has got other keys since this was opened.
    pub fn is_replaced(&self) -> bool {
        self.profile.is_replaced(&*self.env.disk)
    }

    /// The version of each record in use.
    pub fn works_by(&self) -> &BTreeMap<Subject, Version> {
        self.profile.works_by()
    }

    /// The most recently fetched policy.
    pub fn followed(&self) -> Option<Arc<Followed>> {
        self.followed.clone()
    }

    /// Its connection to the orchestrators.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Closes the connection, and saves the orchestrators' addresses and keys.
    #[env::boxed]
    pub async fn close(mut self) -> Result<(), Failure> {
        self.link.close().await;
        self.keep_trust();
        Ok(())
    }

    /// Saves the profile. Errors are only logged: a full disk must not fail a restore or a committed backup.
    fn keep_profile(&mut self) {
        if let Err(error) = self.profile.merge_and_save(&*self.env.disk) {
            tracing::warn!(%error, "cannot save the orchestrators' addresses and keys; check whether the disk is full");
        }
    }

    /// Builds the context for operations that read a client's snapshots or write this client's.
    fn context(
        &self,
        configuration: &Configuration,
        (owner, repository): (&ClientId, &RepositoryId),
        upload_settings: Option<UploadSettings>,
    ) -> Result<Context, RepoError> {
        let keys = self.keys_with(configuration, (owner, repository), &self.welcome.index)?;
        let storage = configuration.storage_of(repository)?;
        let ticketed = self.locations.store(storage)?;
        let objects = TicketedObjects::new(&self.env, self.link.clone(), ticketed, storage.repository, upload_settings);
        Ok(Context::new(&self.env, Arc::new(objects.bounded_by(configuration)), Arc::new(keys)))
    }

    fn keys(&self, configuration: &Configuration, owner: &ClientId) -> Result<Keys, RepoError> {
        self.keys_with(configuration, (owner, &configuration.storage.repository), &self.welcome.index)
    }

    /// Builds the keys for a client and repository, with additional index keys.
    fn keys_with(
        &self,
        configuration: &Configuration,
        (owner, repository): (&ClientId, &RepositoryId),
        extra_index_keys: &IndexKeys,
    ) -> Result<Keys, RepoError> {
        let mut index = self.welcome.index.clone();
        index.add(extra_index_keys);
        let unknown = || RepoError::invalid(format!("this machine has no keys for client {}", owner.short()));
        let domain = Domain { repository: *repository, ..configuration.domain.clone() };
        let former = self.profile.former_identities();
        if let Some(author) = self.profile.author(owner) {
            let stored_key = self.stored_key(configuration, &author)?;
            let keys = Keys::with_former(domain, author, &self.welcome.generations, index, former)?;
            return Ok(keys.with_stored_key(stored_key));
        }
        let inherited = former.iter().find(|former| former.client == *owner).ok_or_else(unknown)?;
        let mut welcome = self.welcome.clone();
        welcome.index = index;
        Keys::of_former(domain, &welcome, inherited)
    }

    /// Fetches and verifies the configuration, and saves the orchestrators' addresses and keys.
    #[env::boxed]
    pub async fn refresh(&mut self) -> Result<(), Failure> {
        self.configure().await?;
        self.keep_trust();
        Ok(())
    }

    /// Long-polls for a changed configuration, and applies it as `refresh_configuration` does. Returns whether there
    /// was one. Makes one attempt; on `Retry` another orchestrator can be tried.
    pub async fn watch(&mut self) -> Result<bool, Failure> {
        let link = &self.link;
        let this = &*self;
        let watched = link.once(|peer| async move {
            let records = peer.call(wire::Watch { seen: this.seen }, WATCH_TIMEOUT).await?;
            records.map(|signed| this.read_answer(signed, Need::Policy)).transpose()
        });
        let Some((configuration, edition)) = watched.await? else { return Ok(false) };
        self.take_over(&configuration, edition)?;
        self.keep_trust();
        Ok(true)
    }

    /// Saves the link's trust anchors in the profile, if they have changed.
    fn keep_trust(&mut self) {
        if self.profile.learn(self.link.trust()) {
            self.keep_profile();
        }
    }

    /// Fetches and verifies the configuration and new domain secrets. Fails over if the answer is stale or forged.
    async fn configure(&mut self) -> Result<Configuration, Failure> {
        self.configure_for(Need::Policy).await
    }

    /// Fetches, verifies and applies the configuration and new domain secrets. `need` says whether an unusable policy
    /// is an error.
    async fn configure_for(&mut self, need: Need) -> Result<Configuration, Failure> {
        let (configuration, edition, index_keys) = self.fetch_configuration(need).await?;
        if let Some(index_keys) = index_keys {
            self.welcome.index.add(&index_keys);
            configuration.add_generations(
                self.enrollment.client,
                &self.profile.identity().sealing(),
                &mut self.welcome,
            );
        }
        self.take_over(&configuration, edition)?;
        Ok(configuration)
    }

    /// Fetches the configuration, its edition and any new index keys, without applying them.
    async fn fetch_configuration(&self, need: Need) -> Result<(Configuration, Hash, Option<IndexKeys>), Failure> {
        let fetched = self.link.exchange(|peer| async move {
            let signed = peer.call(wire::Configure {}, configuration::TIMEOUT).await?;
            let (mut configuration, edition) = self.read_answer(signed, need)?;
            let is_ahead = configuration.is_ahead_of(&self.welcome);
            let index = if is_ahead { Some(configuration.ask_secrets(&peer).await?) } else { None };
            Ok((configuration, edition, index))
        });
        fetched.await
    }

    /// Verifies a received configuration, and returns it with its edition.
    fn read_answer(&self, signed: Vec<SignedRecord>, need: Need) -> Result<(Configuration, Hash), Failure> {
        let edition = wire::Watch::edition(&signed);
        let read = || {
            let mut configuration = Configuration::of_client(
                signed,
                &self.verified,
                &self.link.trust(),
                &self.enrollment,
                self.env.clock.now(),
            )?;
            Arc::make_mut(&mut configuration.followed).layers.system = self.env.files.system();
            // A connection may outlive every orchestrator that it began with.
            self.link.learn(&configuration.records)?;
            configuration.policy_failure =
                self.profile.check_floors(&configuration.versions()).err().or(configuration.policy_failure);
            if need == Need::Policy
                && let Some(failure) = &configuration.policy_failure
            {
                return Err(failure.clone());
            }
            // The versions now omit a policy that has failed, so this refuses only an older domain or storage.
            self.profile.check_floors(&configuration.versions()).map(|()| (configuration, edition))
        };
        read().map_err(|failure: Failure| Failure::retry(failure.message))
    }

    /// Applies a configuration. Older versions are rejected from now on.
    fn take_over(&mut self, configuration: &Configuration, edition: Hash) -> Result<(), Failure> {
        let has_new_versions = self.profile.raise_floors(&configuration.versions())?;
        let has_new_secrets =
            self.profile.welcome.replace(self.welcome.clone()).is_none_or(|before| before != self.welcome);
        if self.profile.learn(self.link.trust()) || has_new_versions || has_new_secrets {
            self.keep_profile();
        }
        self.verified.clone_from(&configuration.verified);
        if configuration.policy_failure.is_none() {
            self.seen = edition;
            self.followed = Some(configuration.followed.clone());
        }
        Ok(())
    }
}
