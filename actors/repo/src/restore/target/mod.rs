//! The directory that a restore writes into, and safe access to its entries.
//!
//! `prepare` opens it once, and `destination` reaches each entry from its open parent. The other modules handle name
//! collisions, Nuthatch's own data directories and read-only directories.

pub(super) mod case_sensitivity;
pub(super) mod data_dirs;
pub(super) mod destination;
pub(super) mod locks;
pub(super) mod prepare;
pub(super) mod read_only;
