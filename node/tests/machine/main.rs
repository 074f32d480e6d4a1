//! Tests of the real implementations of `env`, and of the built-in storage.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "helpers of tests fail by panic, and tests look at the machine from outside the seams"
)]

mod built_in;
mod by_path;
mod cache;
mod caller_identity;
mod data_dir;
mod default_exclusions;
mod deletion;
mod dumps;
mod faulty_storages;
mod files;
mod handshake_floods;
mod key_exchange;
mod large_files;
mod net;
mod odd_files;
mod pool;
mod probing;
mod raw;
mod run_log;
mod shadow_copies;
mod suite;
#[path = "../../../actors/repo/tests/support/mod.rs"]
mod support;
mod symlink_swaps;
mod tls;
