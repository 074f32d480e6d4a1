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
    chunks::{Chunks, Indexed, Need, Pack, Row, prefix},
    drops::drops,
    plan::{Intact, Plan, Repacking, Tallies, each_useful, max_unused_option, repack_download},
    purging::{DuePurges, InheritedSnapshots},
    records::{FetchedRecord, RecordMerge, RecordReading},
};
