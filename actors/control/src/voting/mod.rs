//! Raft membership changes, the quorum, the choice of a leader's successor, and the tracking of voters' promises.

pub mod handover;
pub mod promises;
pub mod quorum;
pub mod voters;
