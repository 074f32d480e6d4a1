//! The ties of a node's process to its parent and to its successor.

use std::{path::Path, process::Command};

use node_session::error::CliError;

/// Replaces this process with a command, so that its supervisor keeps tracking it. Returns only on failure.
///
/// Windows cannot do that, so there the process waits for the command and exits with its code.
pub fn replace_process(command: &mut Command) -> CliError {
    #[cfg(unix)]
    let error = std::os::unix::process::CommandExt::exec(command);
    #[cfg(windows)]
    let error = {
        // Ctrl-C reaches both processes, and must not end this one first.
        let _signals = node_session::terminal::signals::StopSignals::listen();
        match command.status() {
            Ok(status) => std::process::exit(status.code().unwrap_or(1)),
            Err(error) => error,
        }
    };
    CliError::file("run", Path::new(command.get_program()), &error)
}

/// Waits until the Windows service closes this process's standard input, or dies.
#[cfg(windows)]
pub async fn stop_request() {
    // A blocking read would also block every other use of the handle, such as by a library that is being loaded.
    let mut poll = tokio::time::interval(std::time::Duration::from_secs(1));
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while node_sys::windows::machine::is_input_pipe_open() {
        poll.tick().await;
    }
}

/// Other service managers send a signal.
#[cfg(unix)]
pub async fn stop_request() {
    std::future::pending().await
}

#[cfg(target_os = "linux")]
pub fn follow_parent() -> Result<(), CliError> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
        .map_err(|error| CliError::internal(format!("cannot watch the parent process: {error}")))
}

#[cfg(target_os = "linux")]
pub fn end_with_parent() -> Result<(), CliError> {
    follow_parent()?;
    // It may have ended before the request, and left this process to init. In a container, `setup` itself is init.
    let program = |process: &str| std::fs::read_link(format!("/proc/{process}/exe")).ok();
    let is_own_init = || program("1").is_some_and(|init| Some(init) == program("self"));
    if rustix::process::getppid().is_none_or(|parent| parent.is_init() && !is_own_init()) {
        return Err(CliError::cancelled("the parent process has exited"));
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub fn end_with_parent() -> Result<(), CliError> {
    Err(CliError::linux_only("--with-parent"))
}
