//! Measures the everyday commands that read snapshots, with the release program and a cluster on this machine.
//!
//! `just everyday find` builds what it needs and runs one of them; by hand:
//! `cargo build --profile dist -p node && cargo run --profile dist -p benches --bin everyday -- --help`.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

mod find;
mod folder;
mod mount;
mod site;
mod tree;

use std::process::ExitCode;

use clap::Parser;

/// Measure the commands that read snapshots.
///
/// Three orchestrators and the built-in storage run on 127.0.0.1, with their data in a temporary directory.
#[derive(Debug, Parser)]
#[command(name = "everyday")]
enum Command {
    Find(find::Arguments),
    Folder(folder::Arguments),
    Mount(mount::Arguments),
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Find(arguments) => find::run(&arguments),
        Command::Folder(arguments) => folder::run(&arguments),
        Command::Mount(arguments) => mount::run(&arguments),
    }
}
