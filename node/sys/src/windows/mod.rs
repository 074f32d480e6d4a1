//! Windows system calls.

pub mod awake;
pub mod desktop;
pub mod file;
pub mod file_info;
pub mod job;
pub mod machine;
pub mod network_cost;
pub mod oplock;
pub mod pipe;
pub mod security;
pub mod sessions;
pub mod system;
pub mod vss;
