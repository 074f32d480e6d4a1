//! The channel between the agent and the users of its machine: a Unix socket, or a named pipe on Windows.

use std::io;

use protocol::path::PathBuf;

/// A user as the operating system reports it for a connection: a uid in decimal, or a SID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserId(pub String);

/// A user's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The login name.
    pub name: String,
    /// The home or profile directory, as a stored path.
    pub home: PathBuf,
}

/// One end of a connection. A `read` or `write` that is dropped before it completes has transferred nothing.
#[env::boxed]
pub trait LocalStream: Send {
    /// Reads some bytes. Returns 0 once the other end has closed the connection.
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Writes some bytes, and returns their number.
    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize>;
    /// The user at the other end. On Windows, it may fail until something has been read.
    fn user(&self) -> io::Result<UserId>;
}

/// The agent's end.
#[env::boxed]
pub trait LocalListener: Send + Sync {
    /// Waits for the next connection.
    async fn accept(&self) -> io::Result<Box<dyn LocalStream>>;
    /// Looks up a user's account. Blocks.
    fn account(&self, user: &UserId) -> io::Result<Account>;
}

/// A user's end.
#[env::boxed]
pub trait LocalDialer: Send + Sync {
    /// Connects to the agent. Fails if another user's process answers in its place.
    async fn dial(&self) -> io::Result<Box<dyn LocalStream>>;
}
