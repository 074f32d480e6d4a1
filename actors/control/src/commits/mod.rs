//! Validation and ordering of commit objects.

pub mod chain;
pub mod check;
