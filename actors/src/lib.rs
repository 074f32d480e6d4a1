//! The actor system of a node: thin shells around `control` and `repo`, and their supervision. Every trait of `env` is
//! injected, so nothing here knows whether it runs on a machine or in a simulation.

pub mod client;
pub mod consensus;
mod damage;
pub mod db;
pub mod identity;
pub mod metrics;
pub mod net;
pub mod operator;
pub mod orchestrator;
pub mod shared;
pub(crate) mod small_file;
pub mod snapshots;
pub mod system;
pub mod tasks;
mod throttle;
#[cfg(test)]
use testkit as testing;

/// This program and its version, as it introduces itself.
pub const AGENT: &str = concat!("nuthatch/", env!("CARGO_PKG_VERSION"));
