//! `nuthatch setup`: makes this machine the server of a new cluster.
//!
//! Invariant: every step looks at what exists and does only what is missing, so the command can be repeated after an
//! interruption. It touches no cluster, storage directory or configuration that `setup.json` does not claim.

mod answers;
mod cluster;
mod server;
mod state;
mod systemd;

use std::path::Path;

use protocol::time::UnixMillis;
use serde_json::json;

use self::{
    cluster::Outcome,
    server::Server,
    state::{Stage, State},
};
use crate::{
    cli::args::Setup,
    error::CliError,
    terminal::{human, output::Output, signals::StopSignals, text::word},
};

/// `setup`.
pub async fn run(args: Setup, output: Output) -> Result<(), CliError> {
    let home = args.home.path()?;
    let (mut state, answers) = answers::gather(&args, &home, output).await?;
    let mut signals = StopSignals::listen()
        .map_err(|error| CliError::new("internal", format!("cannot listen for signals: {error}")))?;
    state.save(&home)?;
    output.status("Starting the server.");
    let mut server = Server::start(&state, &home).await?;
    let configured = signals.guard(Box::pin(cluster::configure(&args, &home, &mut state, answers, output))).await;
    let outcome = match configured.unwrap_or_else(|| Err(CliError::cancelled("the setup was interrupted"))) {
        Ok(outcome) => outcome,
        Err(trouble) => {
            server.stop().await;
            if state.stage == Stage::Done {
                return Err(trouble);
            }
            let hint = trouble.hint.clone().map(|hint| hint + " ").unwrap_or_default();
            return Err(trouble.hint(format!("{hint}Run `nuthatch setup` again to continue.")));
        }
    };
    let stays = server.is_child() && !args.no_run && !output.is_json();
    report(&state, &outcome, (&home, &server, stays), output);
    if !stays {
        server.stop().await;
        return Ok(());
    }
    match signals.guard(server.failure()).await {
        Some(trouble) => Err(trouble),
        None => {
            server.stop().await;
            Ok(())
        }
    }
}

fn report(state: &State, outcome: &Outcome, (home, server, stays): (&Path, &Server, bool), output: Output) {
    let Outcome { name, location, is_pruned, token } = outcome;
    let config = state.config(home);
    let object = json!({
        "name": name,
        "address": state.socket(state.port),
        "home": home,
        "storage": location,
        "pruning": is_pruned,
        "service": state.is_service,
        "config": config,
        "token": token.as_ref().map(|token| &token.text),
        "token_uses": token.as_ref().map(|token| token.uses),
        "token_expires_ms": token.as_ref().map(|token| token.expires_ms),
    });
    output.result(object, || {
        let ports = match state.directory {
            Some(_) => format!("UDP port {} and TCP port {}", state.port, state.storage_port),
            None => format!("UDP port {}", state.port),
        };
        let pruning = if *is_pruned { "weekly" } else { "off" };
        let mut parts = vec![format!(
            "The cluster {name:?} is ready.\n\n\
             Storage    {location}\n\
             Server     {}, {ports}; open them in the firewall\n\
             Pruning    {pruning}; `nuthatch policy get cluster` shows the retention",
            state.address
        )];
        parts.push(format!(
            "Keep these safe, away from this machine:\n\
             \x20 - {} and its passphrase, to rebuild the cluster;\n\
             \x20 - each machine's recovery kit (`nuthatch key export`), without which a lost\n\
             \x20   machine's backups cannot be decrypted.",
            home.join("root.json").display()
        ));
        parts.push(match token {
            Some(token) => format!(
                "On each machine to back up, run `nuthatch enroll` as root, and paste this token.\n\
                 It admits {} until {}. Treat it like a password.\n\n{}",
                human::counted(token.uses.into(), "machine"),
                human::time(UnixMillis(token.expires_ms)),
                token.text
            ),
            None => "To add a machine, run `nuthatch token create` here, and `nuthatch enroll` there.".into(),
        });
        let command = format!("nuthatch node run --config {}", word(&config.to_string_lossy()));
        parts.push(match (server.is_child(), stays) {
            _ if state.is_service => "The server runs as a systemd service, and starts at boot.".into(),
            (false, _) => "The server is running already.".into(),
            (true, true) => format!("The server runs until you press Ctrl-C. To start it again:\n  {command}"),
            (true, false) => format!("The server is not running. Start it with:\n  {command}"),
        });
        parts.join("\n\n")
    });
}
