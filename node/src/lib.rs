//! The `nuthatch` program: its command line, the real implementations of the `env` traits, the S3 client and the
//! built-in storage, the FUSE mount, archive writers, and the reader of storage format 1.
//!
//! The simulator does not run this crate, so cluster and backup logic belongs in `actors`, `control` or `repo`.

pub mod allocator;
pub mod cli;
mod metrics;
pub mod service;
