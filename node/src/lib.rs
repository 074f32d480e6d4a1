//! The `nuthatch` program: its command line, the commands of one machine, `setup`, `demo` and the running node.
//!
//! The simulator does not run this crate, so cluster and backup logic belongs in `actors`, `control` or `repo`.
//!
//! `cli` has the commands, and `service` is the running node. Among the commands, `setup/rebuild` makes this machine
//! the server of a lost cluster.

pub mod allocator;
pub mod cli;
mod metrics;
pub mod service;
