//! Locations, users and file system queries on Windows.

pub(crate) mod desktop;
mod private;

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::windows::{fs::OpenOptionsExt as _, io::AsHandle as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{LazyLock, Mutex, PoisonError},
    time::Duration,
};

use ::env::disk::DiskSpace;
use node_sys::windows::{file, file_info, security, system};

pub use self::private::*;
use crate::windows_formats::acl::Sid;

/// The creation flag of a process that opens no console window.
pub const NO_WINDOW: u32 = 0x0800_0000;

/// The time that a virus scanner or another reader gets to close a file.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout never falls below this, however many files have stayed open.
const IN_USE_TIMEOUT_MIN: Duration = Duration::from_millis(30);

/// Whether this process runs as SYSTEM or as an elevated administrator.
pub fn is_elevated() -> bool {
    security::is_administrator()
}

/// The user that this process runs as.
pub(crate) fn own_sid() -> Option<&'static Sid> {
    static SID: LazyLock<Option<Sid>> = LazyLock::new(|| Sid::parse(&security::user_sid().ok()?));
    SID.as_ref()
}

/// The numbers that stand for the user and group of this process in a snapshot.
pub fn user_ids() -> (u32, u32) {
    let uid = match own_sid() {
        Some(sid) if !is_elevated() => sid.uid(),
        _ => 0,
    };
    (uid, uid)
}

/// The data directory of the machine's client.
pub fn system_data_dir() -> PathBuf {
    system::known_folder(&system::PROGRAM_DATA).unwrap_or_else(|| r"C:\ProgramData".into()).join("Nuthatch")
}

/// The directory that holds the machine's programs.
pub fn program_files() -> PathBuf {
    system::known_folder(&system::PROGRAM_FILES).unwrap_or_else(|| r"C:\Program Files".into())
}

/// The data directory of a client that an ordinary user runs.
pub fn user_data_dir() -> Option<PathBuf> {
    Some(from_variable("LOCALAPPDATA")?.join(r"Nuthatch\client"))
}

/// The operator's directory. It is outside the roaming profile, which would copy its keys to a server.
pub fn user_config_dir() -> Option<PathBuf> {
    Some(from_variable("LOCALAPPDATA")?.join(r"Nuthatch\operator"))
}

/// The user's profile.
pub fn home_dir() -> Option<PathBuf> {
    from_variable("USERPROFILE")
}

fn from_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Opens a file or directory with these access rights, following links.
fn open(path: &Path, access: u32) -> io::Result<File> {
    const BACKUP_SEMANTICS: u32 = 0x0200_0000;
    File::options().access_mode(access).custom_flags(BACKUP_SEMANTICS).open(path)
}

/// Whether a directory is the parent of the users' profiles.
pub(crate) fn holds_profiles(directory: &File) -> bool {
    static PROFILES: LazyLock<Option<(u64, u32)>> = LazyLock::new(|| {
        let profiles = open(&system::known_folder(&system::PROFILES)?, 0).ok()?;
        Some((file_info::id(&profiles).ok()?, file_info::volume_serial(&profiles)))
    });
    PROFILES.is_some_and(|(id, serial)| {
        file_info::id(directory).ok() == Some(id) && file_info::volume_serial(directory) == serial
    })
}

/// Fails unless this user may create a folder in a directory.
pub fn check_may_create_in(directory: &Path) -> io::Result<()> {
    open(directory, file::FILE_ADD_SUBDIRECTORY).map(drop)
}

/// Opens a file, which others may still change, replace or delete.
pub fn open_for_reading(path: &Path) -> io::Result<File> {
    File::options().read(true).open(path)
}

/// The free and total space of a path's volume.
pub fn space(path: &Path) -> io::Result<DiskSpace> {
    let (free, total) = file_info::space(&open(path, 0)?)?;
    Ok(DiskSpace { free, total })
}

/// The serial number of a path's volume.
pub fn device(path: &Path) -> io::Result<u64> {
    Ok(file_info::volume_serial(&open(path, 0)?).into())
}

/// The volume of standard input, if that is a regular file.
pub fn stdin_device() -> Option<u64> {
    let input = File::from(io::stdin().as_handle().try_clone_to_owned().ok()?);
    file_info::is_on_disk(&input).then(|| file_info::volume_serial(&input).into())
}

/// The absolute path without links, in its on-disk spelling. It has the prefix `\\?\` only if its meaning depends on it.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    let verbatim = path.canonicalize()?;
    let plain = PathBuf::from(verbatim.to_string_lossy().replacen(r"\\?\UNC\", r"\\", 1).trim_start_matches(r"\\?\"));
    Ok(if plain.canonicalize().is_ok_and(|again| again == verbatim) { plain } else { verbatim })
}

/// A command that runs a line of the system's shell.
pub fn shell(line: &OsStr) -> Command {
    let mut command = Command::new(from_variable("ComSpec").unwrap_or_else(|| "cmd.exe".into()));
    // With /s, cmd removes the outer quotes and leaves the rest as it is.
    command.args(["/d", "/s", "/c"]).raw_arg([OsStr::new("\""), line, OsStr::new("\"")].join(OsStr::new("")));
    command
}

/// Starts this program again, without a window and without waiting for it.
pub fn start_detached(args: &[&str]) -> io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(args).creation_flags(NO_WINDOW);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
}

/// Repeats a rename or removal while another process may have the file open.
///
/// A lack of rights causes the same error. Each wait in vain therefore halves the timeout until a wait succeeds,
/// so that a restore over many protected files does not take hours.
pub fn retry_while_in_use<T>(operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
    static TIMEOUT: Mutex<Duration> = Mutex::new(IN_USE_TIMEOUT);
    let shared = || TIMEOUT.lock().unwrap_or_else(PoisonError::into_inner);
    let timeout = *shared();
    let mut waited = Duration::ZERO;
    loop {
        match operation() {
            Err(error) if file::may_be_in_use(&error) && waited < timeout => {}
            result if waited.is_zero() => return result,
            result => {
                *shared() = if result.is_ok() { IN_USE_TIMEOUT } else { IN_USE_TIMEOUT_MIN.max(timeout / 2) };
                return result;
            }
        }
        let delay = (waited / 2).max(Duration::from_millis(5));
        #[expect(clippy::disallowed_methods, reason = "this is the machine itself, and the caller may block")]
        std::thread::sleep(delay);
        waited += delay;
    }
}
