//! The ledger's part in a prune. `docs/design/pruning.md` explains the protocol.
//!
//! An admin's `orders` decide whether a run is due, and its `steps` move a batch of packs through the `state` of a
//! domain. `roots` lists the snapshots whose data must stay, and `listed_commits` classifies the commit objects in the
//! storage. A run also drops the records of old purged snapshots, of which only a `floor` remains.

pub(super) mod floor;
pub(super) mod listed_commits;
pub(super) mod orders;
pub(super) mod roots;
pub(super) mod state;
mod steps;
