//! The interface for downloading, testing and installing a new version of the program. Errors are messages for the
//! user.

use std::time::Duration;

use async_trait::async_trait;
use protocol::ids::Hash;

/// The program of a resident client, as it is installed.
#[async_trait]
pub trait Installer: Send + Sync {
    /// Makes room for the program of a version, if this one can be replaced.
    async fn prepare(&self, version: &str) -> Result<Box<dyn Candidate>, String>;
    /// What an address has, unless that is longer.
    async fn get(&self, address: &str, len_max: usize) -> Result<Vec<u8>, String>;
}

/// A program that is not installed. Nothing is left of it when this is dropped.
#[async_trait]
pub trait Candidate: Send {
    /// Which file of a release it has to be.
    fn name(&self) -> &str;
    /// Fetches so many bytes of that, and runs nothing. Their BLAKE3.
    async fn fetch(&mut self, address: &str, len: u64) -> Result<Hash, String>;
    /// Runs it as the resident client, beside this one and without changing the data directory, until it has
    /// reported to the orchestrators. As which program it did.
    async fn try_out(&mut self, timeout: Duration) -> Result<String, String>;
    /// Puts it in the place of this program, whole or not at all. Then the node is stopped, and begins again as that.
    async fn install(&mut self) -> Result<(), String>;
}
