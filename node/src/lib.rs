//! The `nuthatch` program: its command line, and the adapters between the simulated core and a real machine.
//!
//! Invariant: nothing here decides anything that the simulator could not run.
//! These modules implement the seams of `env`, and serve the built-in storage.

pub mod allocator;
pub mod archive;
mod child;
pub mod cli;
pub mod env;
pub mod error;
mod format1;
pub mod home;
mod http_client;
mod metrics;
mod mount;
pub mod notify;
pub mod passphrase;
mod proxy;
pub mod s3;
pub mod s3_server;
pub mod service;
pub mod settings;
pub mod terminal;
mod text_file;
