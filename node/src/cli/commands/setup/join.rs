//! `nuthatch setup --join`: starts an orchestrator that waits to be added to an existing cluster.
//!
//! It keeps no state of its own. A repeated run finds the configuration, and starts the same node again.

use std::path::Path;

use node_host::{DataDir, host_name};
use node_session::{
    command,
    error::{CliError, Exit},
    terminal::output::Output,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Args,
    answers::{self, is_adopted},
    cluster::adoption_code,
    listen_for_signals,
    server::{Lifetime, Server, configured_orchestrator},
    state::{SERVER_CONFIG, SERVER_DATA, Stage, State},
    systemd,
};

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    name: &'a str,
    address: &'a str,
    /// The adoption code, unless the node belongs to a cluster already.
    code: Option<&'a str>,
    service: bool,
    config: &'a Path,
}

pub async fn run(args: &Args, home: &Path, output: Output) -> Result<Exit, CliError> {
    if State::load(home)?.is_some() {
        return Err(CliError::invalid("`setup` has made this machine the server of a cluster. Nothing was changed")
            .hint("Use --join on the machine that is to be added."));
    }
    let state = plan(args, home, output).await?;
    if !state.is_service {
        DataDir::open(home).map_err(|error| CliError::file("create", home, &error))?;
    }
    let mut signals = listen_for_signals()?;
    output.status("Starting the orchestrator.");
    let mut server = Server::start(&state, home, Lifetime::attached(args, output)).await?;
    let code = if is_adopted(&state.data_dir)? { None } else { Some(adoption_code(&state).await?.to_string()) };

    let name = args.name.clone().unwrap_or_else(host_name);
    let address = state.socket(state.port);
    let config = state.config(home);
    let report =
        Report { name: &name, address: &address, code: code.as_deref(), service: state.is_service, config: &config };
    // The next step is for another machine, so it must not repeat the options of this command.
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
        format!("{next_step}\n\n{}", server.describe(&state, home, None))
    });

    server.finish(&mut signals).await?;
    Ok(Exit::Success)
}

/// The settings of a server without a storage.
async fn plan(args: &Args, home: &Path, output: Output) -> Result<State, CliError> {
    let is_service = !args.no_service && systemd::is_installed().await;
    let (data_dir, configured_port) = if is_service {
        systemd::orchestrator(args.port)?
    } else {
        configured_orchestrator(&home.join(SERVER_CONFIG), home.join(SERVER_DATA), args.port)?
    };
    // Only the packaged configuration of an unused orchestrator may still be changed.
    let stage = if is_service && !is_adopted(&data_dir)? { Stage::Begun } else { Stage::Done };
    Ok(State {
        stage,
        address: answers::address(args, answers::local_address(), output).await?,
        port: answers::port(args, configured_port, None)?,
        data_dir,
        is_service,
        ..State::default()
    })
}
