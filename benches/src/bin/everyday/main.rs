//! Measures the everyday commands, with the release program and a cluster on this machine.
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

mod admin;
mod find;
mod folder;
mod mount;
mod rewrite;
mod site;
mod tree;

use std::process::ExitCode;

use clap::Parser;

/// Measure the commands that read snapshots, and those of an admin.
///
/// Three orchestrators and the built-in storage run on 127.0.0.1, with their data in a temporary directory.
/// `admin`, `find` and `rewrite` use MinIO instead, which must be on the PATH.
#[derive(Debug, Parser)]
#[command(name = "everyday")]
enum Command {
    Admin(admin::Arguments),
    Find(find::Arguments),
    Folder(folder::Arguments),
    Mount(mount::Arguments),
    Rewrite(rewrite::Arguments),
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Admin(arguments) => admin::run(&arguments),
        Command::Find(arguments) => find::run(&arguments),
        Command::Folder(arguments) => folder::run(&arguments),
        Command::Mount(arguments) => mount::run(&arguments),
        Command::Rewrite(arguments) => rewrite::run(&arguments),
    }
}
