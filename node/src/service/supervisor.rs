//! The process of the Windows service. It runs the agent as a child, logs its output and restarts it, as systemd does
//! on Linux. The log thus also has the agent's panics and the output of its hooks.
//!
//! Invariant: the supervisor outlives upgrades, so every version accepts `node run --config FILE --supervised`. Such
//! an agent stops when its standard input closes, and exits with 0 once its program has been replaced.

use std::{
    ffi::OsString,
    io::{self, PipeWriter},
    path::Path,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use node_host::{os, private_dir};
use node_session::{command, error::CliError};
use repo::CancellationToken;
use tokio::{process::Command, time::timeout};
use tracing::instrument::WithSubscriber as _;
use windows_service::{
    define_windows_service,
    service::{ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState, ServiceStatus, ServiceType},
    service_control_handler::{self, ServiceControlHandlerResult},
    service_dispatcher,
};

use super::{
    log_file,
    manager::{CONFIG, LOG, NAME},
    reminders,
};

/// The delay after a failure, which keeps an agent that cannot start from filling the log.
pub const RESTART_DELAY: Duration = Duration::from_secs(10);
/// The delay after a clean exit, which normally follows an upgrade.
const UPGRADE_DELAY: Duration = Duration::from_secs(1);
/// The time that the agent has to run its remaining hooks. Windows Installer waits 30 seconds for a service to stop.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// The timeout for the last lines of the log, because a hook's children may keep the pipe open.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);
const LOG_BYTES_MAX: u64 = 10 << 20;

define_windows_service!(entry_point, service_main);

/// Connects to the service control manager, and blocks until the service has stopped.
pub fn run() -> Result<(), CliError> {
    service_dispatcher::start(NAME, entry_point).map_err(|_| {
        CliError::usage("only the Windows service manager can run this command")
            .hint(format!("Start the service with {}.", command!("nuthatch node service install")))
    })
}

fn service_main(_: Vec<OsString>) {
    const ERROR_ACCESS_DENIED: u32 = 5;
    let stop = CancellationToken::new();
    let request = stop.clone();
    let registered = service_control_handler::register(NAME, move |control| match control {
        ServiceControl::Stop | ServiceControl::Preshutdown => {
            request.cancel();
            ServiceControlHandlerResult::NoError
        }
        ServiceControl::Interrogate => ServiceControlHandlerResult::NoError,
        _ => ServiceControlHandlerResult::NotImplemented,
    });
    let Ok(handle) = registered else { return };
    let report = |state, code| _ = handle.set_service_status(status(state, code));
    report(ServiceState::Running, 0);
    let report_stopping = async {
        stop.cancelled().await;
        report(ServiceState::StopPending, 0);
        std::future::pending().await
    };
    let work = async {
        tokio::select! { done = supervise_with_log(&stop) => done, never = report_stopping => never }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Windows records the code in its event log. The one error without a code is an untrusted data directory.
    let code = match runtime.and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => 0,
        Err(error) => error.raw_os_error().map_or(ERROR_ACCESS_DENIED, i32::cast_unsigned),
    };
    report(ServiceState::Stopped, code);
}

fn status(state: ServiceState, code: u32) -> ServiceStatus {
    ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: state,
        controls_accepted: match state {
            ServiceState::Running => ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN,
            _ => ServiceControlAccept::empty(),
        },
        exit_code: ServiceExitCode::Win32(code),
        checkpoint: 0,
        wait_hint: if state == ServiceState::StopPending { STOP_TIMEOUT + LOG_TIMEOUT } else { Duration::ZERO },
        process_id: None,
    }
}

async fn supervise_with_log(stop: &CancellationToken) -> io::Result<()> {
    let program = std::env::current_exe()?;
    let data = os::system_data_dir();
    // Any user can create directories in ProgramData, and could plant a configuration or redirect the log.
    // This refuses such a directory. It also removes the rights that Explorer adds when an administrator opens it.
    private_dir(&data)?;
    let (reader, writer) = io::pipe()?;
    let path = data.join(LOG);
    let logged = CancellationToken::new();
    let logging = logged.clone().drop_guard();
    std::thread::Builder::new().name("log".into()).spawn(move || {
        log_file::record(reader, &path, LOG_BYTES_MAX);
        drop(logging);
    })?;
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(writer.try_clone()?)).finish();
    let config = data.join(CONFIG);
    let work = async {
        tokio::select! {
            () = supervise(&program, &config, writer, stop) => {}
            never = reminders::run(&program) => match never {},
        }
    };
    work.with_subscriber(log).await;
    let _ = timeout(LOG_TIMEOUT, logged.cancelled()).await;
    Ok(())
}

async fn supervise(program: &Path, config: &Path, log: PipeWriter, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        let mut delay = RESTART_DELAY;
        match run_agent(program, config, &log, stop).await {
            Ok(status) if status.success() => delay = UPGRADE_DELAY,
            Ok(status) => tracing::error!("the agent failed ({status})"),
            Err(error) => tracing::error!("cannot run {}: {error}", program.display()),
        }
        let _ = timeout(delay, stop.cancelled()).await;
    }
}

async fn run_agent(
    program: &Path,
    config: &Path,
    log: &PipeWriter,
    stop: &CancellationToken,
) -> io::Result<ExitStatus> {
    let mut command = Command::new(program);
    command.args(["node", "run", "--config"]).arg(config).arg("--supervised");
    let mut agent = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
    let input = agent.stdin.take();
    tokio::select! {
        status = agent.wait() => return status,
        () = stop.cancelled() => drop(input),
    }
    if timeout(STOP_TIMEOUT, agent.wait()).await.is_err() {
        tracing::warn!("the agent did not stop in time, and is killed");
        agent.start_kill()?;
    }
    agent.wait().await
}
