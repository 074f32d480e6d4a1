//! End-to-end tests of the program, with real processes, sockets, exit codes and output.
//!
//! The directories follow the chapters of the manual. `docs/development/testing.md` lists them.

#![allow(clippy::disallowed_methods, reason = "a test uses the machine as any program would")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test says by a panic that it failed")]

mod backup;
mod command_line;
mod cures;
mod emergencies;
mod histories;
mod json_keys;
mod manual;
mod operations;
mod restore;
mod safety;
mod start;
mod storage;
mod support;
mod web;
