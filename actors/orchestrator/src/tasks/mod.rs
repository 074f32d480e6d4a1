//! An orchestrator's background tasks.

pub mod address;
pub mod alerts;
pub mod attest;
pub mod background;
pub mod copies;
pub mod enrollment_secrets;
pub mod events;
pub mod health;
pub mod index_publisher;
pub mod integrity_check;
pub mod leadership;
pub mod ledger_backup;
pub mod lifecycle;
pub mod locks;
pub mod moves;
pub mod prune;
pub mod rescue;
pub mod retention;
pub mod roster;
mod turns;
pub mod upkeep;
pub mod weekly_report;
