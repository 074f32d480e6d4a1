//! The clients, which run the product's code in this process. Each has its own keys, data directory and cache in
//! memory, and connects anew for each backup, as `nuthatch snapshot create` does.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use actors_client::{BackupRequest, Client, ClientProfile, enroll};
use actors_net::KeepAlivePace;
use benches::{
    error::BenchError,
    machine::Seeded,
    site::{DOMAIN, Site},
    synthetic::Member,
};
use bytes::Bytes;
use env::{Cache, Env};
use protocol::{
    format::{commit::CommitFacts, keys},
    ids::ClientId,
    time::UnixMillis,
    token::Token,
};
use tokio::{task::JoinSet, time::Instant};

use crate::progress::KEPT;

/// Backups or enrollments at the same time. Each backup has up to eight connections to the storage, which accepts 256.
const AT_ONCE: usize = 16;
/// The number of directories in the path of a source. Each costs requests, so all runs must have the same.
const SOURCE_DEPTH: usize = 6;
/// Too large to be stored in the tree, so a backup writes a pack of file data too.
const FILE_BYTES: usize = 4096;
const ATTEMPTS_MAX: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// A committed backup.
#[derive(Debug, Clone)]
pub struct Backup {
    pub client: ClientId,
    pub commit: CommitFacts,
    /// The time at which the client learned of the commit.
    pub committed: UnixMillis,
    /// The snapshot that expires because of this one.
    pub displaced: Option<CommitFacts>,
    /// The attempts that failed before.
    pub retries: u32,
}

/// A client's cache, which lasts from one backup to the next like that on its disk.
#[derive(Default)]
struct MemoryCache(Mutex<BTreeMap<[u8; 32], Bytes>>);

#[env::boxed]
impl Cache for MemoryCache {
    async fn get(&self, key: &[u8; 32]) -> Option<Bytes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(key).cloned()
    }

    fn insert(&self, key: [u8; 32], page: Bytes) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key, page);
    }
}

/// One enrolled machine.
pub struct Machine {
    env: Env,
    pub source: PathBuf,
    commits: Vec<CommitFacts>,
}

impl Machine {
    async fn enroll(env: Env, token: Token, name: String, source: PathBuf) -> Result<Self, BenchError> {
        fs::create_dir_all(&source).map_err(|error| BenchError::about("make", &source, &error))?;
        let enrolled = Box::pin(enroll(&env, &token, &name)).await;
        enrolled.map_err(|failure| BenchError(format!("{name} cannot enroll: {failure}")))?;
        Ok(Self { env, source, commits: Vec::new() })
    }

    pub fn profile(&self) -> Result<ClientProfile, BenchError> {
        Ok(ClientProfile::load_enrolled(&*self.env.disk)?.0)
    }

    /// Its enrollment, and the series that its backups will have.
    pub fn member(&self) -> Result<Member, BenchError> {
        let (profile, enrollment, _) = ClientProfile::load_enrolled(&*self.env.disk)?;
        let secret = first_secret(&profile)?;
        Ok(Member { enrollment, series: keys::series_id(&secret, &[self.source.as_os_str().as_encoded_bytes()]) })
    }

    /// Adds one file to the source, and backs it up.
    async fn back_up(&mut self) -> Result<Backup, BenchError> {
        let file = self.source.join(self.commits.len().to_string());
        let content: [u8; FILE_BYTES] = self.env.rng.array();
        fs::write(&file, content).map_err(|error| BenchError::about("write", &file, &error))?;
        let mut retries = 0;
        loop {
            let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, Box::pin(self.attempt())).await;
            match attempt.unwrap_or_else(|_| Err(BenchError("it has timed out".into()))) {
                Ok(backup) => {
                    self.commits.push(backup.commit.clone());
                    return Ok(Backup { retries, ..backup });
                }
                Err(BenchError(text)) if retries + 1 == ATTEMPTS_MAX => {
                    return Err(BenchError(format!("a backup has failed {ATTEMPTS_MAX} times: {text}")));
                }
                Err(BenchError(text)) => eprintln!("a backup has failed, and is repeated: {text}"),
            }
            retries += 1;
        }
    }

    async fn attempt(&self) -> Result<Backup, BenchError> {
        let mut client = Client::open(&self.env, KeepAlivePace::Busy)?;
        let id = client.enrollment().client;
        let request = BackupRequest { sources: vec![self.source.clone()], ..BackupRequest::by_policy("bench".into()) };
        let outcome = Box::pin(client.back_up_named(request, Arc::default(), Default::default())).await;
        let committed = self.env.clock.now();
        client.close().await?;

        let displaced = self.commits.iter().nth_back(KEPT - 1).cloned();
        Ok(Backup { client: id, commit: outcome?.commit_facts, committed, displaced, retries: 0 })
    }
}

/// The secret that encrypts a client's manifests.
pub fn first_secret(profile: &ClientProfile) -> Result<[u8; 32], BenchError> {
    let secret = profile.current_keys().author().own_secrets.first().map(|own| own.secret);
    secret.ok_or_else(|| BenchError("an enrolled client has no secret".into()))
}

/// All machines, in the order of their next backups.
pub struct Clients(pub VecDeque<Machine>);

type Running = JoinSet<Result<(Machine, Vec<Backup>), BenchError>>;

impl Clients {
    /// Enrolls so many machines, with their sources in the site's directory.
    pub async fn enroll(site: &Site, count: u32) -> Result<Self, BenchError> {
        let created = site.run(&["token", "create", "--domain", DOMAIN, "--uses", &count.to_string()]).await?;
        let token = created.output["token"].as_str().unwrap_or_default().parse::<Token>();
        let token = token.map_err(|error| BenchError(format!("the new token cannot be read: {error}")))?;

        let mut clients = Self(VecDeque::new());
        let mut running = Running::new();
        for number in 0..count {
            let name = format!("client-{number}");
            let env = Env {
                rng: Arc::new(Seeded::new(1, &name)),
                disk: Arc::new(testkit::MemoryDisk::default()),
                cache: Arc::new(MemoryCache::default()),
                ..site.env.clone()
            };
            let source = source_of(&site.work, &name);
            let enrolling = Machine::enroll(env, token.clone(), name, source);
            running.spawn(async move { Ok((enrolling.await?, Vec::new())) });
            clients.collect(&mut running, AT_ONCE - 1).await?;
        }
        clients.collect(&mut running, 0).await?;
        Ok(clients)
    }

    /// Lets every machine make so many backups in a row.
    pub async fn back_up_each(&mut self, times: u32) -> Result<Vec<Backup>, BenchError> {
        let mut backups = Vec::new();
        let mut running = Running::new();
        for machine in std::mem::take(&mut self.0) {
            running.spawn(back_up(machine, times));
            backups.extend(self.collect(&mut running, AT_ONCE - 1).await?);
        }
        backups.extend(self.collect(&mut running, 0).await?);
        Ok(backups)
    }

    /// Starts `count` backups at this rate a second, whatever the leader's backlog is, and waits for their commits.
    pub async fn offer(&mut self, count: u32, rate: u32) -> Result<Vec<Backup>, BenchError> {
        let at_once = AT_ONCE.min(self.0.len());
        let began = Instant::now();
        let mut backups = Vec::new();
        let mut running = Running::new();
        for number in 0..count {
            tokio::time::sleep_until(began + Duration::from_secs(number.into()) / rate).await;
            let machine = self.0.pop_front().ok_or_else(|| BenchError("no client is idle".into()))?;
            running.spawn(back_up(machine, 1));
            backups.extend(self.collect(&mut running, at_once - 1).await?);
        }
        backups.extend(self.collect(&mut running, 0).await?);
        Ok(backups)
    }

    /// Takes machines back until at most `left` tasks remain. Returns the backups that they made.
    async fn collect(&mut self, running: &mut Running, left: usize) -> Result<Vec<Backup>, BenchError> {
        let mut all = Vec::new();
        while running.len() > left
            && let Some(ended) = running.join_next().await
        {
            let (machine, backups) = ended.map_err(|error| BenchError(format!("a client has ended: {error}")))??;
            self.0.push_back(machine);
            all.extend(backups);
        }
        Ok(all)
    }
}

async fn back_up(mut machine: Machine, times: u32) -> Result<(Machine, Vec<Backup>), BenchError> {
    let mut backups = Vec::new();
    for _ in 0..times {
        backups.push(Box::pin(machine.back_up()).await?);
    }
    Ok((machine, backups))
}

/// A directory in `work` with `SOURCE_DEPTH` levels, unless `work` is too deep for that.
fn source_of(work: &Path, name: &str) -> PathBuf {
    let mut source = work.join(name);
    // The first component is the root.
    while source.components().count() <= SOURCE_DEPTH {
        source.push("files");
    }
    source
}
