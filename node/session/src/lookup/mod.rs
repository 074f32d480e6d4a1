//! Lookup of the clients, domains and other items that a command names.

pub mod choose;
pub mod clients;
pub mod domain;
pub mod selectors;
