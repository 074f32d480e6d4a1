//! Readers and writers of foreign formats: tar, zip, Kopia's policies and storage format 1.
//!
//! The reader of storage format 1 is frozen.

pub mod archive;
#[cfg(target_os = "linux")]
pub mod format1;
pub mod kopia_policy;
#[cfg(target_os = "linux")]
pub mod tar_reader;
