//! The commands, one module for each.

pub mod alert;
pub mod order;
pub mod policy;
pub mod release;
pub mod schedule;
pub mod storage;
