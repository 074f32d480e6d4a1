//! The host as policies see it: its properties, and the hooks that its owner has installed.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use jiff::tz::TimeZone;
use protocol::path::{Path, PathBuf};

use crate::{
    Disk, Files,
    fs_snapshot::{FsSnapshotScope, Snapshots},
    guests::{BootOutcome, GuestScope, StoredGuest},
};

/// The memory of a machine that does not report it. Every supported version of Windows and macOS needs this much.
pub const ASSUMED_MEMORY_BYTES: u64 = 2 << 30;

/// A machine.
#[env::boxed]
pub trait Host: Send + Sync {
    /// The host name.
    fn name(&self) -> String;
    /// Its time zone, now.
    fn time_zone(&self) -> TimeZone;
    /// The memory of the machine, or the limit that is set for this process if that is lower.
    fn memory_bytes(&self) -> u64 {
        ASSUMED_MEMORY_BYTES
    }
    /// The battery charge in percent, if the machine is on battery power.
    async fn battery(&self) -> Option<u8>;
    /// Whether the network connection is known to be metered.
    async fn is_metered(&self) -> bool;
    /// Sets this process's nice value (0 to 19), as far as it is permitted to.
    fn set_nice(&self, nice: u8);
    /// Keeps a machine on mains power from sleeping for idleness, until the future is dropped. The system may show
    /// `reason`. A run for which `is_waiting` stays true for minutes lets the machine sleep.
    async fn keep_awake(&self, _reason: &str, _is_waiting: &(dyn Fn() -> bool + Sync)) -> Infallible {
        std::future::pending().await
    }
    /// Runs a hook to completion. The error is a message for the user.
    async fn run(&self, action: Hook<'_>) -> Result<(), String>;
    /// Runs a hook ahead of a backup. After an error, the backup must not begin.
    async fn run_before_backup(&self, action: Hook<'_>) -> Result<HookReport, String> {
        self.run(action).await.map(|()| HookReport::default())
    }
    /// Empties the private scratch directory and returns its path. Blocks.
    fn scratch(&self) -> io::Result<PathBuf>;
    /// The files of the machine around this process's container, if a policy with these sources means that machine.
    fn outside_container(&self, _sources: &[PathBuf]) -> Option<Arc<dyn Files>> {
        None
    }
    /// A warning for the user, if this process runs in a container that does not see its host's later mounts. Blocks.
    fn missed_mounts_warning(&self) -> Option<String> {
        None
    }
    /// Takes a snapshot of each volume in the scope that can have one, and lists them in a journal on `disk`. Blocks.
    fn take_snapshots(&self, _disk: &dyn Disk, _scope: FsSnapshotScope<'_>) -> Snapshots {
        Snapshots::default()
    }
    /// Removes the snapshots in that journal unless they are in use, and returns warnings about the rest. Blocks.
    fn remove_snapshots(&self, _disk: &dyn Disk) -> Vec<String> {
        Vec::new()
    }
    /// Begins an online copy of each running database server in the scope that no file system snapshot covers, and
    /// returns the files that one walk must read. Blocks.
    fn begin_online_copies(&self, scope: &OnlineCopyScope<'_>) -> Arc<dyn Files> {
        scope.files.clone()
    }
    /// Adds the guests that the scope names, or whose images it has, to the files of one walk. No guest is touched before
    /// one of its disks is opened. Blocks.
    fn add_guests(&self, scope: &GuestScope<'_>) -> Arc<dyn Files> {
        scope.files.clone()
    }
    /// Ends the jobs that dead processes have left in guests. Blocks.
    fn release_guests(&self) {}
    /// Starts a throwaway copy of a guest, waits for its agent, and removes the copy.
    async fn try_boot(&self, _guest: StoredGuest) -> BootOutcome {
        BootOutcome::NotStarted("this system cannot run guests".into())
    }
    /// Describes the disks in a file, for a backup whose sources include the root directory. The error is a warning for
    /// the user. Blocks.
    fn record_disk_layout(&self, _sources: &[PathBuf]) -> Result<(), String> {
        Ok(())
    }
}

/// The part of a machine that a walk will read.
pub struct OnlineCopyScope<'a> {
    /// The files, which may be in file system snapshots.
    pub files: &'a Arc<dyn Files>,
    /// The same files without snapshots.
    pub live_files: &'a dyn Files,
    /// The paths under which the walk reads a path without symbolic links, unless an ignore file excludes it.
    pub walked_paths: &'a dyn Fn(&Path) -> Vec<PathBuf>,
    /// Whether the policy accepts inconsistent files in a directory.
    pub allows_inconsistent: &'a dyn Fn(&Path) -> bool,
    /// Reports that the copy of a directory is being prepared. Returns false once the backup is cancelled.
    pub keeps_going: &'a dyn Fn(&Path) -> bool,
}

/// The messages of a hook after which a backup can go on.
#[derive(Debug, Default)]
pub struct HookReport {
    /// The warnings that it has addressed to the user.
    pub warnings: Vec<String>,
    /// The reason for each dump that a built-in hook could not renew. They fail the run.
    pub failed_dumps: Vec<String>,
}

/// A program in the machine's `actions` directory, which only root can write to.
#[derive(Debug, Clone, Copy)]
pub struct Hook<'a> {
    /// Its file name.
    pub name: &'a str,
    /// Its environment variables.
    pub variables: &'a [(&'static str, String)],
    /// Its standard input.
    pub input: &'a [u8],
    /// The time after which it is killed, with its child processes.
    pub timeout: Duration,
}
