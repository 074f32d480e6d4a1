//! The client role: enrollment, backup, restore and verification.
//!
//! The edition of a configuration is the hash of its records, by which a long poll detects a change.
//!
//! Invariant: a client's domain and storage come from records that an admin of the newest keyset has signed, and that
//! are no older than any it has seen (I1).
//!
//! # Modules
//!
//! Dependencies run one way. Each module may add methods to `Client`, and only the crate's root imports `agent`.
//!
//! ```text
//! state, policy, throttle, configuration ◀── runs ◀── identity, damage, read, snapshots ◀── backup ◀── agent
//! ```
//!
//! - `state` declares the files of the data directory with their formats.
//! - `runs` is the record of runs, and builds the status report.
//! - `identity` has the keys, enrollment and recovery. `identity/rebuilt` lets the machine's owner trust a cluster that
//!   was rebuilt from a backup older than the machine's trust anchors.
//! - `backup` and `read` run the operations of `repo`. `read/from_storage` reads without orchestrators, also with the
//!   recovery key. `read/kit_reader` reads another client with its kit or a token, and `read/local` reads a user's own
//!   files through the agent.
//! - `ticketed_objects` reads and writes objects with tickets, and `throttle` limits transfers to the policy's rate.
//! - `damage` reports damaged objects.
//! - `snapshots` resolves `latest`, id prefixes and `SNAPSHOT:PATH` over any reader to a `SelectedSnapshot`, and lists
//!   snapshots with their state. The rules are in `control::snapshots`.
//! - `snapshots/state` finds the snapshots that make up a machine at one moment, and `snapshots/folder` applies that to
//!   a restore. `snapshots/catalog` keeps many snapshots open for `find`, `mount` and `web`.
//! - `recovery_job` is the state of an unfinished `recover --to`, which fixes the snapshots that each run of it reads.
//!   The client reports it until it ends, so those snapshots do not expire.
//! - `agent` is the background process with its scheduler.
//! - `agent/local` and `local_link` are the two ends of the socket on which the agent answers the machine's users. The
//!   rules are in `control::local_users`.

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
#[cfg(test)]
mod tests;
mod throttle;
mod ticketed_objects;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actors_net::{
    ClusterLink, KeepAlivePace, QuicEndpoint, link::ReconnectAdvice, shared::SingleWriter, wildcard_address_for,
};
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
use repo::{RepoContext, RepoError, RepoKeys};

pub(crate) use self::configuration::ClientConfiguration;
pub use self::{
    agent::{AgentDuties, AgentSettings, agent, is_scheduled},
    backup::{
        by_policy::PolicyRun,
        hooks::failed_dumps,
        lock::LockContention,
        request::{BackupRequest, RetryPolicy},
        rewrite::{AffectedSnapshot, RewriteOutcome, RewritePlan, RewriteRefusal, RewriteState},
    },
    identity::{
        enroll::enroll,
        kit::UsedStorages,
        profile::ClientProfile,
        recovery::ClientRecovery,
        recovery_token::{DecryptedRing, TokenClient},
    },
    local_link::LocalLink,
    read::{
        RestoreRequest, SnapshotReader,
        download_limit::DownloadLimit,
        from_storage::{RingOpener, StorageReader, StoredMachine, StoredMachines},
        guest::ShareReader,
        kit_reader::KitReader,
        local::LocalReader,
        running::{RestorePublisher, running_restore},
        shares::{NewShare, OwnShare},
        space::SpaceCheck,
    },
    state::formats::{LocalBackupProgress, UnfinishedRecovery},
};
use self::{
    configuration::VerifiedHashes,
    policy::SignedPolicy,
    ticketed_objects::{TicketedObjects, UploadSettings},
};

/// The timeout for redeeming a token.
pub(crate) const REDEEM_TIMEOUT: Duration = Duration::from_secs(15);

/// The long-poll timeout: below the orchestrators' request limit, but long because each poll has a cost.
const WATCH_TIMEOUT: Duration = Duration::from_secs(50);

/// The advice shown when all orchestrators have moved.
const REMEDY: ReconnectAdvice = ReconnectAdvice {
    after_move: "run `nuthatch reconnect HOST:PORT` with the new address of any one. If they are lost, use `nuthatch restore \
           --from-storage` to read backups without them",
    after_rebuild: "run `nuthatch reconnect HOST:PORT --accept-rebuild` with the address of its orchestrator. If the root \
              key had been rotated, the admin must then repeat `nuthatch cluster rotate-root`. If the server was \
              rolled back instead, `nuthatch status` on it names the next step",
    read_saved_trust: |disk| ClientProfile::load(disk).ok()?.map(|profile| profile.trust()),
};

/// A machine that is enrolled.
pub struct Client {
    env: Env,
    profile: ClientProfile,
    enrollment: Enrollment,
    welcome: Welcome,
    link: ClusterLink,
    /// The edition of the newest configuration that it has seen.
    seen_edition: Hash,
    verified_hashes: VerifiedHashes,
    /// The policy in that configuration.
    policy: Option<Arc<SignedPolicy>>,
    /// Whether it has refused an older version of a record since it last fetched the configuration.
    has_refused_version: SingleWriter<bool>,
    /// The monotonic time at which it last reported that.
    outdated_server_reported_at: Option<Duration>,
    /// The key ring custody that orchestrators last confirmed.
    deposited_custody: SingleWriter<Option<Custody>>,
    locations: read::copies::StorageLocations,
    /// `Some` if the last listing had no quorum, with the later snapshots that it is known to lack.
    unreplicated_snapshots: SingleWriter<Option<Vec<SnapshotRecord>>>,
}

/// The resource limits of a backup, a restore or a verification.
#[derive(Debug, Clone, Copy)]
pub struct ResourceLimits {
    /// The most memory for data in flight, in bytes. A run also keeps within a share of the machine's memory.
    pub memory_bytes: usize,
    /// Requests to the storage at the same time, or `None` to find the best number. A policy can bound it.
    pub transfers: Option<usize>,
    /// The limit on the rate at which a restore or a verification downloads.
    pub download: Option<DownloadLimit>,
}

impl ResourceLimits {
    /// The limits of the checks and restores that the agent runs.
    fn of_agent() -> Self {
        Self { download: Some(DownloadLimit::OfPolicy), ..Self::default() }
    }
}

impl Default for ResourceLimits {
    fn default() -> Self {
        Self { memory_bytes: protocol::limits::MEMORY_BYTES_MAX, transfers: None, download: None }
    }
}

/// The parts of a configuration that an operation requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfigurationNeed {
    /// Enough to read, so that a lost or too new policy cannot block a restore.
    Storage,
    Policy,
}

impl Client {
    /// Opens the client of this data directory. Connects when it is first needed; the
    /// pace says how soon it must notice that an orchestrator is gone.
    pub fn open(env: &Env, pace: KeepAlivePace) -> Result<Self, Failure> {
        let (profile, enrollment, welcome) = ClientProfile::load_enrolled(&*env.disk)?;
        let trust = profile.trust();
        let endpoint = QuicEndpoint::bind(env, &profile.identity(), wildcard_address_for(&trust.addresses), false)?;
        let link = ClusterLink::new(env, endpoint, trust, pace, REMEDY);
        let locations = read::copies::StorageLocations::new(env, link.clone());
        Ok(Self {
            env: env.clone(),
            profile,
            enrollment,
            welcome,
            link,
            seen_edition: Hash([0; 32]),
            verified_hashes: VerifiedHashes::default(),
            policy: None,
            has_refused_version: SingleWriter::new(false),
            outdated_server_reported_at: None,
            deposited_custody: SingleWriter::new(None),
            locations,
            unreplicated_snapshots: SingleWriter::new(None),
        })
    }

    /// Finds an orchestrator at a new address, saves the address and returns the orchestrator.
    #[env::boxed]
    pub async fn reconnect(env: &Env, address: &str) -> Result<Orchestrator, Failure> {
        let mut client = Self::open(env, KeepAlivePace::Busy)?;
        let orchestrator = client.link.find_orchestrator_at(address).await;
        if orchestrator.is_ok() {
            // Try to learn the other addresses. Otherwise the next command does.
            let _ = tokio::time::timeout(configuration::FETCH_TIMEOUT, client.refresh_configuration()).await;
        }
        client.close().await?;
        orchestrator
    }

    /// This machine's enrollment in the ledger.
    pub fn enrollment(&self) -> &Enrollment {
        &self.enrollment
    }

    /// Whether this machine has got other keys since this was opened.
    pub fn are_keys_replaced(&self) -> bool {
        self.profile.are_keys_replaced(&*self.env.disk)
    }

    /// The version of each record in use.
    pub fn version_floors(&self) -> &BTreeMap<Subject, Version> {
        self.profile.version_floors()
    }

    /// The most recently fetched policy.
    pub fn signed_policy(&self) -> Option<Arc<SignedPolicy>> {
        self.policy.clone()
    }

    /// Its connection to the orchestrators.
    pub fn link(&self) -> &ClusterLink {
        &self.link
    }

    /// Closes the connection, and saves the orchestrators' addresses and keys.
    #[env::boxed]
    pub async fn close(mut self) -> Result<(), Failure> {
        self.link.close().await;
        self.save_trust();
        Ok(())
    }

    /// Saves the profile. Errors are only logged: a full disk must not fail a restore or a committed backup.
    fn save_profile(&mut self) {
        if let Err(error) = self.profile.merge_and_save(&*self.env.disk) {
            tracing::warn!(%error, "cannot save the orchestrators' addresses and keys; check whether the disk is full");
        }
    }

    /// Builds the context for operations that read a client's snapshots or write this client's.
    fn repo_context(
        &self,
        configuration: &ClientConfiguration,
        (owner, repository): (&ClientId, &RepositoryId),
        upload_settings: Option<UploadSettings>,
    ) -> Result<RepoContext, RepoError> {
        let keys = self.repo_keys_with(configuration, (owner, repository), &self.welcome.index)?;
        let storage = configuration.storage_of(repository)?;
        let ticketed = self.locations.open_store(storage)?;
        let objects = TicketedObjects::new(&self.env, self.link.clone(), ticketed, storage.repository, upload_settings);
        Ok(RepoContext::new(&self.env, Arc::new(objects.with_transfer_limit(configuration)), Arc::new(keys)))
    }

    fn repo_keys(&self, configuration: &ClientConfiguration, owner: &ClientId) -> Result<RepoKeys, RepoError> {
        self.repo_keys_with(configuration, (owner, &configuration.storage.repository), &self.welcome.index)
    }

    /// Builds the keys for a client and repository, with additional index keys.
    fn repo_keys_with(
        &self,
        configuration: &ClientConfiguration,
        (owner, repository): (&ClientId, &RepositoryId),
        extra_index_keys: &IndexKeys,
    ) -> Result<RepoKeys, RepoError> {
        let mut index = self.welcome.index.clone();
        index.add_missing(extra_index_keys);
        let unknown = || RepoError::invalid(format!("this machine has no keys for client {}", owner.short()));
        let domain = Domain { repository: *repository, ..configuration.domain.clone() };
        let former = self.profile.former_identities();
        if let Some(author) = self.profile.author(owner) {
            let stored_key = self.encrypt_ring_key(configuration, &author)?;
            let keys = RepoKeys::with_former(domain, author, &self.welcome.generations, index, former)?;
            return Ok(keys.with_stored_key(stored_key));
        }
        let inherited = former.iter().find(|former| former.client == *owner).ok_or_else(unknown)?;
        let mut welcome = self.welcome.clone();
        welcome.index = index;
        RepoKeys::of_former(domain, &welcome, inherited)
    }

    /// Fetches and verifies the configuration, and saves the orchestrators' addresses and keys.
    #[env::boxed]
    pub async fn refresh_configuration(&mut self) -> Result<(), Failure> {
        self.configure().await?;
        self.save_trust();
        Ok(())
    }

    /// Long-polls for a changed configuration, and applies it as `refresh_configuration` does. Returns whether there
    /// was one. Makes one attempt; on `Retry` another orchestrator can be tried.
    pub async fn watch_configuration(&mut self) -> Result<bool, Failure> {
        let link = &self.link;
        let this = &*self;
        let watched = link.attempt_once(|peer| async move {
            let records = peer.call(wire::Watch { seen: this.seen_edition }, WATCH_TIMEOUT).await?;
            records.map(|signed| this.verify_configuration(signed, ConfigurationNeed::Policy)).transpose()
        });
        let Some((configuration, edition)) = watched.await? else { return Ok(false) };
        self.apply_configuration(&configuration, edition).await?;
        self.save_trust();
        Ok(true)
    }

    /// Saves the link's trust anchors in the profile, if they have changed.
    fn save_trust(&mut self) {
        if self.profile.update_trust(self.link.trust()) {
            self.save_profile();
        }
    }

    /// Fetches and verifies the configuration and new domain secrets. Fails over if the answer is stale or forged.
    async fn configure(&mut self) -> Result<ClientConfiguration, Failure> {
        self.configure_for(ConfigurationNeed::Policy).await
    }

    /// Fetches, verifies and applies the configuration and new domain secrets. `need` says whether an unusable policy
    /// is an error.
    async fn configure_for(&mut self, need: ConfigurationNeed) -> Result<ClientConfiguration, Failure> {
        self.has_refused_version.write(|has_refused| *has_refused = false);
        let fetched = self.fetch_configuration(need).await;
        let is_usable = fetched.as_ref().is_ok_and(|(configuration, ..)| configuration.policy_failure.is_none());
        let has_refused_keyset = fetched.as_ref().is_err_and(control::advice::sentences::is_outdated_cluster);
        let has_refused = has_refused_keyset || *self.has_refused_version.read();
        if has_refused && !is_usable {
            self.report_outdated_server().await;
        }

        let (configuration, edition, index_keys) = fetched?;
        if let Some(index_keys) = index_keys {
            self.welcome.index.add_missing(&index_keys);
            configuration.add_generations(
                self.enrollment.client,
                &self.profile.identity().decryption_key(),
                &mut self.welcome,
            );
        }
        self.apply_configuration(&configuration, edition).await?;
        Ok(configuration)
    }

    /// Fetches the configuration, its edition and any new index keys, without applying them.
    async fn fetch_configuration(
        &self,
        need: ConfigurationNeed,
    ) -> Result<(ClientConfiguration, Hash, Option<IndexKeys>), Failure> {
        let fetched = self.link.with_failover(|peer| async move {
            let signed = peer.call(wire::Configure {}, configuration::FETCH_TIMEOUT).await?;
            let (mut configuration, edition) = self.verify_configuration(signed, need)?;
            let is_ahead = configuration.has_newer_secrets_than(&self.welcome);
            let index = if is_ahead { Some(configuration.fetch_secrets(&peer).await?) } else { None };
            Ok((configuration, edition, index))
        });
        fetched.await
    }

    /// Verifies a received configuration, and returns it with its edition.
    fn verify_configuration(
        &self,
        signed: Vec<SignedRecord>,
        need: ConfigurationNeed,
    ) -> Result<(ClientConfiguration, Hash), Failure> {
        let edition = wire::Watch::edition(&signed);
        let read = || {
            let mut configuration = ClientConfiguration::of_client(
                signed,
                &self.verified_hashes,
                &self.link.trust(),
                &self.enrollment,
                self.env.clock.now(),
            )?;
            Arc::make_mut(&mut configuration.policy).layers.system = self.env.files.system();
            // A connection may outlive every orchestrator that it began with.
            self.link.learn_records(&configuration.records)?;
            if let Err(refusal) = self.profile.check_floors(&configuration.record_versions()) {
                self.has_refused_version.write(|has_refused| *has_refused = true);
                configuration.policy_failure = Some(refusal);
            }
            if need == ConfigurationNeed::Policy
                && let Some(failure) = &configuration.policy_failure
            {
                return Err(failure.clone());
            }
            // The versions now omit a policy that has failed, so this refuses only an older domain or storage.
            self.profile.check_floors(&configuration.record_versions()).map(|()| (configuration, edition))
        };
        read().map_err(|failure: Failure| Failure::retry(failure.message))
    }

    /// Applies a configuration. Older versions are rejected from now on.
    async fn apply_configuration(&mut self, configuration: &ClientConfiguration, edition: Hash) -> Result<(), Failure> {
        let has_new_versions = self.profile.raise_floors(&configuration.record_versions())?;
        let has_new_secrets =
            self.profile.welcome.replace(self.welcome.clone()).is_none_or(|before| before != self.welcome);
        if self.profile.update_trust(self.link.trust()) || has_new_versions || has_new_secrets {
            self.save_profile();
        }
        self.verified_hashes.clone_from(&configuration.verified);
        if configuration.policy_failure.is_none() {
            self.seen_edition = edition;
            self.policy = Some(configuration.policy.clone());
            self.record_followed_policy(&configuration.policy).await;
        }
        Ok(())
    }
}
