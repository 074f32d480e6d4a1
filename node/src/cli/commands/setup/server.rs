//! Writes the server's configuration and starts it: as systemd services, or as a child process.

use std::{io, path::Path};

use env::Disk as _;
use node_host::DataDir;
use node_session::{child::Process, error::CliError};

use super::{state::State, systemd};

/// A running server. It has a child process only if this command has started one.
pub struct Server(Option<Process>);

impl Server {
    /// Starts whatever is not running yet.
    pub async fn start(state: &State, home: &Path) -> Result<Self, CliError> {
        if state.is_service {
            return systemd::start(state).await.map(|()| Self(None));
        }
        let config = state.config(home);
        let roles = if state.directory.is_some() { r#"["orchestrator", "storage"]"# } else { r#"["orchestrator"]"# };
        let text = format!(
            "{HEADING}data_dir = {}\nroles = {roles}\nlisten = \"{}\"\n{}\n[log]\nlevel = \"warn\"\n",
            quoted(&state.data_dir),
            state.listen(state.port),
            super::tcp::settings(state) + &storage_section(state),
        );
        write_config(state, &config, &text)?;
        let disk = DataDir::open(&state.data_dir).map_err(|error| CliError::file("create", &state.data_dir, &error))?;
        if disk.lock(actors_client::state::NODE_LOCK.name).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        {
            return Ok(Self(None));
        }
        Ok(Self(Some(Process::start("the server", &config, false, ["listening on "]).await?.0)))
    }

    /// Whether the server ends with this command.
    pub fn is_child(&self) -> bool {
        self.0.is_some()
    }

    /// Stops the child process, if there is one.
    pub async fn stop(&mut self) {
        if let Some(process) = &mut self.0 {
            process.stop().await;
        }
    }

    /// Waits until the child process ends by itself.
    pub async fn failure(&mut self) -> CliError {
        let Some(process) = &mut self.0 else { return std::future::pending().await };
        process.ended().await;
        CliError::new("internal", "the server has stopped").hint(format!("{} says why.", process.log().display()))
    }
}

/// The first line of the files that setup writes.
pub const HEADING: &str = "# Written by `nuthatch setup`. docs/configuration.md describes the settings.\n";

/// The `[storage]` section, or nothing without the built-in storage.
pub fn storage_section(state: &State) -> String {
    let Some(directory) = &state.directory else { return String::new() };
    let listen = state.listen(state.storage_port);
    let name = toml::Value::from(&*state.address);
    format!("\n[storage]\nlisten = \"{listen}\"\ndir = {}\nnames = [{name}]\n", quoted(directory))
}

/// A path as a TOML string.
pub fn quoted(path: &Path) -> toml::Value {
    (&*path.to_string_lossy()).into()
}

/// Writes a file that holds no secret. Once the cluster has its storage, a file that exists is the admin's to edit.
pub fn write_config(state: &State, path: &Path, text: &str) -> Result<(), CliError> {
    if state.stage > super::state::Stage::Begun && path.exists() {
        return Ok(());
    }
    node_session::systemd::write_config(path, text)
}
