//! Networking between nodes: QUIC, peer authentication and typed calls.

pub mod connections;
pub mod endpoint;
mod fallback;
pub mod handshakes;
pub mod link;
pub mod peer;
pub mod peers;
pub mod server;
pub mod tls;

pub use connections::{Connections, Rank, Ranks};
pub use endpoint::{Endpoint, Pace};
pub use handshakes::Handshakes;
pub use link::{Link, LinkReport, Trust};
pub use peer::Peer;
pub use peers::{PASS_ON_TIMEOUT, Peers, Process};
pub use server::{Incoming, Meter, Service};
