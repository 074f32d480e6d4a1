//! Tests of a node's persistent state and of task groups. Tests that need a network or several nodes are in `sim`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "all of this is tests, their helpers included"
)]

mod catalog;
mod from_storage;
mod identity;
mod profile;
#[path = "../../repo/tests/support/mod.rs"]
mod support;
mod tasks;
mod verify;
