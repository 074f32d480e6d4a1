//! The agent, a client's background process: it stays connected to an orchestrator and follows configuration changes.
//!
//! It long-polls for changes with `Watch`, and falls back to periodic polling.
//!
//! Invariant: reactions to a fleet-wide event are jittered, so that agents do not all call at once.

mod boot_check;
pub mod local;
mod ordered_restore;
mod sample_restore;
mod scheduler;
mod snapshot_check;
pub mod upgrade;

use std::{sync::Arc, time::Duration};

use actors_net::{
    ClusterLink, KeepAlivePace,
    metrics::{MetricsPage, MetricsRegistry},
    role::{KEYS_CHANGED, NodeRole, StartRole},
    tasks::{TaskGroup, start_error},
};
use env::{Env, local::LocalListener};
use protocol::{
    failure::{Code, Failure},
    ids::ClientId,
    job::JobName,
    path::PathBuf,
    record::{Subject, Version},
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use repo::CancellationToken;
use tokio::sync::watch;

use self::{scheduler::AgentScheduler, upgrade::Upgrader};
use super::{
    Client, ClientProfile,
    policy::SignedPolicy,
    runs::{JobRuns, NextRunOutlook, RunLog},
    state,
};

/// Time allowed for the after-backup hooks at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The jitter after a fleet-wide event, such as a configuration change or the loss of an orchestrator.
const JITTER: Duration = Duration::from_secs(2);

/// The agent's settings.
#[derive(Clone)]
pub struct AgentSettings {
    /// The polling interval when `Watch` is unavailable.
    pub refresh_interval: Duration,
    /// The work that the agent does.
    pub duties: AgentDuties,
    /// The directory below which orders may restore files. Without one, only granted folders can be ordered.
    pub restore_dir: Option<PathBuf>,
    /// The registry for metrics about its runs.
    pub metrics: MetricsRegistry,
    /// The socket on which it answers the machine's users.
    pub local_listener: Option<Arc<dyn LocalListener>>,
}

/// An agent's work besides staying connected and following the configuration.
#[derive(Clone)]
pub enum AgentDuties {
    /// Nothing.
    None,
    /// Follow the schedule and orders, and self-upgrade if an `Upgrader` is given.
    Schedule(Option<Upgrader>),
    /// Send one status report, then cancel the token. The installed version tests a new one this way.
    Trial(CancellationToken),
}

/// Whether an agent is running the scheduler for this data directory.
pub fn is_scheduled(env: &Env) -> bool {
    state::SCHEDULER_LOCK.is_held(&*env.disk)
}

/// Makes the role. Fails if this machine is not enrolled.
pub fn agent(env: &Env, settings: AgentSettings) -> Result<(ClientId, NodeRole), Failure> {
    let (_, enrollment, _) = ClientProfile::load_enrolled(&*env.disk)?;
    let env = env.clone();
    let metrics_env = env.clone();
    settings.metrics.set_collector("client", move |page| {
        let jobs = JobRuns::load_all(&metrics_env);
        write_run_metrics(&RunLog::load(&metrics_env), NextRunOutlook::of_machine(&jobs), page);
        write_job_metrics(&jobs, page);
    });
    let start: StartRole = Arc::new(move |supervisor| {
        let arguments = (env.clone(), settings.clone());
        Box::pin(async move {
            let (actor, _) = Actor::spawn_linked(None, AgentActor, arguments, supervisor)
                .await
                .map_err(|error| Failure::internal(format!("cannot start the client: {}", start_error(&error))))?;
            Ok(actor.get_cell())
        })
    });
    Ok((enrollment.client, NodeRole { name: "client", start }))
}

type PolicySender = watch::Sender<Option<Arc<SignedPolicy>>>;

struct AgentActor;

struct AgentState {
    link: ClusterLink,
    tasks: TaskGroup,
    stop_scheduler: CancellationToken,
    /// Cancelled when the scheduler has ended.
    scheduler_stopped: CancellationToken,
}

impl Actor for AgentActor {
    type Msg = ();
    type State = AgentState;
    type Arguments = (Env, AgentSettings);

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        (env, settings): (Env, AgentSettings),
    ) -> Result<AgentState, ActorProcessingErr> {
        let client = Client::open(&env, KeepAlivePace::Idle)?;
        let link = client.link().clone();
        let tasks = TaskGroup::new();
        let (policy_sender, policy_updates) = watch::channel(None);
        let stop = CancellationToken::new();
        let stopped = CancellationToken::new();
        let scheduler = AgentScheduler::new(
            env.clone(),
            link.clone(),
            policy_updates.clone(),
            stop.clone(),
            settings.restore_dir.clone(),
        );
        let scheduler_guard = stopped.clone().drop_guard();
        let is_scheduled = matches!(settings.duties, AgentDuties::Schedule(_));
        if let Some(listener) = settings.local_listener {
            let user_backup = is_scheduled.then(|| scheduler.user_backup.clone());
            let restore_dir = settings.restore_dir.clone();
            tasks.spawn(
                local::LocalUserServer::new(
                    env.clone(),
                    link.clone(),
                    policy_updates,
                    listener,
                    user_backup,
                    restore_dir,
                )
                .run(),
            );
        }
        let stop_scheduler = stop.clone();
        let scheduler_stopped = stopped.clone();
        match settings.duties {
            AgentDuties::None => {}
            AgentDuties::Schedule(upgrader) => {
                tasks.spawn(async move {
                    Box::pin(scheduler.run_until_stopped(upgrader)).await;
                    drop(scheduler_guard);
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
                () = follow_configuration(env, client, settings.refresh_interval, &policy_sender) => stop_scheduler.cancel(),
                () = scheduler_stopped.cancelled(), if is_scheduled => {}
            }
            scheduler_stopped.cancelled().await;
            let _ = myself.cast(());
        });
        Ok(AgentState { link, tasks, stop_scheduler: stop, scheduler_stopped: stopped })
    }

    /// Fails, so that the supervisor restarts the agent with the current keys.
    async fn handle(&self, _: ActorRef<()>, (): (), state: &mut AgentState) -> Result<(), ActorProcessingErr> {
        // While the actor runs, only a change of keys asks the scheduler to stop.
        let reason = if state.stop_scheduler.is_cancelled() { KEYS_CHANGED } else { "the scheduler has stopped" };
        Err(reason.into())
    }

    async fn post_stop(&self, _: ActorRef<()>, state: &mut AgentState) -> Result<(), ActorProcessingErr> {
        state.stop_scheduler.cancel();
        let _ = tokio::time::timeout(STOP_TIMEOUT, state.scheduler_stopped.cancelled()).await;
        state.tasks.abort_all();
        state.link.close().await;
        Ok(())
    }
}

/// Alternates between fetching the configuration and watching it, until this machine's keys are replaced.
async fn follow_configuration(env: Env, mut client: Client, refresh_interval: Duration, policy_sender: &PolicySender) {
    let mut was_connected = true;
    while !client.are_keys_replaced() {
        let refreshed = client.refresh_configuration().await;
        match &refreshed {
            Ok(()) if was_connected => {}
            Ok(()) => tracing::info!("reconnected to an orchestrator"),
            Err(failure) => tracing::warn!(%failure, "cannot fetch the configuration from the orchestrators"),
        }
        was_connected = client.link().report().connected.is_some();
        let delay = match refreshed {
            Ok(()) => {
                policy_sender.send_replace(client.signed_policy());
                watch_configuration(&env, &mut client, refresh_interval, policy_sender).await
            }
            Err(_) => refresh_interval,
        };
        env.clock.sleep(delay).await;
    }
}

/// Deposits the key ring now, so that new domain secrets and escrow changes do not wait for the next backup. This also
/// refetches the configuration. On success, returns the record versions that the deposit reflects.
async fn deposit_key_ring(client: &mut Client, policy_sender: &PolicySender) -> Option<(u64, Option<Version>)> {
    let result = client.deposit_key_ring().await;
    policy_sender.send_replace(client.signed_policy());
    result
        .inspect_err(|failure| tracing::debug!(%failure, "cannot deposit the key ring with the orchestrators"))
        .ok()?;
    Some(key_record_versions(client))
}

/// The versions of the keyset and domain records, which determine a client's secrets and escrow key.
fn key_record_versions(client: &Client) -> (u64, Option<Version>) {
    let domain = Subject::Domain(client.enrollment().domain);
    (client.link().trust().keyset_floor, client.version_floors().get(&domain).copied())
}

/// Watches for changes until a call fails. Returns the delay before the next fetch: short if the orchestrator went
/// offline, and the full `refresh_interval` if it refuses `Watch`.
async fn watch_configuration(
    env: &Env,
    client: &mut Client,
    refresh_interval: Duration,
    policy_sender: &PolicySender,
) -> Duration {
    let mut deposited_versions = deposit_key_ring(client, policy_sender).await;
    let began = env.clock.monotonic();
    loop {
        if client.are_keys_replaced() {
            return Duration::ZERO;
        }
        let requested_at = env.clock.monotonic();
        let watched = client.watch_configuration().await;
        let now = env.clock.monotonic();
        match watched {
            Ok(true) => {
                tracing::info!("applied a new configuration from the orchestrators");
                policy_sender.send_replace(client.signed_policy());
                // Wait, because the orchestrator is still notifying the other clients.
                env.clock.sleep(JITTER / 2 + env.rng.jitter(JITTER / 2)).await;
                if deposited_versions != Some(key_record_versions(client)) {
                    deposited_versions = deposit_key_ring(client, policy_sender).await;
                }
            }
            // Watch timeouts are already staggered. Avoid a busy loop if the orchestrator answers immediately.
            Ok(false) if now - requested_at < JITTER => env.clock.sleep(JITTER).await,
            Ok(false) => {}
            Err(_) if client.are_keys_replaced() => return Duration::ZERO,
            Err(failure) => {
                tracing::debug!(%failure, "cannot watch for configuration changes");
                let may_retry_soon = failure.code == Code::Retry && now - began > JITTER;
                return if may_retry_soon { env.rng.jitter(JITTER.min(refresh_interval)) } else { refresh_interval };
            }
        }
    }
}

fn write_run_metrics(log: &RunLog, outlook: NextRunOutlook, page: &mut MetricsPage) {
    page.timestamp(
        "next_run_timestamp_seconds",
        "Time at which this machine's next backup is due.",
        &[],
        outlook.next_run,
    );
    for (kind, last) in [("backup", &log.last_backup), ("check", &log.last_check)] {
        let run = last.as_ref().map(|last| last.run);
        let labels = [("kind", kind)];
        page.timestamp("run_timestamp_seconds", "Start time of the last run.", &labels, run.map(|run| run.at));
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

fn write_job_metrics(all_runs: &[(JobName, JobRuns)], page: &mut MetricsPage) {
    for (job, runs) in all_runs.iter().filter(|(job, _)| !job.is_main()) {
        let run = runs.last_backup.as_ref().map(|last| last.run);
        // Prometheus gives the label `job` to every target.
        let labels = [("backup_job", job.as_str())];
        page.timestamp("job_run_timestamp_seconds", "Start time of a job's last run.", &labels, run.map(|run| run.at));
        let failed = run.map(|run| run.failed.is_some().into());
        page.gauge("job_run_failed", "1 if a job's last run failed, otherwise 0.", &labels, failed);
    }
}
