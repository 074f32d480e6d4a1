//! The agent's local socket: its address, and both of its ends.
//!
//! Invariant: only the agent of the system's data directory takes the system's address, so a second agent on the
//! machine never answers in its place.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ::env::local::{LocalDialer, LocalListener, LocalStream};

use crate::os;

/// The environment variable that gives an agent, and the commands that call it, another address.
const SOCKET_VARIABLE: &str = "NUTHATCH_SOCKET";

fn address_from_variable() -> Option<PathBuf> {
    std::env::var_os(SOCKET_VARIABLE).filter(|address| !address.is_empty()).map(PathBuf::from)
}

/// The address on which the agent of this data directory listens, if it has one.
pub fn address_of(data_dir: &Path) -> Option<PathBuf> {
    address_from_variable().or_else(|| (data_dir == os::system_data_dir()).then(system::system_address))
}

/// Listens for the machine's users. Fails if another agent has the address. Call it within a tokio runtime.
pub fn listen(address: &Path) -> io::Result<Arc<dyn LocalListener>> {
    system::listen(address)
}

/// Whether the machine has a client that belongs to the system, as far as an ordinary user can find out.
pub fn is_system_enrolled() -> bool {
    address_from_variable().is_some() || system::is_system_enrolled()
}

/// Connects to the machine's agent.
pub fn dialer() -> Arc<dyn LocalDialer> {
    dialer_of(address_from_variable().unwrap_or_else(system::system_address))
}

/// Connects to the agent at an address.
pub fn dialer_of(address: PathBuf) -> Arc<dyn LocalDialer> {
    Arc::new(AgentDialer { address })
}

struct AgentDialer {
    address: PathBuf,
}

#[env::boxed]
impl LocalDialer for AgentDialer {
    async fn dial(&self) -> io::Result<Box<dyn LocalStream>> {
        system::dial(&self.address).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                io::Error::new(error.kind(), "it is not running")
            }
            _ => error,
        })
    }
}
