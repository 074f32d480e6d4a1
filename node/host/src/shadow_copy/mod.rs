//! Shadow copies of Windows drives. Everything here blocks.
//!
//! A child process, the requester, is given drive letters as arguments. It makes the copies, prints one line of JSON
//! with a `DriveReply` for each drive, and holds the copies until its input closes. A crash or hang in COM therefore
//! cannot take the agent with it. Windows deletes the copies when the requester ends, so they need no journal.
//!
//! The parent's side uses nothing of Windows, so that it can be tested on Linux.

#[cfg(windows)]
pub mod requester;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead as _, BufReader, Read as _},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
    time::Duration,
};

use ::env::{
    Files,
    fs_snapshot::{FsSnapshotScope, SnapshotGuard, Snapshots, VolumeState},
};
use protocol::path::{OsStrExt as _, Path, PathBuf};
use serde::{Deserialize, Serialize};

use crate::retry::retry;

/// The name of this kind of snapshot in a manifest.
pub const METHOD: &str = "vss";
/// The time in which the copies must be made. VSS allows its writers a minute for each step.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The time that a requester has to notify the writers after its input has closed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on the requester's output, which is ample for an error message about each of 26 drives.
const REPLIES_BYTES_MAX: u64 = 64 << 10;

/// The result for one drive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum DriveReply {
    /// The path of the copy's device.
    Copied(String),
    Unsupported(String),
    Failed(String),
}

type DriveReplies = BTreeMap<char, DriveReply>;

/// The device for which a name in the root directory stands. A copy appears beside the drives, as
/// `/HarddiskVolumeShadowCopy3:`.
pub fn device_of(name: &[u8]) -> Option<&str> {
    let device = str::from_utf8(name).ok()?.strip_suffix(':')?;
    // A hardware provider presents its copy as an ordinary volume.
    let number = device.strip_prefix("HarddiskVolumeShadowCopy").or(device.strip_prefix("HarddiskVolume"))?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(device)
}

/// The letter of the drive that contains a stored path.
pub fn drive_of(path: &Path) -> Option<char> {
    match path.as_os_str().as_bytes() {
        [b'/', letter @ b'A'..=b'Z', b':'] | [b'/', letter @ b'A'..=b'Z', b':', b'/', ..] => Some(char::from(*letter)),
        _ => None,
    }
}

/// Has the requester that `command` starts copy each drive with a source. A walk follows no mount point, so it stays
/// on those drives.
pub fn take(command: Command, files: Arc<dyn Files>, scope: FsSnapshotScope<'_>, timeout: Duration) -> Snapshots {
    let drives: BTreeSet<char> = scope.sources.iter().filter_map(|source| drive_of(source)).collect();
    let elsewhere = VolumeState::Unsupported("only local drives have shadow copies".into());
    let mut snapshots = Snapshots { volumes: [(PathBuf::from("/"), elsewhere)].into(), guard: None };
    if drives.is_empty() {
        return snapshots;
    }
    let copies = ShadowCopies::create(command, files, &drives, timeout);
    for drive in drives {
        let volume =
            copies.as_ref().map_or_else(|error| VolumeState::Failed(error.to_string()), |copies| copies.volume(drive));
        snapshots.volumes.insert(PathBuf::from(format!("/{drive}:")), volume);
    }
    if let Ok(copies) = copies {
        snapshots.guard = Some(Box::new(copies));
    }
    snapshots
}

/// A requester that has replied. Dropping it releases its copies.
pub struct ShadowCopies {
    requester: Arc<Mutex<Child>>,
    replies: DriveReplies,
    files: Arc<dyn Files>,
    /// The drives whose copies could be opened. A backup reads the others live, so their loss does not fail it.
    in_use: BTreeSet<char>,
}

impl ShadowCopies {
    /// Starts a requester and waits for its replies. It is killed if it gives none in time.
    pub fn create(
        mut command: Command,
        files: Arc<dyn Files>,
        drives: &BTreeSet<char>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let failed = |what: String| io::Error::other(format!("the shadow copy process {what}"));
        command.args(drives.iter().map(char::to_string));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| failed(format!("cannot be started: {error}")))?;
        let replies = read_replies(&mut child, timeout);
        let requester = Arc::new(Mutex::new(child));
        let mut copies = Self { requester, replies: DriveReplies::new(), files, in_use: BTreeSet::new() };
        copies.replies = replies.inspect_err(|_| copies.kill()).map_err(failed)?;
        copies.in_use = drives.iter().copied().filter(|drive| copies.exists(*drive)).collect();
        Ok(copies)
    }

    /// The state in which a backup finds a drive.
    pub fn volume(&self, drive: char) -> VolumeState {
        match (self.replies.get(&drive), self.location(drive)) {
            (_, Some(location)) if self.in_use.contains(&drive) => VolumeState::Snapshot { method: METHOD, location },
            (Some(DriveReply::Copied(path)), _) => {
                VolumeState::Failed(format!("the shadow copy {path} cannot be opened"))
            }
            (Some(DriveReply::Unsupported(reason)), _) => VolumeState::Unsupported(reason.clone()),
            (Some(DriveReply::Failed(error)), _) => VolumeState::Failed(error.clone()),
            (None, _) => VolumeState::Failed("the shadow copy process left out this drive".into()),
        }
    }

    /// The path under which a drive's copy appears in the root directory. It is `None` if the drive has no copy, or if
    /// the name of the device is not recognised.
    fn location(&self, drive: char) -> Option<PathBuf> {
        let DriveReply::Copied(path) = self.replies.get(&drive)? else { return None };
        let name = format!("{}:", path.strip_prefix(r"\\?\GLOBALROOT\Device\")?);
        device_of(name.as_bytes()).map(|_| PathBuf::from(format!("/{name}")))
    }

    /// Whether the copy of a drive can be opened now.
    pub fn exists(&self, drive: char) -> bool {
        self.location(drive).is_some_and(|location| self.files.stat(&location).is_ok())
    }

    /// Ends the requester at once, as a crash would.
    pub fn kill(&self) {
        // This fails only if the process has already ended.
        let _ = self.requester.lock().unwrap_or_else(PoisonError::into_inner).kill();
    }
}

/// Reads the requester's line. An error completes a sentence about the process.
fn read_replies(child: &mut Child, timeout: Duration) -> Result<DriveReplies, String> {
    let output = child.stdout.take().ok_or("has no output")?;
    let (sender, receiver) = mpsc::sync_channel(1);
    let read = move || sender.send(BufReader::new(output.take(REPLIES_BYTES_MAX)).split(b'\n').next());
    thread::Builder::new().spawn(read).map_err(|error| format!("cannot be monitored: {error}"))?;
    match receiver.recv_timeout(timeout) {
        Ok(Some(Ok(line))) => serde_json::from_slice(&line).map_err(|error| format!("gave an invalid reply: {error}")),
        Ok(_) => match wait_for_exit(child, timeout.min(RELEASE_TIMEOUT)) {
            Ok(status) => Err(format!("ended without a reply ({status})")),
            Err(_) => Err("closed its output without a reply".into()),
        },
        Err(_) => Err(format!("timed out after {} seconds; see `vssadmin list writers`", timeout.as_secs())),
    }
}

fn wait_for_exit(child: &mut Child, timeout: Duration) -> io::Result<ExitStatus> {
    retry(timeout, || child.try_wait()?.ok_or_else(|| io::ErrorKind::TimedOut.into()))
}

impl SnapshotGuard for ShadowCopies {
    /// The files of a lost copy look as if they had been deleted, so the backup must not be committed.
    fn check(&self) -> Result<(), String> {
        let ended = self.requester.lock().unwrap_or_else(PoisonError::into_inner).try_wait();
        self.in_use.iter().try_for_each(|drive| match &ended {
            Ok(Some(status)) => Err(format!(
                "the shadow copy of {drive}: was lost, because the process that held it has ended ({status})"
            )),
            _ if self.exists(*drive) => Ok(()),
            _ => Err(format!(
                "Windows deleted the shadow copy of {drive}: during the backup, probably for lack of space. Allow it \
                 more with `vssadmin resize shadowstorage`"
            )),
        })
    }
}

impl Drop for ShadowCopies {
    fn drop(&mut self) {
        let requester = self.requester.clone();
        let release = move || {
            let mut child = requester.lock().unwrap_or_else(PoisonError::into_inner);
            drop(child.stdin.take());
            wait_for_exit(&mut child, RELEASE_TIMEOUT).or_else(|_| child.kill().and_then(|()| child.wait()))
        };
        // The last reference may be dropped on a thread that must not block.
        if thread::Builder::new().spawn(release).is_err() {
            self.kill();
        }
    }
}
