//! What all roles share: QUIC, peer authentication and typed calls, and the files and tasks of a node.
//!
//! # Modules
//!
//! - `endpoint`, `server` and `connections` provide one QUIC endpoint per node, typed calls with one stream each, and
//!   connection limits per kind of caller.
//! - `link` fails over between orchestrators. `link/replica` reads from an orchestrator without a quorum, after looking
//!   for one that has it.
//! - `endpoint/fallback` carries QUIC in a WebSocket where UDP is blocked.
//! - `db` is redb on the local disk. It checks a file before writing to it, and recovers from crashes and full disks.

pub mod connections;
pub mod db;
pub mod endpoint;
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
mod slow_dns;
pub mod small_file;
pub mod state_file;
pub mod tasks;
pub mod throttle;
pub mod tls;
pub mod unreadable;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};

pub use connections::{CallerRank, CallerRanker, IncomingConnections};
pub use endpoint::{KeepAlivePace, QuicEndpoint};
pub use handshakes::HandshakePool;
pub use link::{ClusterLink, LinkReport, MOVE_GUESS, TrustAnchors};
pub use peer::PeerConnection;
pub use peers::{PASS_ON_TIMEOUT, PeerDialer, PeerProcess};
pub use server::{CallService, IncomingCall, ReceivedBytes};

/// This program and its version, as it introduces itself.
pub const AGENT: &str = concat!("nuthatch/", env!("CARGO_PKG_VERSION"));

/// Any port from which all of these addresses can be reached. A name may lead to either address family.
pub fn wildcard_address_for(addresses: &[String]) -> SocketAddr {
    let mut singles = addresses.iter().flat_map(|address| control::network::addresses::split_list(address));
    if singles.all(|address| address.parse::<SocketAddrV4>().is_ok()) {
        (Ipv4Addr::UNSPECIFIED, 0).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, 0).into()
    }
}

/// The address with IPv4 in its own form. A socket for both families shows it as `::ffff:192.0.2.1`.
fn canonical_address(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_an_ipv6_address_needs_a_socket_for_both_families() {
        assert!(wildcard_address_for(&["192.0.2.1:7300,192.0.2.2:7300".into()]).is_ipv4());
        for list in ["nas.example:7300", "192.0.2.1:7300,[2001:db8::1]:7300", "ws://nas.example:443,192.0.2.1:7300"] {
            assert!(wildcard_address_for(&[list.into()]).is_ipv6(), "{list}");
        }
    }
}
