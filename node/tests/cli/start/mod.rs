//! Tests of the manual's chapter "Start": installation, setup, enrollment and imports.

pub mod basic_commands;
pub mod demo;
pub mod deploy_files;
pub mod enroll_page;
pub mod imports;
pub mod old_kernel;
pub mod repeated_enrollment;
pub mod self_test;
pub mod setup;
