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
/// The heading that the configurations of some existing servers have.
const RELEASED_HEADING: &str = "# Written by `nuthatch setup`. docs/configuration.md describes the settings.\n";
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

/// Adds the TCP settings to the packaged configuration, and makes it listen on IPv6 too. An edited file is left alone.
pub fn add_to_packaged(state: &SetupState, path: &Path) -> Result<(), CliError> {
    if !is_unedited(&read_file(path)?) {
        return Ok(());
    }
    write_config(state, path, &format!("{CONFIG_HEADING}{}{}", config_lines(state), packaged_for_both_families()))
}

fn packaged_for_both_families() -> String {
    PACKAGED_CONFIG.replace("\nlisten = \"0.0.0.0:", "\nlisten = \"[::]:")
}

/// Whether a configuration is the packaged text after at most the lines that setup writes.
fn is_unedited(text: &str) -> bool {
    let head = text.strip_suffix(PACKAGED_CONFIG).or_else(|| text.strip_suffix(&packaged_for_both_families()));
    let Some(head) = head else { return false };
    let settings = head.strip_prefix(CONFIG_HEADING).or_else(|| head.strip_prefix(RELEASED_HEADING));
    head.is_empty() || settings.is_some_and(|settings| settings.lines().all(|line| line.starts_with("tcp_")))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_with_the_released_heading_counts_as_unedited() {
        let released = "# Written by `nuthatch setup`. docs/configuration.md describes the settings.\n";
        let tcp = "tcp_listen = \"[::]:7300\"\n";
        for packaged in [PACKAGED_CONFIG.to_owned(), packaged_for_both_families()] {
            assert!(is_unedited(&packaged));
            assert!(!is_unedited(&format!("{tcp}{packaged}")));
            for heading in [released, CONFIG_HEADING] {
                assert!(is_unedited(&format!("{heading}{tcp}{packaged}")), "{heading}");
                assert!(!is_unedited(&format!("{heading}{tcp}# Mine.\n{packaged}")), "{heading}");
                assert!(!is_unedited(&format!("{heading}{tcp}{packaged}# Mine.\n")), "{heading}");
            }
        }
    }
}
