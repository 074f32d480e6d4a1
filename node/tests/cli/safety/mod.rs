//! Tests of the manual's chapter "Keep backups safe": copies, retention, pruning, keys and the threat model.

pub mod copies;
pub mod credentials;
mod defaults;
pub mod dropped_records;
pub mod encrypted_keys;
pub mod escrow;
pub mod holds;
pub mod key_rotation;
mod paused_retention;
pub mod prune_accidents;
pub mod prune_under_load;
pub mod remotes;
pub mod restic_retention;
pub mod retention;
pub mod rewrite;
mod rewrite_reach;
mod rewrite_refusals;
pub mod snapshot_sharing;
pub mod threat_model;
