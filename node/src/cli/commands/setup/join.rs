//! `nuthatch setup --join`: starts an orchestrator that waits to be added to an existing cluster.
//!
//! It keeps no state of its own. A repeated run finds the configuration, and starts the same node again.

use std::path::Path;

use node_host::{DataDir, host_name};
use node_session::{
    command,
    error::{CliError, CommandExit},
    terminal::{output::CommandOutput, signals::StopSignals},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    SetupArgs,
    answers::{self, is_adopted},
    cluster::adoption_code,
    server::{ServerLifetime, SetupServer, configured_orchestrator},
    state::{SERVER_CONFIG, SERVER_DATA, SetupStage, SetupState},
    systemd,
};

#[derive(Serialize, JsonSchema)]
struct SetupJoinReport<'a> {
    name: &'a str,
    address: &'a str,
    /// The adoption code, unless the node belongs to a cluster already.
    code: Option<&'a str>,
    service: bool,
    config: &'a Path,
}

pub async fn run(args: &SetupArgs, home: &Path, output: CommandOutput) -> Result<CommandExit, CliError> {
    if SetupState::load(home)?.is_some() {
        return Err(CliError::invalid("`setup` has made this machine the server of a cluster. Nothing was changed")
            .hint("Use --join on the machine that is to be added."));
    }
    let state = plan_state(args, home, output).await?;
    if !state.is_service {
        DataDir::open(home).map_err(|error| CliError::file("create", home, &error))?;
    }
    let mut signals = StopSignals::listen()?;
    output.status("Starting the orchestrator.");
    let mut server = SetupServer::start(&state, home, ServerLifetime::attached(args, output)).await?;
    let code = if is_adopted(&state.data_dir)? { None } else { Some(adoption_code(&state).await?.to_string()) };

    let name = args.name.clone().unwrap_or_else(host_name);
    let address = state.host_port(state.port);
    let config = state.config_path(home);
    let report = SetupJoinReport {
        name: &name,
        address: &address,
        code: code.as_deref(),
        service: state.is_service,
        config: &config,
    };
    // The next step is for another machine, so it must not repeat the options of this command.
    let ending = server.hand_over(&state, home, None).await;
    output.result(report, || {
        let next_step = match &code {
            Some(code) => format!(
                "This orchestrator is ready to be added to a cluster. Open UDP and TCP port {} in the firewall.\n\
                 While it is running, run this on the machine on which the cluster was set up:\n\
                 \x20 {}",
                state.port,
                command!("nuthatch orchestrator add {}", format!("{name}={address}#{code}")).as_written().line()
            ),
            None => "This orchestrator belongs to a cluster already.".into(),
        };
        format!("{next_step}\n\n{}", ending)
    });

    server.finish(&mut signals).await?;
    Ok(CommandExit::Success)
}

/// The settings of a server without a storage.
async fn plan_state(args: &SetupArgs, home: &Path, output: CommandOutput) -> Result<SetupState, CliError> {
    let is_service = !args.no_service && systemd::is_installed().await;
    let (data_dir, configured_port) = if is_service {
        systemd::orchestrator_dir_and_port(args.port)?
    } else {
        configured_orchestrator(&home.join(SERVER_CONFIG), home.join(SERVER_DATA), args.port)?
    };
    // Only the packaged configuration of an unused orchestrator may still be changed.
    let stage = if is_service && !is_adopted(&data_dir)? { SetupStage::Begun } else { SetupStage::Done };
    Ok(SetupState {
        stage,
        address: answers::choose_address(args, answers::local_address(), output).await?,
        port: answers::choose_port(args, configured_port, None)?,
        data_dir,
        is_service,
        ..SetupState::default()
    })
}
