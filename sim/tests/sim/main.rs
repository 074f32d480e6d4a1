//! Tests of the simulator. Scenarios run in child processes, because the probes' switches are global to a process.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests fail by panic")]

mod conformance;
mod directed;
mod peers;
mod planted;
mod probes;
mod program;
mod tripwires;
mod world;

use std::process::{Command, Output};

/// Absent in the copy with the planted faults, which renames the program and only type-checks these tests.
const PROGRAM: Option<&str> = option_env!("CARGO_BIN_EXE_sim");

fn run(arguments: &[&str]) -> Output {
    PROGRAM.map(Command::new).expect("the program was built").args(arguments).output().expect("the program starts")
}
