//! The actors that run one part of a backup, and the batches that they pass on.
//!
//! `reader` drives the walk and fills batches. One `encrypt_worker` for each core compresses and encrypts them.
//! `writer` orders them, has packs and trees assembled, and passes objects to the `upload` actors. All run under
//! `supervisor`.
//!
//! Invariant: every batch and pack in flight has memory credit, acquired before its data is read and released after
//! the upload. Nothing else bounds the mailboxes.

pub(super) mod batch;
mod batch_encryption;
mod encrypt_worker;
pub(super) mod file_type;
pub(super) mod memory;
pub(super) mod reader;
mod small_chunks;
pub(super) mod supervisor;
pub(super) mod upload;
mod worker_pool;
pub(super) mod writer;
