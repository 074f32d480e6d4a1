//! The clients: each with keys, a socket and a connection of its own, and the product's
//! own code.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use actors::RunningNode;
use actors_client::{AgentDuties, AgentSettings, ClientProfile, agent, enroll};
use benches::{error::BenchError, machine::Seeded};
use env::Env;
use protocol::{
    record::{Subject, Version},
    token::Token,
};
use tokio::{sync::Semaphore, task::JoinSet};

use crate::{PROGRESS, report::Change};

/// A client's data directory. With 100,000 real ones, the benchmark would mostly measure the local disk.
type Drive = Arc<testkit::MemoryDisk>;

/// Longer than any run, so that changes reach the clients only through `Watch`.
const REFRESH: Duration = Duration::from_secs(3600);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time allowed for a client to get its first configuration, or a change.
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Fleet {
    crew: Arc<Crew>,
    /// The running agents.
    systems: Vec<RunningNode>,
}

/// The shared state from which each client's `Env` is built.
struct Crew {
    env: Env,
    seed: u64,
    /// The disks of the clients that will run agents.
    drives: Vec<Drive>,
}

impl Crew {
    /// A client's disk. Only those of live clients outlast enrollment.
    fn drive(&self, number: u32) -> Drive {
        self.drives.get(number as usize).cloned().unwrap_or_default()
    }

    fn env(&self, number: u32, drive: Drive) -> Env {
        let rng = Seeded::new(self.seed, &format!("client {number}"));
        Env { rng: Arc::new(rng), disk: drive, ..self.env.clone() }
    }
}

/// The progress of enrollment.
struct Joining {
    began: Instant,
    timeout: Duration,
    clients: u32,
    next: AtomicU32,
    done: AtomicU32,
}

impl Joining {
    /// Enrolls clients in turn until all are enrolled or the time is up.
    async fn work(&self, crew: &Crew, token: &Token) -> Result<(), BenchError> {
        while self.began.elapsed() < self.timeout {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.clients {
                break;
            }
            let env = crew.env(number, crew.drive(number));
            let joined = enroll(&env, token, &format!("client-{number}")).await;
            joined.map_err(|failure| BenchError(format!("client {number} cannot join: {failure}")))?;
            self.done.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn done(&self) -> u32 {
        self.done.load(Ordering::Relaxed)
    }
}

impl Fleet {
    /// Creates an unenrolled fleet in which `live` clients will run agents.
    pub fn new(env: &Env, seed: u64, live: u32) -> Self {
        let drives = (0..live).map(|_| Arc::default()).collect();
        Self { crew: Arc::new(Crew { env: env.clone(), seed, drives }), systems: Vec::new() }
    }

    /// The number of clients that run agents.
    pub fn live(&self) -> u32 {
        self.crew.drives.len() as u32
    }

    /// Enrolls up to `clients`, the live ones first, `at_once` at a time until the timeout. Returns the number
    /// enrolled.
    pub async fn enroll(
        &self,
        token: &Token,
        clients: u32,
        at_once: u32,
        timeout: Duration,
    ) -> Result<u32, BenchError> {
        let began = Instant::now();
        let next = AtomicU32::new(0);
        let done = AtomicU32::new(0);
        let joining = Arc::new(Joining { began, timeout, clients, next, done });
        // Returning on the first failure drops this set, which aborts the other workers.
        let mut workers = JoinSet::new();
        for _ in 0..at_once {
            let joining = joining.clone();
            let crew = self.crew.clone();
            let token = token.clone();
            workers.spawn(async move { joining.work(&crew, &token).await });
        }
        let mut last_shown = Instant::now();
        loop {
            tokio::select! {
                ended = workers.join_next() => match ended {
                    None => break,
                    Some(Ok(outcome)) => outcome?,
                    Some(Err(error)) => return Err(BenchError(format!("a client ended: {error}"))),
                },
                () = tokio::time::sleep(PROGRESS.saturating_sub(last_shown.elapsed())) => {
                    last_shown = Instant::now();
                    let done = joining.done();
                    let seconds = began.elapsed().as_secs_f64();
                    eprintln!("{done} of {clients} enrolled, {:.0} a second", f64::from(done) / seconds);
                }
            }
        }
        if joining.done() < self.live() {
            return Err(BenchError(format!(
                "only {} clients could join in time, fewer than are to be live",
                joining.done()
            )));
        }
        Ok(joining.done())
    }

    /// Starts the agents of the live clients, `at_once` at a time.
    pub async fn go_live(&mut self, at_once: u32) -> Result<(), BenchError> {
        let credit = Arc::new(Semaphore::new(at_once as usize));
        let mut starting = JoinSet::new();
        for (number, drive) in (0..).zip(self.crew.drives.clone()) {
            let env = self.crew.env(number, drive.clone());
            let credit = credit.clone();
            starting.spawn(async move {
                // It fails only if the semaphore is closed, which nobody does.
                let _turn = credit.acquire().await;
                let before = drive.replaced();
                let (_, role) = agent(
                    &env,
                    AgentSettings {
                        refresh_interval: REFRESH,
                        duties: AgentDuties::None,
                        restore_dir: None,
                        local_listener: None,
                        metrics: Default::default(),
                    },
                )?;
                let system = RunningNode::start(&env, vec![role]).await?;
                let began = Instant::now();
                // An agent saves its profile when it receives its first configuration.
                while drive.replaced() == before {
                    if began.elapsed() > TIMEOUT {
                        return Err(BenchError(format!("live client {number} was not configured in {TIMEOUT:?}")));
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Ok(system)
            });
        }
        let mut last_shown = Instant::now();
        while let Some(started) = starting.join_next().await {
            self.systems.push(started.map_err(|error| BenchError(format!("a client ended: {error}")))??);
            if last_shown.elapsed() > PROGRESS {
                last_shown = Instant::now();
                eprintln!("{} of {} live", self.systems.len(), self.live());
            }
        }
        Ok(())
    }

    /// Waits until all live clients have this version of the policy index, which was signed at `began` and accepted by
    /// the orchestrators `decided` later.
    pub async fn await_policy(
        &self,
        version: Version,
        began: Instant,
        decided: Duration,
    ) -> Result<Change, BenchError> {
        let drives = &self.crew.drives;
        let mut done = 0;
        let written = |drive: &Drive| drive.replaced().filter(|at| *at >= began);
        // Read no profile until all are written, so that polling takes no CPU time from the clients.
        let mut took: Vec<Duration> = Vec::new();
        while took.len() < drives.len() {
            if began.elapsed() > TIMEOUT {
                let had = drives.iter().filter_map(written).count();
                return Err(BenchError(format!("after {TIMEOUT:?} only {had} of {} have the change", drives.len())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            done += drives[done..].iter().map_while(written).count();
            for drive in drives[took.len()..].iter().filter(|_| done == drives.len()) {
                let (profile, ..) = ClientProfile::load_enrolled(&**drive)?;
                let has_it = profile.version_floors().get(&Subject::Policies).is_some_and(|known| *known >= version);
                let Some(at) = written(drive).filter(|_| has_it) else { break };
                took.push(at - began);
            }
        }
        Ok(Change::of(decided, took))
    }
}
