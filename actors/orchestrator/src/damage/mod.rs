//! Damage handling on orchestrators: finds stored objects that are missing, corrupt or unreadable, and the snapshots
//! that need them.
//!
//! `client::damage` is the client's side, and `control::damage` holds the resulting set of suspect objects.

mod crowds;
pub mod in_copies;
pub mod inventory;
pub mod missing_chunks;
pub mod node_batches;
pub(crate) mod prefetch;
pub mod recheck;
pub mod rescue;
