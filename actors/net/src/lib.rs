//! What all roles share: QUIC, peer authentication and typed calls, and the files and tasks of a node.

pub mod connections;
pub mod db;
pub mod endpoint;
mod fallback;
pub mod handshakes;
pub mod identity;
pub mod link;
pub mod listings;
pub mod metrics;
pub mod peer;
pub mod peers;
pub mod role;
pub mod server;
pub mod shared;
pub mod small_file;
pub mod tasks;
pub mod throttle;
pub mod tls;
pub mod unreadable;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

pub use connections::{Connections, Rank, Ranks};
pub use endpoint::{Endpoint, Pace};
pub use handshakes::Handshakes;
pub use link::{Link, LinkReport, Trust};
pub use peer::Peer;
pub use peers::{PASS_ON_TIMEOUT, Peers, Process};
pub use server::{Incoming, Meter, Service};

/// This program and its version, as it introduces itself.
pub const AGENT: &str = concat!("nuthatch/", env!("CARGO_PKG_VERSION"));

/// Any port, in the address family of the first address that is literal.
pub fn any_port(addresses: &[String]) -> SocketAddr {
    let singles = addresses.iter().flat_map(|address| control::network::addresses::each(address));
    match singles.filter_map(|address| address.parse::<SocketAddr>().ok()).next() {
        Some(SocketAddr::V6(_)) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        _ => (Ipv4Addr::UNSPECIFIED, 0).into(),
    }
}
