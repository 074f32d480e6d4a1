//! Traits for everything that a node uses outside its own memory. `node` implements them on a real machine, and `sim`
//! on a simulated one.
//!
//! Invariant: traits and plain data only, no implementation. Product code gets
//! time, randomness, network, disk, files, storage and threads from here and
//! from nowhere else; `clippy.toml` refuses the rest.

// `boxed` names this crate.
extern crate self as env;

pub mod blocking;
pub mod cache;
pub mod client_files;
pub mod clock;
pub mod disk;
pub mod files;
pub mod fs_snapshot;
pub mod future;
pub mod guests;
pub mod host;
pub mod installer;
pub mod local;
pub mod net;
pub mod notifier;
pub mod store;
pub mod tunnel;

use std::sync::Arc;

pub use actors_env_boxed::boxed;
pub use blocking::{Blocking, run_blocking};
pub use cache::Cache;
pub use clock::{Clock, Rng};
pub use disk::Disk;
pub use files::Files;
pub use future::BoxFuture;
pub use host::Host;
pub use installer::Installer;
pub use net::Net;
pub use notifier::Notifier;
pub use store::{ObjectStore, Storages, TicketedStore, locks};

/// Everything a node is given at its start.
#[derive(Clone)]
pub struct Env {
    /// Wall clock, monotonic clock, timers.
    pub clock: Arc<dyn Clock>,
    /// Cryptographically secure randomness.
    pub rng: Arc<dyn Rng>,
    /// UDP sockets for QUIC.
    pub net: Arc<dyn Net>,
    /// The node's own data directory.
    pub disk: Arc<dyn Disk>,
    /// Source and target trees.
    pub files: Arc<dyn Files>,
    /// Connections to object storage.
    pub storages: Arc<dyn Storages>,
    /// Index pages that were read before.
    pub cache: Arc<dyn Cache>,
    /// Threads for work that computes or waits for a disk.
    pub blocking: Arc<dyn Blocking>,
    /// Time zone, battery and hooks.
    pub host: Arc<dyn Host>,
    /// Mail and webhooks.
    pub notifier: Arc<dyn Notifier>,
}
