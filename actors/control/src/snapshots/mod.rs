//! Snapshot selection and snapshot state, shared by every interface that shows snapshots.
//!
//! This module holds the rules that need only the ledger's records. `actors_client::snapshots` applies them to a reader, and
//! adds the steps that read from the storage.

mod address;
mod caution;
#[cfg(test)]
mod fallback_tests;
mod fallbacks;
mod filter;
mod forget;
mod hold_flags;
mod jobs;
mod moment;
mod relisting;
pub mod returned;
mod select;
mod state;
mod statistics;
#[cfg(test)]
mod tests;
mod unlisted;

pub use self::{
    address::{SnapshotAddress, SnapshotRef},
    caution::{DataLoss, LostFiles, OlderForPath, SnapshotCaution},
    fallbacks::{FallbackOriginal, fallback_originals, originals_of_rewrites},
    filter::{SnapshotFilter, in_time_order},
    forget::{ForgetSelection, has_expired_snapshots, leaves_no_complete_snapshot},
    hold_flags::HoldFlags,
    jobs::{JobNames, has_named_job, is_of_job, is_same_job, newest_of_each_job},
    moment::{Moment, has_earlier_good_state, naming_last_good, ordered_snapshot},
    relisting::{RewrittenSnapshot, SnapshotsToRelist, listed_originals, rewritten_snapshots},
    select::{
        NoMatch, STRICT_PREFIX_DIGITS_MIN, find_by_prefix, find_forgotten, find_reviewed, latest_candidates,
        newest_of_other_series, partition_current,
    },
    state::{DataState, RetentionState},
    statistics::{CommitTotals, signs_in_statistics},
    unlisted::{UnlistedSnapshot, UnreadableReason},
};
pub use crate::ledger::MarkedSnapshot;
