//! Mounts a remote with sshfs or rclone, which runs as a child process.
//!
//! Invariant: a mount ends with the process that has made it, even if that is killed. It has no write cache, so a file
//! that was synced and closed is on the remote.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use env::{Clock as _, run_blocking};
use node_host::{SystemClock, ThreadPool, os, private_dir, remote_fs};
use tokio::time::timeout;

use super::{
    RemoteAddress, RemoteLogin, RemoteWithLogin,
    address::RemoteAccount,
    login::{exists_on_rclone, unreachable_remote},
    programs::{self, LOGIN_TIMEOUT},
};
use crate::error::CliError;

/// The time for a login at which a person may have to type.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(600);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Waits until its input is closed, and then unmounts and removes its arguments. sshfs and rclone end by themselves after
/// that. AppArmor may forbid `fusermount3` to unmount, but root does not need it.
const UNMOUNT_AT_EOF: &str = r#"trap '' HUP INT TERM; read -r _
for point; do fusermount3 -uzq -- "$point" || umount -lic -- "$point"; rmdir -- "$point"; done"#;
/// A directory in which AppArmor's profile for `fusermount3` allows mounts. It forbids those in `/run`.
const STAGING_PARENT: &str = "/media";
/// The server resolves links, so that none leads to a file of this machine. The kernel keeps names for long, because it
/// looks them up one at a time; sshfs asks the server again after 20 seconds. An upload asks twice for a missing name.
/// Without the workaround, a server that lacks OpenSSH's extensions could not replace a file.
const SSHFS_OPTIONS: &str =
    "reconnect,follow_symlinks,fsname=nuthatch-remote,entry_timeout=600,negative_timeout=5,workaround=rename";
/// SSH keeps 2 MB in flight in each session, which is 66 MB/s at a round trip of 30 ms.
const SSHFS_SESSIONS: &str = "-omax_conns=4,ControlMaster=auto";
const RCLONE_OPTIONS: [&str; 5] =
    ["--vfs-cache-mode=off", "--dir-cache-time=20s", "--contimeout=15s", "--timeout=60s", "--low-level-retries=3"];

/// The process that keeps a copy's remote mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountSupervisor {
    /// A command, which keeps the mount's errors out of its output.
    Command,
    /// The node that serves the copy, which logs them.
    Node,
    /// The systemd service that mounts for a sandboxed storage.
    Service {
        /// The storage's group, which alone may reach the mount besides root.
        group: u32,
    },
}

/// A mounted remote. Dropping it unmounts.
pub struct RemoteMount {
    point: PathBuf,
    program: Child,
    unmounter: Child,
}

impl RemoteMount {
    /// Mounts a copy's remote at `point`. Returns `None` if another process already has a live mount there. A dead
    /// mount is replaced, and the systemd service replaces any mount.
    #[env::boxed]
    pub async fn of_copy(
        remote: &RemoteWithLogin,
        point: &Path,
        supervisor: MountSupervisor,
    ) -> Result<Option<Self>, CliError> {
        let is_service = matches!(supervisor, MountSupervisor::Service { .. });
        if remote_fs::is_mounted(point) {
            // A program that was killed leaves a mount that fails every call.
            let answer = timeout(LOGIN_TIMEOUT, stat_on_thread(point)).await;
            let answer = answer.map_err(|_| unreachable_remote(&remote.address, &programs::no_answer()))?;
            let is_dead = answer.is_err_and(|error| error.kind() == io::ErrorKind::NotConnected);
            if !is_dead && !is_service {
                return Ok(None);
            }
            let unmounted = unmount(point).await;
            unmounted.map_err(|why| CliError::busy(format!("cannot unmount {}: {why}", point.display())))?;
        }
        programs::require_installed(&remote.address)?;
        private_dir(point).map_err(|error| CliError::file("create", point, &error))?;
        if let (MountSupervisor::Service { group }, Some(above)) = (supervisor, point.parent()) {
            open_to_group(above, group).map_err(|error| CliError::file("change the owner of", above, &error))?;
        }
        let mount = Self::start(&remote.address, Some(RemoteLogin(remote)), point, supervisor).await?;
        mount.map(Some).ok_or_else(|| CliError::not_found(format!("there is no directory {}", remote.address)))
    }

    /// Mounts the first of these directories that exists, at a temporary place. Without a login, the mount is read-only
    /// and uses the user's own.
    pub(super) async fn of_first_existing(
        addresses: Vec<RemoteAddress>,
        login: Option<RemoteLogin<'_>>,
    ) -> Result<Option<(RemoteAddress, Self)>, CliError> {
        for address in addresses {
            programs::require_installed(&address)?;
            // A `TempDir` would delete the remote's files if it were still mounted.
            let point = tempfile::Builder::new()
                .prefix("nuthatch-remote-")
                .tempdir()
                .and_then(|directory| directory.keep().canonicalize());
            let point = point.map_err(|error| CliError::file("write to", &std::env::temp_dir(), &error))?;
            match Self::start(&address, login, &point, MountSupervisor::Command).await {
                Ok(Some(mount)) => return Ok(Some((address, mount))),
                failed => {
                    let _ = fs::remove_dir(&point);
                    failed?;
                }
            }
        }
        Ok(None)
    }

    /// Runs sshfs or rclone, and waits until the mount answers. Returns `None` if the remote has no such directory.
    async fn start(
        address: &RemoteAddress,
        login: Option<RemoteLogin<'_>>,
        point: &Path,
        supervisor: MountSupervisor,
    ) -> Result<Option<Self>, CliError> {
        let config = login.map(RemoteLogin::config_path);
        if address.is_rclone() {
            let exists = exists_on_rclone(address, config.as_deref()).await;
            if !exists.map_err(|why| unreachable_remote(address, &why))? {
                return Ok(None);
            }
        }
        let staging = StagingPoint::for_point(point);
        let first_point = staging.as_ref().map_or(point, |staging| &staging.point);
        let mut command = mount_command(address, login, first_point, supervisor);
        let log = (supervisor == MountSupervisor::Command).then(|| open_log(login)).transpose()?;
        let mut mount = Self::spawn(&mut command, point, staging.as_ref(), log.as_ref())
            .map_err(|error| CliError::file("run", Path::new(command.get_program()), &error))?;

        let time_limit = if login.is_some() { LOGIN_TIMEOUT } else { PROMPT_TIMEOUT };
        let is_ready = timeout(time_limit, mount.becomes_ready(first_point)).await;
        if is_ready.map_err(|_| unreachable_remote(address, &programs::no_answer()))? {
            if let Some(staging) = &staging {
                let moved = staging.move_to(point).await;
                moved.map_err(|why| CliError::internal(format!("cannot mount at {}: {why}", point.display())))?;
            }
            mount.forbid_links().await;
            return Ok(Some(mount));
        }
        let mut errors = Vec::new();
        if let Some(mut log) = log {
            let _ = log.rewind().and_then(|()| log.read_to_end(&mut errors));
        }
        let why = programs::failure_reason(&errors);
        let is_missing =
            !address.is_rclone() && why.ends_with(": No such file or directory") && !why.starts_with("fuse");
        if is_missing { Ok(None) } else { Err(unreachable_remote(address, &why)) }
    }

    /// Starts the mount program, and before it a shell that unmounts `point` when this process closes its pipe or dies.
    fn spawn(
        command: &mut Command,
        point: &Path,
        staging: Option<&StagingPoint>,
        log: Option<&File>,
    ) -> io::Result<Self> {
        if let Some(log) = log {
            command.stderr(log.try_clone()?);
        }
        let mut unmounter = Command::new("/bin/sh");
        unmounter.args(["-c", UNMOUNT_AT_EOF, "sh"]).arg(point).process_group(0);
        if let Some(staging) = staging {
            unmounter.arg(&staging.point).arg(&staging.directory);
        }
        let mut unmounter = unmounter.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        match command.stdin(Stdio::null()).stdout(Stdio::null()).spawn() {
            Ok(program) => Ok(Self { point: point.into(), program, unmounter }),
            Err(error) => unmounter.wait().and(Err(error)),
        }
    }

    /// Waits until the mount answers, and returns false if the program exits first. sshfs mounts before it logs in, and
    /// answers only afterwards.
    async fn becomes_ready(&mut self, point: &Path) -> bool {
        let clock = SystemClock::new();
        while self.is_running() {
            // `stat` also succeeds on the bare mount point, so the mount is checked on both sides of it.
            if remote_fs::is_mounted(point) && stat_on_thread(point).await.is_ok() && remote_fs::is_mounted(point) {
                return true;
            }
            clock.sleep(READY_POLL_INTERVAL).await;
        }
        false
    }

    /// Remounts with `nosymfollow`, because a hostile server could present a link in spite of `follow_symlinks`. This
    /// needs root and Linux 5.10, so a failure is only logged.
    async fn forbid_links(&self) {
        if os::is_elevated() {
            let mut remount = tokio::process::Command::new("mount");
            remount.args(["--internal-only", "--no-mtab", "-o", "remount,bind,nosuid,nodev,nosymfollow"]);
            if let Err(why) = programs::output_of(remount.arg(&self.point)).await {
                tracing::debug!(why, "the mount still follows symbolic links");
            }
        }
    }

    fn is_running(&mut self) -> bool {
        matches!(self.program.try_wait(), Ok(None))
    }

    /// The mount point.
    pub fn point(&self) -> &Path {
        &self.point
    }

    /// Waits until the program has crashed, or somebody else has unmounted the remote.
    pub async fn wait_until_lost(&mut self) -> CliError {
        let clock = SystemClock::new();
        while self.is_running() {
            clock.sleep(Duration::from_secs(1)).await;
        }
        CliError::retry(format!("the remote is no longer mounted at {}", self.point.display()))
    }
}

impl Drop for RemoteMount {
    fn drop(&mut self) {
        // `wait` closes its input. No data is pending, because there is no write cache.
        let _ = self.unmounter.wait();
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}

/// A place where root makes a mount that AppArmor would forbid at its own point, and from which it is then moved.
struct StagingPoint {
    /// It is private, because a service's mount admits every user who can reach it.
    directory: PathBuf,
    point: PathBuf,
}

impl StagingPoint {
    /// Returns `None` if `point` needs none, or if none can be created.
    fn for_point(point: &Path) -> Option<Self> {
        if !point.starts_with("/run") || !os::is_elevated() {
            return None;
        }
        let parent = Path::new(STAGING_PARENT).canonicalize().ok()?;
        let directory = parent.join(format!(".nuthatch-{}", point.file_name()?.display()));
        let point = directory.join("remote");
        private_dir(&point).ok()?;
        Some(Self { directory, point })
    }

    /// `mount --move` would fail below a shared mount, which is what systemd makes of all.
    async fn move_to(&self, point: &Path) -> Result<(), String> {
        let mut bind = tokio::process::Command::new("mount");
        programs::output_of(bind.args(["--no-canonicalize", "--bind"]).arg(&self.point).arg(point)).await?;
        unmount(&self.point).await?;
        fs::remove_dir(&self.point).and_then(|()| fs::remove_dir(&self.directory)).map_err(|error| error.to_string())
    }
}

/// Detaches a mount without asking its remote. Root does not use `fusermount3`, which AppArmor may restrict.
async fn unmount(point: &Path) -> Result<(), String> {
    let (program, options) = if os::is_elevated() { ("umount", "-lic") } else { ("fusermount3", "-uz") };
    programs::output_of(tokio::process::Command::new(program).arg(options).arg(point)).await.map(drop)
}

/// Without a login, the mount is read-only, and stays in the terminal's process group so that ssh can ask.
fn mount_command(
    address: &RemoteAddress,
    login: Option<RemoteLogin<'_>>,
    point: &Path,
    supervisor: MountSupervisor,
) -> Command {
    let config = login.map(RemoteLogin::config_path);
    let is_shared = matches!(supervisor, MountSupervisor::Service { .. });
    let mut command = Command::new(if address.is_rclone() { "rclone" } else { "sshfs" });
    if let RemoteAccount::Sftp { port, .. } = address.account {
        let (uid, gid) = os::user_ids();
        command.args(["-f", "-o", SSHFS_OPTIONS, "-o", &format!("uid={uid},gid={gid}")]);
        command.args(port.map(|port| format!("-oport={port}")));
        command.args(is_shared.then_some("-oallow_other"));
        if let Some(socket) = login.and_then(|login| login.control_path_option(supervisor)) {
            command.arg(SSHFS_SESSIONS).arg(socket);
        }
        match &config {
            Some(config) => command.arg("-F").arg(config),
            None => command.args(["-o", "ro,ConnectTimeout=15,ServerAliveInterval=15"]),
        };
    } else {
        command.arg("mount").args(RCLONE_OPTIONS).args(is_shared.then_some("--allow-other"));
        match &config {
            Some(config) => command.arg("--ask-password=false").arg("--config").arg(config),
            None => command.arg("--read-only"),
        };
        // rclone would report the service as ready in place of this process.
        command.arg("--").env_remove("NOTIFY_SOCKET");
    }
    if config.is_some() {
        command.process_group(0);
    }
    command.arg(address.program_argument()).arg(point);
    command
}

/// Opens an empty file for the mount's errors: the login's log, or a temporary file if there is no login.
fn open_log(login: Option<RemoteLogin<'_>>) -> Result<File, CliError> {
    let Some(path) = login.map(RemoteLogin::mount_log) else {
        return tempfile::tempfile().map_err(|error| CliError::file("write to", &std::env::temp_dir(), &error));
    };
    let opened = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path);
    opened.map_err(|error| CliError::file("write", &path, &error))
}

fn open_to_group(directory: &Path, group: u32) -> io::Result<()> {
    std::os::unix::fs::chown(directory, None, Some(group))?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o750))
}

/// Runs on a thread of its own, because it blocks for as long as the remote hangs.
async fn stat_on_thread(point: &Path) -> io::Result<()> {
    let thread = ThreadPool::with_threads_max(1)?;
    let point = point.to_path_buf();
    run_blocking(&thread, move || fs::metadata(point).map(drop)).await
}
