//! Raft membership changes, and the tracking of voters' promises.

pub mod promises;
pub mod voters;
