//! The TCP port that a new server opens for machines that cannot use UDP.

use std::{io, net::SocketAddr, path::Path};

use node_host::sockets::{tcp_listener, udp_socket};
use node_session::{command, error::CliError, settings::NodeSettings, terminal::input::read_file};

use super::{
    server::{CONFIG_HEADING, write_config},
    state::SetupState,
};

/// The configuration that the package installs. It opens no TCP port and none for IPv6, because an upgrade installs it
/// too.
const PACKAGED_CONFIG: &str = include_str!("../../../../../deploy/examples/orchestrator.toml");
/// The attempts to find a random port that is free for both protocols.
const ATTEMPTS_MAX: usize = 16;

/// Checks that a port is free for both UDP and TCP, or chooses one for port 0.
pub fn bind_both(address: SocketAddr) -> io::Result<SocketAddr> {
    let attempt = || udp_socket(tcp_listener(address)?.local_addr()?, |socket| socket.local_addr());
    (1..ATTEMPTS_MAX).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}

/// The lines for the orchestrator's configuration.
pub fn config_lines(state: &SetupState) -> String {
    let mut lines = format!("tcp_listen = \"{}\"\n", state.listen_address(state.port));
    if state.directory.is_some() {
        lines += &format!("tcp_storage = \"{}\"\n", state.listen_address(state.storage_port));
    }
    lines
}

/// Adds the TCP settings to the packaged configuration, and makes it listen on IPv6 too. A file counts as unedited, and
/// is rewritten, only if it is the packaged text after at most the lines that setup writes.
pub fn add_to_packaged(state: &SetupState, path: &Path) -> Result<(), CliError> {
    let is_from_setup = |line: &str| line == CONFIG_HEADING.trim_end() || line.starts_with("tcp_");
    let for_both_families = PACKAGED_CONFIG.replace("\nlisten = \"0.0.0.0:", "\nlisten = \"[::]:");
    let text = read_file(path)?;
    match text.strip_suffix(PACKAGED_CONFIG).or_else(|| text.strip_suffix(&for_both_families)) {
        Some(head) if head.is_empty() || head.starts_with(CONFIG_HEADING) && head.lines().all(is_from_setup) => {
            write_config(state, path, &format!("{CONFIG_HEADING}{}{for_both_families}", config_lines(state)))
        }
        _ => Ok(()),
    }
}

/// Says which port to forward, if the server listens on TCP.
pub fn forwarding_advice(config: &Path) -> Option<String> {
    let port = NodeSettings::load(config).ok()?.tcp_listen?.port();
    let set_public = command!("nuthatch cluster set-public PUBLIC_NAME:{}", port).as_written().line();
    Some(format!(
        "For machines away from home, forward TCP port {port} on your router, and run:\n\
         \x20 {set_public}\n\
         It asks for the passphrase. A machine that is already away then needs a new token."
    ))
}
