//! Fakes of the `env` traits, child processes, a TCP proxy and an SFTP server, for tests and benchmarks.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panic")]
#![allow(clippy::disallowed_methods, reason = "this crate plays the outside world")]

mod clock;
mod disk;
mod inert;
mod process;
pub mod proxy;
#[cfg(unix)]
pub mod sftp;
mod temporary_files;

pub use self::{
    clock::{CountingRng, FakeClock},
    disk::{Memory, MemoryDisk},
    inert::{Inline, env},
    process::Process,
    temporary_files::TemporaryFiles,
};
