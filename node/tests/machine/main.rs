//! Tests of the real implementations of `env`, and of the built-in storage.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "helpers of tests fail by panic, and tests look at the machine from outside the seams"
)]

mod accomplice;
mod built_in;
mod by_path;
mod cache;
mod data_dir;
mod default_exclusions;
mod deletion;
mod dumps;
mod files;
mod large_files;
mod net;
mod odd_files;
mod pool;
mod probing;
mod ranks;
mod raw;
mod run_log;
mod shadow_copies;
mod strangers;
mod suite;
#[path = "../../../actors/repo/tests/support/mod.rs"]
mod support;
mod tls;
mod unwell;
