//! The decisions of a prune run: which chunks are needed, and which packs are deleted or repacked.

mod chunks;
mod drops;
pub mod freeing;
mod plan;
mod purging;
mod records;
#[cfg(test)]
mod tests;

pub use self::{
    chunks::{ChunkCopy, ChunkNeed, ChunkTable, IndexedFor, PackState, id_prefix},
    drops::drop_steps,
    plan::{
        IntactCopy, PackTallies, PrunePlan, RepackRules, for_each_useful_copy, max_unused_option, repack_download_bytes,
    },
    purging::{DuePurges, InheritedSnapshots},
    records::{FetchedRecord, PruneRecordMerge, PruneRecordPass},
};

/// The reason that the ledger records for a run which `storage prune --disable` has cancelled. It needs no cure.
pub const CANCELLED_BY_ADMIN: &str = "an admin has disabled pruning";
