//! The `nuthatch` program: its command line, the real implementations of the `env` traits, the S3 client and the
//! built-in storage, the FUSE mount, archive writers, and the reader of storage format 1.
//!
//! The simulator does not run this crate, so cluster and backup logic belongs in `actors`, `control` or `repo`.

pub mod allocator;
pub mod archive;
mod child;
pub mod cli;
pub mod env;
pub mod error;
mod format1;
pub mod home;
mod http_client;
mod metrics;
mod mount;
pub mod notify;
pub mod passphrase;
mod proxy;
pub mod s3;
pub mod s3_server;
pub mod service;
pub mod settings;
pub mod terminal;
mod text_file;
