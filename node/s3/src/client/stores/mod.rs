//! The two implementations of `ObjectStore`: a bucket that is reached with its credential, and a read-only directory.

pub mod directory_store;
pub mod listing;
pub mod object_store;
mod signed;
pub mod signers;
