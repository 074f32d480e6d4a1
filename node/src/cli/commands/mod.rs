//! The commands, one module for each.

pub mod admin;
pub mod audit;
pub mod client;
pub mod cluster;
pub mod domain;
pub mod orchestrator;
pub mod person;
pub mod token;
