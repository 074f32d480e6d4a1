//! The node process behind `nuthatch node run`: it runs the configured roles until a signal stops it.
//!
//! Invariant: stdout carries only the lines that others rely on, each once:
//! `listening on ADDRESS`, `code CODE`, `serving http[s]://ADDRESS`, `client ID`, `metrics URL`, `key HEX`,
//! `reported PROGRAM`.

#[cfg(any(windows, test))]
mod log_file;
pub(crate) mod manager;
mod process;
#[cfg(windows)]
mod reminders;
#[cfg(target_os = "linux")]
mod remote;
mod self_test;
#[cfg(target_os = "linux")]
mod storage;
#[cfg(windows)]
pub(crate) mod supervisor;

use std::{path::Path, process::Command, sync::Arc};

use ::env::{Clock as _, Disk, Env, disk::DiskLockGuard, local::LocalListener};
use actors::RunningNode;
use actors_client::{
    AgentDuties, AgentSettings,
    agent::{upgrade, upgrade::Upgrader},
};
use actors_net::{AGENT, metrics::MetricsRegistry};
use control::upgrade::StartupState;
use futures_util::FutureExt as _;
use node_host::{CacheSettings, DataDir, SystemClock, TRIAL_REPORTED_PREFIX, ThisProgram, TrialDataDir, client_cache};
use node_session::{
    error::CliError,
    real_env::{EnvSettings, RealEnv},
    settings::{LogFormat, LogLevel, NodeSettings, RoleName},
    terminal::{output::print_line, signals::StopSignals},
};
use repo::CancellationToken;
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

#[cfg(target_os = "macos")]
pub use self::manager::run_as_application;
pub(crate) use self::process::replace_process;

/// Default log directives for libraries.
const LIBRARY_LOG_LEVELS: &str =
    "openraft=off,foyer=off,foyer_storage=off,foyer_memory=off,chitchat=warn,quinn=warn,s3s=off";
/// Index pages that a node keeps in memory, in bytes, if it reads none.
const CACHE_BYTES: usize = 1 << 20;
/// The directory in which an orchestrator keeps encrypted tree nodes.
const TREE_CACHE: &str = "tree-cache";

/// The options of a node that are not in its configuration.
#[derive(Debug, Clone, Copy)]
pub struct RunOptions {
    /// Whether the node exits when its parent process does.
    pub with_parent: bool,
    /// Whether it only mounts the remote of a copy, which another node serves.
    pub mount_only: bool,
    /// Whether this is the trial run of an upgrade, which reports once as the agent and writes nothing.
    pub trial: bool,
    /// Whether the Windows service runs this node, and restarts it when it exits.
    pub supervised: bool,
}

/// Runs the node that the file `config` describes, until a signal arrives or a role fails for good.
pub async fn run(config: &Path, options: RunOptions) -> Result<(), CliError> {
    if options.with_parent {
        process::end_with_parent()?;
    }
    let mut settings = NodeSettings::load(config)?;
    start_log(&settings)?;
    node_s3::client::configure_roles(config, settings.bucket_roles.clone());
    if options.trial {
        // On Windows, a job object ends the trial with its parent.
        #[cfg(target_os = "linux")]
        process::follow_parent()?;
        settings.roles = vec![RoleName::Client];
        settings.metrics_listen = None;
        settings.client_schedule = false;
    }
    if !settings.roles.contains(&RoleName::Client) {
        crate::allocator::reuse_pack_buffers();
    }
    let mut signals = StopSignals::listen()?;
    if options.mount_only {
        #[cfg(target_os = "linux")]
        return Box::pin(remote::mount_only(&settings, &mut signals)).await;
        #[cfg(not(target_os = "linux"))]
        return Err(CliError::linux_only("--mount-only"));
    }

    let follows_schedule = settings.roles.contains(&RoleName::Client) && settings.client_schedule;
    let unusable = |error| CliError::file("use the data directory", &settings.data_dir, &error);
    let disk = Arc::new(DataDir::open(&settings.data_dir).map_err(unusable)?);
    let guard = if options.trial { None } else { Some(lock_data_dir(&*disk, &settings)?) };
    if follows_schedule && let Err(error) = disk.keep_reserve() {
        tracing::info!(%error, "cannot reserve space for when this disk is full");
    }
    let program = if follows_schedule { upgradable_program(config, &settings) } else { None };
    if let Some(program) = &program
        && roll_back_if_crashing(program, &disk).await
    {
        drop(guard);
        return restart(&program.path, options);
    }

    let cache = cache_settings(&settings, follows_schedule);
    let real = RealEnv::open(&EnvSettings { data: settings.data_dir.clone(), cache }).await.map_err(unusable)?;
    let mut env = real.env().clone();
    if options.trial {
        env.disk = Arc::new(TrialDataDir(env.disk));
    }
    let serving = serve(&env, &settings, program.as_ref(), options, &mut signals);
    #[cfg(target_os = "linux")]
    let serving = remote::while_mounted(&settings, Box::pin(serving));
    let done = serving.await;
    real.close().await;
    match (done?, program) {
        // A stop signal that has arrived meanwhile takes precedence over the restart.
        (StopReason::ProgramReplaced, Some(program)) if signals.next().now_or_never().is_none() => {
            drop(guard);
            return restart(&program.path, options);
        }
        (_, Some(_)) => upgrade::record_clean_stop(&*disk),
        (_, None) => {}
    }
    Ok(())
}

fn upgradable_program(config: &Path, settings: &NodeSettings) -> Option<ThisProgram> {
    match ThisProgram::new(config, &settings.data_dir) {
        Ok(program) => Some(program),
        Err(error) => {
            tracing::warn!(%error, "cannot find this program's file, so upgrades are disabled");
            None
        }
    }
}

fn cache_settings(settings: &NodeSettings, follows_schedule: bool) -> CacheSettings {
    if follows_schedule {
        // The agent has a separate cache, so that commands can lock theirs while it runs.
        client_cache(&settings.data_dir.join(actors_client::state::AGENT_CACHE.name))
    } else {
        let keeps_nodes = settings.roles.contains(&RoleName::Orchestrator);
        let directory = keeps_nodes.then(|| settings.data_dir.join(TREE_CACHE));
        CacheSettings { directory, memory_bytes: CACHE_BYTES, disk_bytes: 0 }
    }
}

/// Counts this start. Returns true if a new program has restarted too often and was rolled back.
async fn roll_back_if_crashing(program: &ThisProgram, disk: &Arc<DataDir>) -> bool {
    match upgrade::record_start(&**disk, SystemClock::new().now()) {
        StartupState::Proven => false,
        StartupState::OnProbation => {
            abort_on_panic(disk.clone());
            program.finish_installing().await;
            false
        }
        StartupState::RollBack => {
            tracing::warn!("the upgraded program keeps crashing; rolling back to the previous version");
            program.roll_back().await.inspect_err(|why| tracing::warn!(why, "the rollback failed")).is_ok()
        }
    }
}

/// Makes a panic abort the process while an upgraded program is on probation. Only process starts count towards a
/// rollback, so a role that restarts within the process would go unnoticed.
fn abort_on_panic(disk: Arc<DataDir>) {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        previous_hook(panic);
        if !actors_net::db::is_catching_panics() && actors_client::runs::load_upgrades(&*disk).is_on_probation() {
            std::process::abort();
        }
    }));
}

/// Continues with the program that an upgrade or a rollback has installed. A supervised node only returns, because the
/// Windows service starts it again.
fn restart(program: &Path, options: RunOptions) -> Result<(), CliError> {
    if options.supervised {
        Ok(())
    } else {
        Err(replace_process(Command::new(program).args(std::env::args_os().skip(1))))
    }
}

/// Records that a stopped node's data directory is the one that it last ran with.
pub async fn vouch(settings: &NodeSettings) -> Result<(), CliError> {
    let cache = CacheSettings { directory: None, memory_bytes: CACHE_BYTES, disk_bytes: 0 };
    let real = RealEnv::open(&EnvSettings { data: settings.data_dir.clone(), cache }).await;
    let real = real.map_err(|error| CliError::file("use the data directory", &settings.data_dir, &error))?;
    let vouched =
        lock_data_dir(&*real.env().disk, settings).and_then(|_guard| Ok(actors_orchestrator::vouch(real.env())?));
    real.close().await;
    vouched
}

/// Locks the data directory. Two nodes that shared it could cast conflicting votes as one voter.
fn lock_data_dir(disk: &dyn Disk, settings: &NodeSettings) -> Result<Box<dyn DiskLockGuard>, CliError> {
    disk.lock(actors_client::state::NODE_LOCK.name).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => {
            CliError::retry(format!("another node is using the data directory {}", disk.location()))
                .hint("Stop it first, or give this one a directory of its own.")
        }
        _ => CliError::file("lock", &settings.data_dir, &error),
    })
}

/// The reason for a graceful stop.
enum StopReason {
    Requested,
    /// The executable was replaced.
    ProgramReplaced,
}

/// Whether a policy may upgrade this client. `None` if neither the configuration nor another role decides it.
fn allows_upgrades(settings: &NodeSettings) -> Option<bool> {
    // Their units run the same program, and are upgraded one at a time.
    let has_other_roles = cfg!(target_os = "linux")
        && ["/var/lib/nuthatch-orchestrator", "/var/lib/nuthatch-storage"]
            .iter()
            .any(|data_dir| Path::new(data_dir).exists());
    settings.client_upgrade.or(has_other_roles.then_some(false))
}

/// Starts the configured roles, prints their lines on stdout, and runs until the node must stop or its program is
/// replaced.
async fn serve(
    env: &Env,
    settings: &NodeSettings,
    program: Option<&ThisProgram>,
    options: RunOptions,
    signals: &mut StopSignals,
) -> Result<StopReason, CliError> {
    let reported = CancellationToken::new();
    let mut roles = Vec::new();
    let mut lines = Vec::new();
    let metrics = MetricsRegistry::default();
    for name in &settings.roles {
        match name {
            RoleName::Orchestrator => {
                let role_settings = actors_orchestrator::OrchestratorSettings {
                    address: settings.address.clone(),
                    admin_endpoint: settings
                        .admin_listen
                        .map(|listen| actors::bind_admin_endpoint(env, listen))
                        .transpose()?,
                    tunnel_endpoint: listen_for_tunnels(env, settings).await?,
                    metrics: metrics.clone(),
                    ..Default::default()
                };
                let bound = actors::orchestrator(env, settings.listen, role_settings)?;
                lines.extend([format!("listening on {}", bound.address), format!("code {}", bound.code)]);
                roles.push(bound.role);
            }
            RoleName::Client => {
                let duties = if options.trial {
                    AgentDuties::Trial(reported.clone())
                } else {
                    regular_duties(settings, program)
                };
                let role_settings = AgentSettings {
                    refresh_interval: settings.client_refresh,
                    duties,
                    restore_dir: settings.client_restore_dir.as_deref().map(protocol::path::from_host),
                    metrics: metrics.clone(),
                    local_listener: if options.trial { None } else { listen_for_local_users(settings) },
                };
                let (id, role) = actors_client::agent(env, role_settings)?;
                lines.push(format!("client {id}"));
                roles.push(role);
            }
            #[cfg(not(target_os = "linux"))]
            RoleName::Storage => return Err(CliError::linux_only("the built-in storage")),
            #[cfg(target_os = "linux")]
            RoleName::Storage => {
                if let Some(storage) = &settings.storage {
                    roles.push(storage::role(env, storage)?);
                }
            }
        }
    }

    let mut listener = None;
    if let Some(address) = settings.metrics_listen {
        let bound = TcpListener::bind(address).await.and_then(|bound| Ok((bound.local_addr()?, bound)));
        let (address, bound) =
            bound.map_err(|error| CliError::invalid(format!("cannot serve metrics on {address}: {error}")))?;
        lines.push(format!("metrics http://{address}/metrics"));
        listener = Some(bound);
    }
    if settings.roles.contains(&RoleName::Orchestrator) {
        // This line is the last, because scripts read the others by their position.
        lines.push(format!("key {}", actors_net::identity::NodeIdentity::load_or_create(&*env.disk, &*env.rng)?.key()));
    }

    let serves_storage = settings.roles.contains(&RoleName::Storage);
    let metrics_server = async {
        match &listener {
            Some(listener) => crate::metrics::serve(env, listener, &metrics, serves_storage).await,
            None => std::future::pending().await,
        }
    };
    let mut system = RunningNode::start(env, roles).await?;
    for text in &lines {
        print_line(text);
    }
    tracing::info!(roles = ?settings.roles, data_dir = %settings.data_dir.display(), "the node has started");

    let replaced = async {
        let Some(program) = program else { return std::future::pending().await };
        program.replaced.cancelled().await;
    };
    let tests_itself =
        !cfg!(target_os = "linux") && program.is_some() && settings.data_dir == node_host::os::system_data_dir();
    let failed = || {
        CliError::internal("the node stopped unexpectedly")
            .hint("The last errors in the log on standard error show why.")
    };
    let ended = tokio::select! {
        () = system.until_ended() => return Err(failed()),
        () = metrics_server => return Err(failed()),
        () = signals.next() => StopReason::Requested,
        () = process::stop_request(), if options.supervised => StopReason::Requested,
        () = reported.cancelled() => {
            print_line(&format!("{TRIAL_REPORTED_PREFIX}{AGENT}"));
            StopReason::Requested
        }
        () = replaced => StopReason::ProgramReplaced,
        never = self_test::run_while_required(env, &settings.data_dir), if tests_itself => match never {},
    };
    tracing::info!("the node is stopping");
    system.stop().await;
    Ok(ended)
}

fn regular_duties(settings: &NodeSettings, program: Option<&ThisProgram>) -> AgentDuties {
    if !settings.client_schedule {
        return AgentDuties::None;
    }
    let upgrader =
        |program: &ThisProgram| Upgrader { installer: Arc::new(program.clone()), allowed: allows_upgrades(settings) };
    AgentDuties::Schedule(program.map(upgrader))
}

/// Listens on the local socket, if this agent has one. Backups do not need it, so a failure is only a warning.
fn listen_for_local_users(settings: &NodeSettings) -> Option<Arc<dyn LocalListener>> {
    let address = node_host::local::address_of(&settings.data_dir)?;
    let warn = |error: &std::io::Error| {
        tracing::warn!(%error, "cannot listen on {}, so users cannot see this machine's backups", address.display());
    };
    node_host::local::listen(&address).inspect_err(warn).ok()
}

/// Binds `tcp_listen`, if it is set.
async fn listen_for_tunnels(env: &Env, settings: &NodeSettings) -> Result<Option<actors_net::QuicEndpoint>, CliError> {
    let Some(address) = settings.tcp_listen else { return Ok(None) };
    let listener = node_host::tunnel::WebSocketListener::bind(address, settings.tcp_storage, env.clock.clone()).await;
    let listener = listener.map_err(|error| {
        CliError::invalid(format!("cannot listen on TCP {address}: {error}")).hint("Change or remove `tcp_listen`.")
    })?;
    let identity = actors_net::identity::NodeIdentity::load_or_create(&*env.disk, &*env.rng)?;
    Ok(Some(actors_net::QuicEndpoint::for_tunnels(env, &identity, Arc::new(listener))?))
}

/// Lets the `info` messages of the target `events` through if the level is `warn`, which `setup` configures.
fn with_events(directives: &str) -> String {
    let is_warn = directives.split(',').any(|directive| directive == "warn");
    if is_warn { format!("events=info,{directives}") } else { directives.to_owned() }
}

fn start_log(settings: &NodeSettings) -> Result<(), CliError> {
    let level = std::env::var("NUTHATCH_LOG").unwrap_or_else(|_| settings.log_level.clone());
    let LogLevel { directives, warning } = LogLevel::read(&level, "info");
    // Libraries log only internals below the warning level. The user's directives come later, and so win.
    let filter = EnvFilter::try_new(format!("{LIBRARY_LOG_LEVELS},{}", with_events(&directives))).map_err(|error| {
        CliError::usage(format!("log.level = {level:?} cannot be used: {error}"))
            .hint("Use error, warn, info, debug or trace.")
    })?;
    // Stderr may be closed or its disk full, and reporting that on stderr would crash the node.
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).log_internal_errors(false);
    let ansi = std::io::IsTerminal::is_terminal(&std::io::stderr());
    match settings.log_format {
        LogFormat::Text => log.with_ansi(ansi).fmt_fields(node_host::text::SafeFields).init(),
        LogFormat::Json => log.json().init(),
    }
    warning.inspect(|warning| tracing::warn!("{warning}"));
    Ok(())
}
