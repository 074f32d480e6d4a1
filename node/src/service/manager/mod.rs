//! The agent's registration with the system's service manager: systemd, launchd or that of Windows.

#[cfg(any(target_os = "macos", all(test, unix)))]
mod macos_desktop;
#[cfg_attr(target_os = "linux", path = "systemd.rs")]
#[cfg_attr(target_os = "macos", path = "launchd.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

use std::{path::Path, time::Duration};

use actors_client::is_scheduled;
use env::Env;
pub use node_session::advice::AGENT_CONFIG as CONFIG;
use node_session::error::CliError;

#[cfg(target_os = "macos")]
pub use self::macos_desktop::run_as_application;
#[cfg(not(target_os = "linux"))]
pub use self::system::remove;

/// The name of the agent's service on every system.
pub const NAME: &str = "nuthatch-client";
/// The agent's log in the data directory, on Windows and macOS.
pub const LOG: &str = "agent.log";
/// The number of seconds that the service may take to start. A virus scanner can delay a new program for long.
const START_SECS: u32 = if cfg!(windows) { 60 } else { 10 };

/// Writes the agent's default configuration into the data directory, unless there is one.
pub fn write_config(env: &Env, data: &Path) -> Result<(), CliError> {
    let config = data.join(CONFIG);
    if config.exists() {
        return Ok(());
    }
    let text = format!("data_dir = {}\nroles = [\"client\"]\n", toml::Value::from(&*data.to_string_lossy()));
    env.disk.replace(CONFIG, text.as_bytes()).map_err(|error| CliError::file("write", &config, &error))
}

/// Starts the agent now and at every boot, and waits until it runs. `data` must be the machine's data directory.
pub async fn start(env: &Env, data: &Path) -> Result<(), CliError> {
    if !cfg!(target_os = "linux") {
        write_config(env, data)?;
        // An agent without a schedule does not take the lock that is awaited below.
        if !node_session::settings::NodeSettings::load(&data.join(CONFIG))?.client_schedule {
            return system::start().await;
        }
    }
    system::start().await?;
    for _ in 0..START_SECS {
        env.clock.sleep(Duration::from_secs(1)).await;
        if is_scheduled(env) {
            return Ok(());
        }
    }
    let log = data.join(LOG);
    Err(CliError::internal(format!("the agent of the service {NAME} has not started: see {}", log.display())))
}

/// Copies this program to `path`, and checks that no ordinary user can change what the service runs.
#[cfg(not(target_os = "linux"))]
fn install_program(path: &Path) -> Result<(), CliError> {
    use node_host::os;

    node_host::install_program(path).map_err(CliError::invalid)?;
    for path in [path, &os::system_data_dir()] {
        let trusted = os::canonical(path).and_then(|path| os::check_trusted(&path));
        trusted.map_err(|error| CliError::file("run a service from", path, &error))?;
    }
    Ok(())
}
