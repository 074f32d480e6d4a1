//! Snapshot selection, listing and search over any [`SnapshotReader`](crate::SnapshotReader), shared by every
//! interface that shows snapshots.
//!
//! The rules are in `control::snapshots`. This module fetches what they need, and adds the steps that read manifests
//! and trees. It returns facts, and leaves the wording to its caller.

mod catalog;
mod cautions;
mod emptied;
mod examine;
mod find;
mod folder;
mod guest;
mod jobs;
mod list;
mod losses;
mod overview;
mod path_search;
mod predecessor;
mod scope;
mod select;
mod state;
#[cfg(test)]
mod tests;
mod tree;
mod unlisted;

pub use self::{
    catalog::{SnapshotCatalog, SnapshotListing},
    emptied::newest_with_files,
    examine::examined_snapshots,
    find::{SearchResults, UnsearchedPath, find, versions},
    folder::{FolderState, select_state},
    guest::{guest_names, open_guest},
    jobs::{job_of, jobs_instead_of, jobs_without_snapshot, listed_job_names, read_job_names},
    list::{ListedSnapshot, list},
    losses::loss_since_last_good,
    overview::SnapshotOverview,
    predecessor::predecessor,
    scope::SelectionScope,
    select::{SelectError, SelectedSnapshot, select},
    state::{JobChoice, LeftOutReason, MachineState, StateLayer, StateSearch},
    tree::MachineTree,
};
