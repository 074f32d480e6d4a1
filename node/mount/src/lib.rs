//! A read-only FUSE file system over all snapshots of a catalog.
//!
//! `layout` names the snapshots, `inodes` tracks the nodes that the kernel knows, `tree` answers requests from the
//! snapshots, `prefetch` reads ahead across files, and `fuse` translates between all that and the kernel's protocol.

mod fuse;
mod inodes;
mod layout;
mod listing;
mod node;
mod prefetch;
mod readers;
mod tree;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use actors_net::tasks::TaskGroup;
use env::Clock;
use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};
use node_host::{
    SNAPSHOT_MOUNT_SOURCE,
    text::{safe_path, shell_word},
};
use node_session::error::{CliError, ErrorCode};
use rustix::{fs::Access, io::Errno};
use tokio::sync::watch;

pub use self::layout::MountLayout;
use self::{fuse::FuseAdapter, tree::MountTree};

const FUSE_DEVICE: &str = "/dev/fuse";
/// The timeout for the kernel to end the session after the unmount. It takes longer only if the mount is in use.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);
const WITHOUT_FUSE: &str = "`nuthatch restore` and `nuthatch dump` work without FUSE.";

/// A mounted file system. Dropping it unmounts it.
pub struct SnapshotMount {
    directory: PathBuf,
    tree: Arc<MountTree>,
    clock: Arc<dyn Clock>,
    unmounter: SessionUnmounter,
    /// The outcome of the session with the kernel, once it has ended.
    ended: watch::Receiver<Option<Result<(), String>>>,
    _tasks: TaskGroup,
}

/// The outcome of [`SnapshotMount::unmount`].
#[derive(Debug, Clone, Copy)]
pub struct UnmountOutcome {
    /// Whether programs still had files or directories of the mount open.
    pub was_busy: bool,
    /// The number of requests that were answered with an I/O error.
    pub failed_requests: u64,
}

/// Checks that FUSE is usable and that `directory` can be a mount point, and returns its canonical path.
///
/// It must be empty, so that the mount cannot hide the data directory or the storage from which it reads.
pub fn check_mount_point(directory: &Path) -> Result<PathBuf, CliError> {
    let unusable = |error: io::Error| unusable_mount_point(directory, &error);
    if directory.read_dir().map_err(unusable)?.next().is_some() {
        return Err(CliError::invalid(format!("{} is not empty, or is already mounted", safe_path(directory)))
            .hint("Choose an empty directory."));
    }
    check_fuse_device()?;
    directory.canonicalize().map_err(unusable)
}

fn check_fuse_device() -> Result<(), CliError> {
    let Err(error) = rustix::fs::access(FUSE_DEVICE, Access::READ_OK | Access::WRITE_OK) else { return Ok(()) };
    let (code, advice) = match error {
        Errno::NOENT => (ErrorCode::NotFound, "Run `modprobe fuse` as root, or give the container the device."),
        _ => (ErrorCode::Denied, "Mount as root, or ask the administrator for access to the device."),
    };
    let message = format!("FUSE is not available: cannot use {FUSE_DEVICE}: {}", io::Error::from(error));
    Err(CliError::new(code, message).hint(format!("{advice} {WITHOUT_FUSE}")))
}

/// The error for a mount point that cannot be read.
fn unusable_mount_point(directory: &Path, error: &io::Error) -> CliError {
    let quoted = shell_word(&directory.to_string_lossy()).into_owned();
    let failure = CliError::file("mount on", directory, error);
    match error.kind() {
        io::ErrorKind::NotFound => failure.hint(format!("Create the directory first: mkdir -p {quoted}")),
        io::ErrorKind::NotConnected => {
            failure.hint(format!("An earlier mount was not unmounted. Remove it: fusermount3 -uz {quoted}"))
        }
        _ => failure,
    }
}

fn mount_config(allow_other: bool) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName(SNAPSHOT_MOUNT_SOURCE.into()),
        MountOption::RO,
        MountOption::NoSuid,
        MountOption::NoDev,
    ];
    if allow_other {
        config.acl = SessionACL::All;
        config.mount_options.push(MountOption::DefaultPermissions);
    }
    config
}

impl SnapshotMount {
    /// Mounts the layout's snapshots on a directory that has passed [`check_mount_point`].
    ///
    /// Only the user who mounts has access, and can read every file. With `allow_other`, all users have access, and
    /// the kernel enforces the stored owners, modes and ACLs.
    pub fn new(layout: MountLayout, directory: &Path, allow_other: bool) -> Result<Self, CliError> {
        let tasks = TaskGroup::new();
        let clock = layout.session.env().clock.clone();
        let tree = MountTree::start(layout, clock.clone(), &tasks);

        let failed = |error: io::Error| mount_failed(directory, &error);
        let file_system = FuseAdapter::new(tree.clone(), allow_other);
        let mut session = Session::new(file_system, directory, &mount_config(allow_other)).map_err(failed)?;
        let unmounter = session.unmount_callable();

        let (report_end, ended) = watch::channel(None);
        let serve = move || {
            let outcome = session.run().map_err(|error| error.to_string());
            _ = report_end.send(Some(outcome));
        };
        thread::Builder::new().name("mount".into()).spawn(serve).map_err(failed)?;
        Ok(Self { directory: directory.into(), tree, clock, unmounter, ended, _tasks: tasks })
    }

    /// Waits until the session with the kernel ends, as it does after `umount`.
    pub async fn ended(&mut self) -> Result<(), CliError> {
        let outcome = self.ended.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome
            .unwrap_or_else(|| Err("its thread stopped".into()))
            .map_err(|reason| CliError::internal(format!("the mount failed: {reason}")))
    }

    /// Detaches the file system, also if it is in use. Files that are still open fail from then on.
    pub async fn unmount(mut self) -> Result<UnmountOutcome, CliError> {
        self.unmounter.unmount().map_err(|error| CliError::file("unmount", &self.directory, &error))?;
        let clock = self.clock.clone();
        let was_busy = tokio::select! {
            ended = self.ended() => ended.map(|()| false)?,
            () = clock.sleep(UNMOUNT_TIMEOUT) => true,
        };
        Ok(UnmountOutcome { was_busy, failed_requests: self.tree.failed_requests() })
    }
}

impl Drop for SnapshotMount {
    fn drop(&mut self) {
        // After `unmount`, which reports errors, this does nothing.
        _ = self.unmounter.unmount();
        self.tree.stop();
    }
}

fn mount_failed(directory: &Path, error: &io::Error) -> CliError {
    let (code, advice) = match error.kind() {
        io::ErrorKind::NotFound => (ErrorCode::NotFound, "Install the package fuse3, which provides fusermount3."),
        _ if error.to_string().contains("user_allow_other") => {
            (ErrorCode::Denied, "Mount without --allow-other, or ask the administrator to add that setting.")
        }
        _ => (ErrorCode::Denied, "You must own the directory, and a container needs the capability SYS_ADMIN."),
    };
    CliError::new(code, format!("cannot mount on {}: {}", safe_path(directory), error.to_string().trim()))
        .hint(format!("{advice} {WITHOUT_FUSE}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_allow_other_has_its_own_advice() {
        let hint = |text: &str| mount_failed(Path::new("/mnt"), &io::Error::other(text)).hint.unwrap();
        let refusal = "fusermount3: option allow_other only allowed if 'user_allow_other' is set in /etc/fuse.conf";
        assert!(hint(refusal).contains("without --allow-other"));
        assert!(hint("fusermount3: user has no write access to mountpoint").contains("own the directory"));
    }
}
