//! Scheduling of the work on index segments.

pub mod aside;
pub mod publishing;
