//! The agent, a client's background process: it stays connected to an orchestrator and follows configuration changes.
//!
//! It is told of changes as they happen (`Watch`), and asks from time to time where nobody
//! tells it.
//!
//! Invariant: it is one of very many: what all of them do on the same occasion, each does at a random moment.

mod ordered_restore;
pub mod run_log;
mod scheduler;
mod snapshot_check;
pub mod upgrade;

use std::{path::PathBuf, sync::Arc, time::Duration};

use env::Env;
use protocol::{
    failure::{Code, Failure},
    ids::ClientId,
    record::{Subject, Version},
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use repo::CancellationToken;
use tokio::sync::watch;

use self::{run_log::RunLog, scheduler::Scheduler, upgrade::Upgrader};
use super::{Client, Profile, policy::Followed};
use crate::{
    metrics::{Metrics, Page},
    net::{Link, Pace},
    system::{Role, StartRole},
    tasks::{Tasks, start_error},
};

/// How long the actions after a backup may take when the node is to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Over which time a fleet spreads what it does after one event: a change that all hear of,
/// an orchestrator that all lose.
const SPREAD: Duration = Duration::from_secs(2);

/// What a resident client is told at its start.
#[derive(Clone)]
pub struct AgentSettings {
    /// How often it asks for news where nobody tells it.
    pub refresh: Duration,
    /// What it does.
    pub duty: AgentDuties,
    /// The directory below which orders may restore files. Without one, such orders are refused.
    pub restore_dir: Option<PathBuf>,
    /// Where it says how its runs went.
    pub metrics: Metrics,
}

/// What a resident client does beside being present and informed.
#[derive(Clone)]
pub enum AgentDuties {
    /// Nothing.
    None,
    /// It follows its schedule and orders, and upgrades if it has what that takes.
    Schedule(Option<Upgrader>),
    /// It reports, and says so by this: it is a new program, which the one before tries.
    Trial(CancellationToken),
}

/// Whether a resident client follows the schedule of this data directory.
pub fn is_scheduled(env: &Env) -> bool {
    env.disk.lock(scheduler::LOCK).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Makes the role. Fails if this machine is not enrolled.
pub fn agent(env: &Env, settings: AgentSettings) -> Result<(ClientId, Role), Failure> {
    let (_, enrollment, _) = Profile::enrolled(&*env.disk)?;
    let (env, measured) = (env.clone(), env.clone());
    settings.metrics.set("client", move |page| measure(&RunLog::load(&measured), page));
    let start: StartRole = Arc::new(move |supervisor| {
        let arguments = (env.clone(), settings.clone());
        Box::pin(async move {
            let (actor, _) = Actor::spawn_linked(None, Agent, arguments, supervisor)
                .await
                .map_err(|error| Failure::internal(format!("cannot start the client: {}", start_error(&error))))?;
            Ok(actor.get_cell())
        })
    });
    Ok((enrollment.client, Role { name: "client", start }))
}

type PolicySender = watch::Sender<Option<Arc<Followed>>>;

struct Agent;

struct State {
    link: Link,
    tasks: Tasks,
    stop: CancellationToken,
    /// Says that the scheduler has ended.
    stopped: CancellationToken,
}

impl Actor for Agent {
    type Msg = ();
    type State = State;
    type Arguments = (Env, AgentSettings);

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        (env, settings): (Env, AgentSettings),
    ) -> Result<State, ActorProcessingErr> {
        let client = Client::open(&env, Pace::Idle)?;
        let (link, tasks) = (client.link().clone(), Tasks::new());
        let ((told, news), stop, stopped) = (watch::channel(None), CancellationToken::new(), CancellationToken::new());
        let scheduler = Scheduler::new(env.clone(), link.clone(), news, stop.clone(), settings.restore_dir.clone());
        let working = stopped.clone().drop_guard();
        let (is_scheduled, end, has_ended) =
            (matches!(settings.duty, AgentDuties::Schedule(_)), stop.clone(), stopped.clone());
        match settings.duty {
            AgentDuties::None => {}
            AgentDuties::Schedule(upgrader) => {
                tasks.spawn(async move {
                    Box::pin(scheduler.work(upgrader)).await;
                    drop(working);
                });
            }
            AgentDuties::Trial(reported) => {
                tasks.spawn(async move {
                    scheduler.report_once().await;
                    reported.cancel();
                });
            }
        }
        tasks.spawn(async move {
            tokio::select! {
                () = attend(env, client, settings.refresh, &told) => end.cancel(),
                () = has_ended.cancelled(), if is_scheduled => {}
            }
            has_ended.cancelled().await;
            let _ = myself.cast(());
        });
        Ok(State { link, tasks, stop, stopped })
    }

    /// Its supervisor starts it again, with the keys that there are now.
    async fn handle(&self, _: ActorRef<()>, (): (), _: &mut State) -> Result<(), ActorProcessingErr> {
        Err("this machine's keys have changed, or its scheduler has stopped".into())
    }

    async fn post_stop(&self, _: ActorRef<()>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.stop.cancel();
        let _ = tokio::time::timeout(STOP_TIMEOUT, state.stopped.cancelled()).await;
        state.tasks.abort_all();
        state.link.close().await;
        Ok(())
    }
}

/// Asks how things are, and then waits to be told of every change. When that ends, it
/// asks again. Returns if this machine has got other keys.
async fn attend(env: Env, mut client: Client, refresh: Duration, told: &PolicySender) {
    let mut reached = true;
    while !client.is_replaced() {
        let refreshed = client.refresh().await;
        match &refreshed {
            Ok(()) if reached => {}
            Ok(()) => tracing::info!("reconnected to an orchestrator"),
            Err(failure) => tracing::warn!(%failure, "cannot fetch the configuration from the orchestrators"),
        }
        reached = client.link().report().connected.is_some();
        let pause = match refreshed {
            Ok(()) => {
                told.send_replace(client.followed());
                follow(&env, &mut client, refresh, told).await
            }
            Err(_) => refresh,
        };
        env.clock.sleep(pause).await;
    }
}

/// Takes up a domain's new secrets and follows its escrow, without waiting for the next backup.
/// That asks for the configuration once more, so it may bring news, too. For which `about_keys` it is done, if it is.
async fn deposit(client: &mut Client, told: &PolicySender) -> Option<(u64, Option<Version>)> {
    let done = client.deposit().await;
    told.send_replace(client.followed());
    done.inspect_err(|failure| tracing::debug!(%failure, "cannot deposit the key ring with the orchestrators")).ok()?;
    Some(about_keys(client))
}

/// The versions of all that says which secrets a client has, and who may open its backups.
fn about_keys(client: &Client) -> (u64, Option<Version>) {
    let domain = Subject::Domain(client.enrollment().domain);
    (client.link().trust().keyset_floor, client.works_by().get(&domain).copied())
}

/// Waits to be told of changes for as long as there is somebody who does. After which
/// time to ask instead: soon, if the orchestrator in use is gone; if it never told
/// anything, since it is of an older version or refuses, not sooner than before.
async fn follow(env: &Env, client: &mut Client, refresh: Duration, told: &PolicySender) -> Duration {
    let mut deposited = deposit(client, told).await;
    let began = env.clock.monotonic();
    loop {
        if client.is_replaced() {
            return Duration::ZERO;
        }
        let asked = env.clock.monotonic();
        let watched = client.watch().await;
        let now = env.clock.monotonic();
        match watched {
            Ok(true) => {
                tracing::info!("applied a new configuration from the orchestrators");
                told.send_replace(client.followed());
                // Not at once: the orchestrator is still telling the others.
                env.clock.sleep(SPREAD / 2 + env.rng.part_of(SPREAD / 2)).await;
                if deposited != Some(about_keys(client)) {
                    deposited = deposit(client, told).await;
                }
            }
            // Each is told so at a moment of its own. One that did not wait is not asked in a loop.
            Ok(false) if now - asked < SPREAD => env.clock.sleep(SPREAD).await,
            Ok(false) => {}
            Err(_) if client.is_replaced() => return Duration::ZERO,
            Err(failure) => {
                tracing::debug!(%failure, "cannot watch for configuration changes");
                let again = failure.code == Code::Retry && now - began > SPREAD;
                return if again { env.rng.part_of(SPREAD.min(refresh)) } else { refresh };
            }
        }
    }
}

fn measure(log: &RunLog, page: &mut Page) {
    page.time(
        "next_run_timestamp_seconds",
        "Time at which this machine's next backup is due.",
        &[],
        log.outlook.next_run,
    );
    for (kind, last) in [("backup", &log.backup), ("check", &log.check)] {
        let (run, labels) = (last.as_ref().map(|last| last.run), [("kind", kind)]);
        page.time("run_timestamp_seconds", "Start time of the last run.", &labels, run.map(|run| run.at));
        page.gauge(
            "run_failed",
            "1 if the last run failed, otherwise 0.",
            &labels,
            run.map(|run| run.failed.is_some().into()),
        );
        page.gauge("run_files", "Number of files that the last run processed.", &labels, run.map(|run| run.files));
        page.gauge(
            "run_problems",
            "Number of files that the last run could not process.",
            &labels,
            run.map(|run| run.problems),
        );
    }
}
