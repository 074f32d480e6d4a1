//! One module for each top-level command.

pub mod completions;
pub mod demo;
pub mod enroll;
pub mod escrow;
pub mod key;
pub mod man;
pub mod node;
pub mod reconnect;
pub mod recover;
pub mod separate;
pub mod setup;
