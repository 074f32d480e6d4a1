//! Writes the server's configuration and starts it: as systemd services, or as a child process.

use std::{
    io,
    path::{Path, PathBuf},
};

use env::Disk as _;
use node_host::{DataDir, text::word};
use node_session::{child::Process, error::CliError, settings::Settings, terminal::signals::StopSignals};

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
            "{HEADING}data_dir = {}\nroles = {roles}\nlisten = \"{}\"\n{}",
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

    /// Says whether the server keeps running, and how to start it. With `stays`, this command waits for it.
    pub fn describe(&self, state: &State, config: &Path, stays: bool) -> String {
        let command = format!("nuthatch node run --config {}", word(&config.to_string_lossy()));
        match (self.is_child(), stays) {
            _ if state.is_service => "The server runs as a systemd service, and starts at boot.".into(),
            (false, _) => "The server is running already.".into(),
            (true, true) => format!("The server runs until you press Ctrl-C. To start it again:\n  {command}"),
            (true, false) => format!("The server is not running. Start it with:\n  {command}"),
        }
    }

    /// Stops the child process at the next signal, and fails if it ends before that.
    pub async fn run_until_signal(&mut self, signals: &mut StopSignals) -> Result<(), CliError> {
        if let Some(error) = signals.guard(self.failure()).await {
            return Err(error);
        }
        self.stop().await;
        Ok(())
    }

    /// Waits until the child process ends by itself.
    async fn failure(&mut self) -> CliError {
        let Some(process) = &mut self.0 else { return std::future::pending().await };
        process.ended().await;
        CliError::new("internal", "the server has stopped").hint(format!("{} says why.", process.log().display()))
    }
}

/// The data directory and the port in an orchestrator's configuration, or only `default_data` if there is no such file.
pub fn configured_orchestrator(
    config: &Path,
    default_data: PathBuf,
    wanted_port: Option<u16>,
) -> Result<(PathBuf, Option<u16>), CliError> {
    if !config.exists() {
        return Ok((default_data, None));
    }
    let settings = Settings::load(config)?;
    let port = settings.listen.port();
    if wanted_port.is_some_and(|wanted| wanted != 0 && wanted != port) {
        return Err(CliError::usage(format!("{} has the port {port}", config.display()))
            .hint("Change `listen` in that file, and leave --port out."));
    }
    Ok((settings.data_dir, Some(port)))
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
