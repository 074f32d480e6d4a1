//! The deterministic simulator: runs whole clusters of the real actor system in one thread, from one seed.
//!
//! Each node is an unmodified tokio runtime. `kernel` and `env` simulate its clocks, entropy, network, disk, files and
//! object storage. A `World` holds the machines and injects faults, and a `scenario` defines the workload and checks.
//!
//! Invariant: a seed produces a byte-identical trace in every process. `sim meta` checks this.

pub mod campaign;
pub mod env;
pub mod history;
pub mod journal;
pub mod kernel;
pub mod planted;
pub mod points;
pub mod process;
mod rare;
pub mod scenario;
pub mod shrink;
pub mod timeline;
pub mod world;
