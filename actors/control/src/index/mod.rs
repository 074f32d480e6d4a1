//! Scheduling of the work on index segments.

pub mod deferred;
pub mod publishing;
