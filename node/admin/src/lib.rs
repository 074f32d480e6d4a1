//! The commands that manage a cluster. Each module has a command's arguments, its handler and its JSON output.

pub mod admin;
pub mod alert;
pub mod audit;
pub mod client;
pub mod cluster;
pub mod domain;
pub mod erase;
pub mod escrow;
pub mod missing;
pub mod orchestrator;
pub mod order;
pub mod person;
pub mod policy;
pub mod release;
pub mod report;
pub mod sheet;
pub mod storage;
#[cfg(test)]
mod testing;
pub mod token;
