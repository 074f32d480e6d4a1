//! The interface for downloading, testing and installing a new version of the program. Errors are messages for the
//! user.

use std::time::Duration;

use protocol::ids::Hash;

/// Upgrades the agent's installed executable.
#[env::boxed]
pub trait Installer: Send + Sync {
    /// Prepares to download a version. Fails if the current executable cannot be replaced.
    async fn prepare(&self, version: &str) -> Result<Box<dyn UpgradeCandidate>, String>;
    /// Downloads `address`. Fails if the content exceeds `len_max` bytes.
    async fn get(&self, address: &str, len_max: usize) -> Result<Vec<u8>, String>;
}

/// A new executable that is not yet installed. Dropping it removes its files.
#[env::boxed]
pub trait UpgradeCandidate: Send {
    /// The name of the release file that this machine needs.
    fn name(&self) -> &str;
    /// Downloads the file of `len` bytes without running it, and returns its BLAKE3 hash.
    async fn fetch(&mut self, address: &str, len: u64) -> Result<Hash, String>;
    /// Runs it as a second agent, without changing the data directory, until it has reported to the orchestrators.
    /// Returns the version that it reported.
    async fn trial_run(&mut self, timeout: Duration) -> Result<String, String>;
    /// Atomically replaces the current executable. The node then restarts with the new one.
    async fn install(&mut self) -> Result<(), String>;
}
