//! One module for each top-level command.

pub mod restore;
pub mod share;
pub mod snapshot;
pub mod verify;
