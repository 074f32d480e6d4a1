//! Writes the server's configuration and starts it: as systemd services, or as a child process.

use std::{
    io,
    path::{Path, PathBuf},
};

use env::Disk as _;
use node_host::DataDir;
use node_session::{
    child::ChildNode,
    command,
    error::{CliError, ErrorCode},
    settings::NodeSettings,
    terminal::{output::CommandOutput, signals::StopSignals},
};

use super::{SetupArgs, state::SetupState, systemd};

/// The time for which a server runs that is no systemd service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ServerLifetime {
    /// Until the setup is done.
    Setup,
    /// Until Ctrl-C. The command waits for that.
    Foreground,
    /// Beyond this command, so that a person with one terminal can go on.
    Background,
}

impl ServerLifetime {
    /// The lifetime of a server that never outlives the command.
    pub fn attached(args: &SetupArgs, output: CommandOutput) -> Self {
        if args.no_run || output.is_json() { Self::Setup } else { Self::Foreground }
    }

    /// The lifetime of a cluster's first server, which stays in the background after an interactive setup.
    pub fn of(args: &SetupArgs, output: CommandOutput) -> Self {
        match Self::attached(args, output) {
            Self::Foreground if args.is_guided(output) => Self::Background,
            other => other,
        }
    }
}

/// A running server. It has a child process only if this command has started one.
pub struct SetupServer {
    child: Option<ChildNode>,
    pub lifetime: ServerLifetime,
}

impl SetupServer {
    /// Starts whatever is not running yet.
    pub async fn start(state: &SetupState, home: &Path, lifetime: ServerLifetime) -> Result<Self, CliError> {
        if state.is_service {
            return systemd::start(state).await.map(|()| Self { child: None, lifetime });
        }
        let config = state.config_path(home);
        let roles = if state.directory.is_some() { r#"["orchestrator", "storage"]"# } else { r#"["orchestrator"]"# };
        let text = format!(
            "{CONFIG_HEADING}data_dir = {}\nroles = {roles}\nlisten = \"{}\"\n{}",
            toml_string(&state.data_dir),
            state.listen_address(state.port),
            super::tcp::config_lines(state) + &storage_section(state),
        );
        write_config(state, &config, &text)?;
        let disk = DataDir::open(&state.data_dir).map_err(|error| CliError::file("create", &state.data_dir, &error))?;
        if is_running(&disk) {
            return Ok(Self { child: None, lifetime });
        }
        let outlives = lifetime == ServerLifetime::Background;
        let (child, _) = ChildNode::start("the server", &config, outlives, ["listening on "]).await?;
        Ok(Self { child: Some(child), lifetime })
    }

    /// Stops the child process, if there is one.
    pub async fn stop(&mut self) {
        if let Some(process) = &mut self.child {
            process.stop().await;
        }
    }

    /// Says whether the server keeps running, and how to stop and start it. `agent` runs in the background too.
    /// A server in the background is also set up to start after a reboot.
    pub async fn hand_over(&self, state: &SetupState, home: &Path, agent: Option<&ChildNode>) -> String {
        let command = command!("nuthatch node run --config {}", state.config_path(home).display()).line();
        let server = if self.lifetime == ServerLifetime::Background { self.child.as_ref() } else { None };
        let ids: Vec<String> =
            server.into_iter().chain(agent).filter_map(ChildNode::id).map(|id| id.to_string()).collect();
        if !ids.is_empty() {
            let mut configs = Vec::from_iter((!state.is_service).then(|| state.config_path(home)));
            let agent_data = super::this_machine::data_dir().ok().filter(|_| state.own_sources.is_some());
            configs.extend(agent_data.map(|data| data.join(crate::service::manager::CONFIG)));
            let at_boot = super::at_boot::arrange(&configs).await;
            return format!(
                "Nuthatch runs in the background. To stop it: kill {}\n\
                 After that, {setup} starts it again.\n{}",
                ids.join(" "),
                at_boot
                    .as_deref()
                    .unwrap_or("Run that after each reboot too, because you have neither systemd nor cron."),
                setup = command!("nuthatch setup").as_written()
            );
        }
        match (&self.child, self.lifetime) {
            _ if state.is_service => "The server runs as a systemd service, and starts at boot.".into(),
            (None, _) => "The server is running already.".into(),
            (_, ServerLifetime::Foreground) => {
                format!("The server runs until you press Ctrl-C. To start it again:\n  {command}")
            }
            _ => format!("The server is not running. Start it with:\n  {command}"),
        }
    }

    /// Ends the command's part in the server's lifetime. In the foreground, it fails if the server ends before a signal.
    pub async fn finish(&mut self, signals: &mut StopSignals) -> Result<(), CliError> {
        if self.child.is_none() || self.lifetime == ServerLifetime::Background {
            return Ok(());
        }
        if self.lifetime == ServerLifetime::Foreground
            && let Some(error) = signals.run_until_signal(self.wait_for_failure()).await
        {
            return Err(error);
        }
        self.stop().await;
        Ok(())
    }

    /// Waits until the child process ends by itself.
    async fn wait_for_failure(&mut self) -> CliError {
        let Some(process) = &mut self.child else { return std::future::pending().await };
        process.wait_for_exit().await;
        CliError::internal("the server has stopped").hint(format!("{} says why.", process.log().display()))
    }
}

/// Whether a node uses this data directory.
fn is_running(disk: &DataDir) -> bool {
    disk.lock(actors_client::state::NODE_LOCK.name).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Keeps nodes out of the server's data directory. Fails if one uses it.
pub fn lock_stopped(state: &SetupState) -> Result<Box<dyn env::disk::DiskLockGuard>, CliError> {
    let disk = DataDir::open(&state.data_dir).map_err(|error| CliError::file("open", &state.data_dir, &error))?;
    actors_client::state::NODE_LOCK.try_take(&disk)?.ok_or_else(|| {
        CliError::retry(format!("a server still uses {}. Nothing was changed", state.data_dir.display()))
            .hint("Stop it, and run this command again.")
    })
}

/// Adds advice to run `setup` to the error of an outage, if this user's server is stopped or half rebuilt. Only `setup`
/// starts a server without systemd, also after a reboot.
pub fn advise_start(mut error: CliError) -> CliError {
    if error.code != ErrorCode::Retry {
        return error;
    }
    let Some(step) = SetupState::of_this_user().and_then(|(home, state)| next_step(&home, &state)) else {
        return error;
    };
    // The link only guesses at a move or a loss, and here the cause is known.
    if let Some(guess) = error.message.find(&format!(". {}", actors_net::MOVE_GUESS)) {
        error.message.truncate(guess);
        return error.hint(step);
    }
    let hint = error.hint.as_ref().map(|hint| format!("{step} {hint}"));
    error.hint(hint.unwrap_or(step))
}

/// The reason why the server does not answer, with the command that helps.
fn next_step(home: &Path, state: &SetupState) -> Option<String> {
    let setup = command!("nuthatch setup --home {}", home.display());
    let is_done = state.stage == super::state::SetupStage::Done;
    // A server that has lost its data needs a rebuild. The test must not create a lock that the service cannot open.
    let is_stopped = state.data_dir.join(actors_client::state::NODE_LOCK.name).exists()
        && DataDir::open(&state.data_dir).is_ok_and(|disk| !is_running(&disk));

    let continuation = if is_stopped && state.is_retiring || !is_done && state.is_rebuilt_in_place() {
        command!("nuthatch setup --rebuild --home {}", home.display())
    } else if !is_done && state.rebuild.is_some() {
        setup
    } else if is_done && is_stopped {
        return Some(format!("The server on this machine is not running. {setup} starts it again."));
    } else {
        return None;
    };
    Some(format!("The rebuild of this server has not finished. If it has stopped, {continuation} continues it."))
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
    let settings = NodeSettings::load(config)?;
    let port = settings.listen.port();
    if wanted_port.is_some_and(|wanted| wanted != 0 && wanted != port) {
        return Err(CliError::usage(format!("{} has the port {port}", config.display()))
            .hint("Change `listen` in that file, and leave --port out."));
    }
    Ok((settings.data_dir, Some(port)))
}

/// The first line of the files that setup writes.
pub const CONFIG_HEADING: &str =
    "# Written by `nuthatch setup`. docs/reference/configuration.md describes the settings.\n";

/// The `[storage]` section, or nothing without the built-in storage.
pub fn storage_section(state: &SetupState) -> String {
    let Some(directory) = &state.directory else { return String::new() };
    let listen = state.listen_address(state.storage_port);
    let name = toml::Value::from(&*state.address);
    format!("\n[storage]\nlisten = \"{listen}\"\ndir = {}\nnames = [{name}]\n", toml_string(directory))
}

/// A path as a TOML string.
pub fn toml_string(path: &Path) -> toml::Value {
    (&*path.to_string_lossy()).into()
}

/// Writes a file that holds no secret. Once the cluster has its storage, a file that exists is the admin's to edit.
pub fn write_config(state: &SetupState, path: &Path, text: &str) -> Result<(), CliError> {
    let has_storage = state.stage > super::state::SetupStage::Begun || state.is_rebuilt_in_place();
    if has_storage && path.exists() {
        return Ok(());
    }
    node_session::systemd::write_config(path, text)
}
