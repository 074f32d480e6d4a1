//! The client role: enrollment, backup, restore and verification.
//!
//! Invariant: what a client works by - domain, storage - comes from records that
//! an admin of the newest keyset signed, no older than any it has seen (I1).

pub mod agent;
mod backup;
mod configuration;
mod damage;
pub mod identity;
pub mod policy;
pub(crate) mod read;
mod ticketed_objects;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use env::{Env, TicketedStore};
use protocol::{
    failure::Failure,
    format::keys::IndexKeys,
    ids::{ClientId, Hash, RepositoryId},
    record::{Domain, Orchestrator, SignedRecord, Storage, Subject, Version},
    replicated::{Custody, Enrollment},
    token::Welcome,
    wire,
};
use repo::{Context, Keys, RepoError};

pub(crate) use self::configuration::Configuration;
pub use self::{
    agent::{AgentDuties, AgentSettings, agent, is_scheduled},
    backup::{
        by_policy::PolicyRun,
        lock::Contention,
        request::{BackupRequest, RetryPolicy},
    },
    identity::{enroll::enroll, profile::Profile, recovery::Recovery},
    read::{
        Reader, RestoreRequest,
        from_storage::{RingOpener, StorageReader},
        guest::Guest,
        shares::{NewShare, OwnShare},
    },
};
use self::{
    configuration::Verified,
    policy::Followed,
    ticketed_objects::{TicketedObjects, Writing},
};
use crate::{
    net::{Endpoint, Link, Pace, link::Remedy},
    shared::Shared,
};

/// How long an orchestrator may take to have a redemption decided.
pub(crate) const REDEEM_TIMEOUT: Duration = Duration::from_secs(15);

/// How long an orchestrator may keep a client waiting for news: less than it works on any
/// request, and each time costs both of them a little.
const WATCH_TIMEOUT: Duration = Duration::from_secs(50);

/// What a person can do at a client when all orchestrators have moved.
const REMEDY: Remedy = Remedy {
    text: "run `nuthatch reconnect HOST:PORT` with the new address of any one. If they are lost, use --from-storage \
           to read backups without them",
    told: |disk| Profile::load(disk).ok()?.map(|profile| profile.trust()),
};

/// A storage's record, and the store that was opened from it.
type OpenStore = (Storage, Arc<dyn TicketedStore>);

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
    /// The policy in that.
    followed: Option<Arc<Followed>>,
    /// Who can open its backups, as orchestrators have last confirmed.
    deposited: Shared<Option<Custody>>,
    /// The storage that was used last, so that the next job finds its connections open.
    last_store: Shared<Option<OpenStore>>,
}

/// How much a job may use.
#[derive(Debug, Clone, Copy)]
pub struct JobLimits {
    /// Memory for file contents on their way, in bytes.
    pub memory_bytes: usize,
    /// Requests to the storage at the same time.
    pub transfers: usize,
}

impl Default for JobLimits {
    fn default() -> Self {
        Self { memory_bytes: 96 << 20, transfers: 4 }
    }
}

/// What a configuration has to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Enough to read: no policy that is lost, or of a later program, is in the way of a restore.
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
            last_store: Shared::new(None),
        })
    }

    /// Looks for the orchestrators at a new address, and keeps where it finds them. Who is there.
    pub async fn reconnect(env: &Env, address: &str) -> Result<Orchestrator, Failure> {
        let mut client = Self::open(env, Pace::Busy)?;
        let found = client.link.find(address).await;
        if found.is_ok() {
            // It knows where the others are, or will: then the next command learns it.
            let _ = tokio::time::timeout(configuration::TIMEOUT, client.refresh()).await;
        }
        client.close().await?;
        found
    }

    /// How the log knows this machine.
    pub fn enrollment(&self) -> &Enrollment {
        &self.enrollment
    }

    /// Whether this machine has got other keys since this was opened.
    pub fn is_replaced(&self) -> bool {
        self.profile.is_replaced(&*self.env.disk)
    }

    /// The version of each record that it works by.
    pub fn works_by(&self) -> &BTreeMap<Subject, Version> {
        self.profile.works_by()
    }

    /// Its policy, as an orchestrator has told it last.
    pub fn followed(&self) -> Option<Arc<Followed>> {
        self.followed.clone()
    }

    /// Its connection to the orchestrators.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Says goodbye, and keeps what was learnt about the orchestrators.
    pub async fn close(mut self) -> Result<(), Failure> {
        self.link.close().await;
        self.keep_trust();
        Ok(())
    }

    /// Keeps what was learnt for the next time. A full disk is no reason not to restore to another,
    /// and a backup that was made was made.
    fn keep_profile(&mut self) {
        if let Err(error) = self.profile.keep(&*self.env.disk) {
            tracing::warn!(%error, "cannot save the orchestrators' addresses and keys; check whether the disk is full");
        }
        self.link.note_told(&self.profile.trust().addresses);
    }

    /// What jobs are given that read what a client made, or write as this one.
    fn context(
        &self,
        configuration: &Configuration,
        (whose, repository): (&ClientId, &RepositoryId),
        writing: Option<Writing>,
    ) -> Result<Context, RepoError> {
        let keys = self.keys_with(configuration, (whose, repository), &self.welcome.index)?;
        let storage = configuration.storage_of(repository)?;
        let ticketed = self.store(storage)?;
        let objects = TicketedObjects::new(&self.env, self.link.clone(), ticketed, storage.repository, writing);
        Ok(Context::new(&self.env, Arc::new(objects), Arc::new(keys)))
    }

    /// Opens a storage, or reuses the last one if its record is the same.
    fn store(&self, storage: &Storage) -> Result<Arc<dyn TicketedStore>, RepoError> {
        let last = self.last_store.read().clone();
        if let Some((_, store)) = last.filter(|(last, _)| last == storage) {
            return Ok(store);
        }
        let store = self.env.storages.ticketed(storage)?;
        self.last_store.write(|last| *last = Some((storage.clone(), store.clone())));
        Ok(store)
    }

    fn keys(&self, configuration: &Configuration, whose: &ClientId) -> Result<Keys, RepoError> {
        self.keys_with(configuration, (whose, &configuration.storage.repository), &self.welcome.index)
    }

    /// The same for any repository that its policy has named, and with these index keys, too.
    fn keys_with(
        &self,
        configuration: &Configuration,
        (whose, repository): (&ClientId, &RepositoryId),
        more: &IndexKeys,
    ) -> Result<Keys, RepoError> {
        let mut index = self.welcome.index.clone();
        index.add(more);
        let unknown = || RepoError::invalid(format!("this machine has no keys for client {}", whose.short()));
        let author = self.profile.author(whose).ok_or_else(unknown)?;
        let domain = Domain { repository: *repository, ..configuration.domain.clone() };
        Keys::new(domain, author, &self.welcome.generations, index)
    }

    /// Fetches and checks the records that the client works by, and keeps what was
    /// learnt about the orchestrators.
    pub async fn refresh(&mut self) -> Result<(), Failure> {
        self.configure().await?;
        self.keep_trust();
        Ok(())
    }

    /// Waits until the orchestrator in use has other records for this client than it has
    /// seen, and takes them over as `refresh` does; or until there was no news for a
    /// while. Whether there was. One attempt: `Retry` says that it can be made elsewhere.
    pub async fn watch(&mut self) -> Result<bool, Failure> {
        let (link, this) = (&self.link, &*self);
        let watched = link.once(|peer| async move {
            let news = peer.call(wire::Watch { seen: this.seen }, WATCH_TIMEOUT).await?;
            news.map(|signed| this.read_answer(signed, Need::Policy)).transpose()
        });
        let Some((configuration, edition)) = watched.await? else { return Ok(false) };
        self.take_over(&configuration, edition)?;
        self.keep_trust();
        Ok(true)
    }

    fn keep_trust(&mut self) {
        if self.profile.learn(self.link.trust()) {
            self.keep_profile();
        }
    }

    /// Fetches the records that the client works by, and checks them; and the secrets that its domain has got since.
    /// An orchestrator that lags or lies is left for another.
    async fn configure(&mut self) -> Result<Configuration, Failure> {
        self.configure_for(Need::Policy).await
    }

    async fn configure_for(&mut self, need: Need) -> Result<Configuration, Failure> {
        let (configuration, edition, index) = self.fetch_configuration(need).await?;
        if let Some(index) = index {
            self.welcome.index.add(&index);
            configuration.add_generations(
                self.enrollment.client,
                &self.profile.identity().sealing(),
                &mut self.welcome,
            );
        }
        self.take_over(&configuration, edition)?;
        Ok(configuration)
    }

    /// The same with its edition, and the index keys if there are new ones. Nothing of it is kept.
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

    /// A configuration as it came, if it is good, and its edition.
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
            // A connection may outlive every orchestrator that it began with.
            self.link.learn(&configuration.records)?;
            configuration.lacks = self.profile.check_floors(&configuration.versions()).err().or(configuration.lacks);
            configuration.lacks.clone().filter(|_| need == Need::Policy).map_or(Ok(()), Err)?;
            self.profile.check_floors(&configuration.versions()).map(|()| (configuration, edition))
        };
        read().map_err(|failure: Failure| Failure::retry(failure.message))
    }

    /// From now on the client works by this, and by nothing older.
    fn take_over(&mut self, configuration: &Configuration, edition: Hash) -> Result<(), Failure> {
        let is_new = self.profile.raise_floors(&configuration.versions())?;
        let has_more = self.profile.welcome.replace(self.welcome.clone()).is_none_or(|before| before != self.welcome);
        if self.profile.learn(self.link.trust()) || is_new || has_more {
            self.keep_profile();
        }
        self.verified.clone_from(&configuration.verified);
        if configuration.lacks.is_none() {
            (self.seen, self.followed) = (edition, Some(configuration.followed.clone()));
        }
        Ok(())
    }
}

/// Any port, in the address family of the first address that is literal.
pub(crate) fn any_port(addresses: &[String]) -> SocketAddr {
    let singles = addresses.iter().flat_map(|address| control::network::addresses::each(address));
    match singles.filter_map(|address| address.parse::<SocketAddr>().ok()).next() {
        Some(SocketAddr::V6(_)) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        _ => (Ipv4Addr::UNSPECIFIED, 0).into(),
    }
}
