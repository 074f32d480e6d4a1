//! What an orchestrator does without being asked.

pub mod address;
pub mod alerts;
pub mod attest;
pub mod ledger_backup;
pub mod release_values;
pub mod roster;
pub mod upkeep;
