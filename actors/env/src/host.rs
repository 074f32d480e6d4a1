//! The host as policies see it: its properties, and the hooks that its owner has installed.

use std::{io, path::PathBuf, time::Duration};

use async_trait::async_trait;
use jiff::tz::TimeZone;

/// A machine.
#[async_trait]
pub trait Host: Send + Sync {
    /// What it calls itself.
    fn name(&self) -> String;
    /// Its time zone, now.
    fn time_zone(&self) -> TimeZone;
    /// The charge of its battery in percent, if it runs on that.
    async fn battery(&self) -> Option<u8>;
    /// Whether its network is known to cost by the byte.
    async fn is_metered(&self) -> bool;
    /// From now on this process gives way to others: by 0 to 19, as far as it may choose.
    fn be_nice(&self, nice: u8);
    /// Runs an action to its end. What went wrong, for a person.
    async fn run(&self, action: Hook<'_>) -> Result<(), String>;
    /// An empty directory that nobody else can read: what was in it is gone. Blocks.
    fn scratch(&self) -> io::Result<PathBuf>;
}

/// A program in the machine's directory of actions, which only its root can write.
#[derive(Debug, Clone, Copy)]
pub struct Hook<'a> {
    /// Its name there.
    pub name: &'a str,
    /// What it finds in its environment.
    pub variables: &'a [(&'static str, String)],
    /// What it reads.
    pub input: &'a [u8],
    /// When it is ended, with all that it has started.
    pub timeout: Duration,
}
