//! `nuthatch node service`: installs and removes the agent's service on Windows and macOS.

use std::path::Path;

use node_host::os;
use node_session::{
    command,
    error::CliError,
    platform::AS_ADMIN,
    session::client_env,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::manager::{self, CONFIG, NAME};

/// Install or remove the service that runs this machine's agent.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Install this program as the service, and start or restart it.
    ///
    /// `nuthatch enroll` does this itself. Run it after `nuthatch recover`, after a change of the agent's
    /// configuration, or with a newer program to upgrade by hand.
    #[command(after_long_help = json_help::with_keys::<Report>("Example:\n  nuthatch node service install"))]
    Install {
        /// Do nothing unless the agent has a configuration, which enrollment writes. The MSI uses this.
        #[arg(long, hide = true)]
        if_configured: bool,
    },
    /// Stop and remove the service. The machine keeps its keys.
    #[command(after_long_help = json_help::with_keys::<Report>("Example:\n  nuthatch node service remove"))]
    Remove,
    /// Run as the service. Only Windows itself uses this command.
    #[cfg(windows)]
    #[command(hide = true)]
    Run,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    started: bool,
}

pub async fn run(command: Command, output: CommandOutput) -> Result<(), CliError> {
    let data = os::system_data_dir();
    let (started, text) = match command {
        #[cfg(windows)]
        Command::Run => return crate::service::supervisor::run(),
        _ if !os::is_elevated() => {
            return Err(CliError::denied("only an administrator can change the service")
                .hint(format!("Run the command {AS_ADMIN}.")));
        }
        Command::Install { if_configured: true } if !data.join(CONFIG).exists() => {
            (false, "The agent is not configured, so no service was installed.".into())
        }
        Command::Install { .. } => {
            install(&data).await?;
            (true, format!("The service {NAME} is running, and starts with the machine."))
        }
        Command::Remove => {
            manager::remove().await?;
            (false, format!("The service {NAME} is removed. This machine's keys remain in {}.", data.display()))
        }
    };
    output.result(Report { started }, || text);
    Ok(())
}

async fn install(data: &Path) -> Result<(), CliError> {
    // The keys are not opened, because the MSI could not ask for their passphrase.
    if !data.join(::env::client_files::KEYS).exists() {
        return Err(CliError::invalid(format!(
            "this machine is not enrolled: there are no keys in {}",
            data.display()
        ))
        .hint(format!("Run {}, which also installs the service.", command!("nuthatch enroll"))));
    }
    let real = client_env(data).await?;
    let started = manager::start(real.env(), data).await;
    real.close().await;
    started
}
