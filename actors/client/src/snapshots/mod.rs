//! Snapshot selection, listing and search over any [`SnapshotReader`](crate::SnapshotReader), shared by every
//! interface that shows snapshots.
//!
//! The rules are in `control::snapshots`. This module fetches what they need, and adds the steps that read manifests
//! and trees. It returns facts, and leaves the wording to its caller.

mod catalog;
mod cautions;
mod find;
mod jobs;
mod list;
mod losses;
mod overview;
mod parts;
mod path_search;
mod predecessor;
mod scope;
mod select;
#[cfg(test)]
mod tests;

pub use self::{
    catalog::{SnapshotCatalog, SnapshotListing},
    find::{SearchResults, UnsearchedPath, find, versions},
    jobs::{job_of, jobs_instead_of, listed_job_names, read_job_names},
    list::{ListedSnapshot, list},
    overview::SnapshotOverview,
    parts::{FolderPart, FolderPartSearch, FolderParts, current_snapshots},
    predecessor::predecessor,
    scope::SelectionScope,
    select::{SelectError, SelectedSnapshot, select},
};
