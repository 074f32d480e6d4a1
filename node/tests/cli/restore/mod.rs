//! Tests of the manual's chapter "Get files back": finding, restoring and mounting snapshots.

pub mod attributes;
pub mod cautions;
pub mod data_directories;
pub mod destinations;
mod drawn_rollbacks;
mod everyday;
pub mod file_types;
pub mod finding;
#[cfg(target_os = "linux")]
mod guest_disks;
pub mod job_snapshots;
mod moment_model;
mod moments;
pub mod mount;
mod moved;
pub mod my_backups;
pub mod new_system;
pub mod other_machines;
mod overlapping_jobs;
pub mod own_files;
mod refusals;
mod rollbacks;
pub mod targets;
pub mod warnings;
