//! Fixtures and helpers that the tests of all chapters use.

pub mod agent;
pub mod fleet;
pub mod host;
pub mod household;
pub mod shared_fleet;
pub mod trees;
pub mod waits;
