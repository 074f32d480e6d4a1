//! Helpers for the commands that configure systemd services for a built-in storage.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Stdio,
};

use nix::unistd::{Uid, User};
use tokio::process::Command;

use crate::error::CliError;

/// The configuration of the built-in storage's unit.
pub const STORAGE_CONFIG: &str = "/etc/nuthatch/storage.toml";
/// The name of the storage's unit, and of its user.
pub const STORAGE_UNIT: &str = "nuthatch-storage";

/// Whether this is root on a machine that runs systemd and has these units.
#[env::boxed]
pub async fn has_units(units: &[&str]) -> bool {
    Uid::effective().is_root()
        && Path::new("/run/systemd/system").is_dir()
        && run("systemctl", &[&["cat"], units].concat()).await.is_ok()
}

/// Refuses a path that a unit file cannot name.
pub fn check_mountable(directory: &Path) -> Result<(), CliError> {
    if directory.to_string_lossy().contains(|c: char| c.is_control() || "\"\\:".contains(c)) {
        return Err(CliError::usage(format!("systemd cannot mount {directory:?} for the service"))
            .hint("Choose a path without quotes, backslashes and colons."));
    }
    Ok(())
}

/// Chooses the user and group that run the storage, gives them `directory`, and returns its resulting owner. The choice
/// is the owner of the parent directory, or the service's own user if that owner is root or unknown. The owner stays as
/// it is if the file system has fixed owners, or if the service's user could not reach the directory.
#[env::boxed]
pub async fn storage_user(directory: &Path) -> (u32, u32) {
    let mut user = ordinary_owner_of_parent(directory);
    if user.is_none() && can_be_reached_by_all(directory) {
        user = service_user().await;
    }
    if let Some((uid, gid)) = user
        && (uid, gid) != owner_of(directory)
    {
        // The files on a disk from a lost server belong to that server's user. `chown` changes the top directory last,
        // so an interrupted run is repeated. It fails where the file system has fixed owners.
        let _ = run("chown", &["-R", "-P", &format!("+{uid}:+{gid}"), &directory.to_string_lossy()]).await;
    }
    owner_of(directory)
}

/// The user and group of a directory, or root's if it cannot be read.
fn owner_of(directory: &Path) -> (u32, u32) {
    directory.metadata().map_or((0, 0), |metadata| (metadata.uid(), metadata.gid()))
}

fn ordinary_owner_of_parent(directory: &Path) -> Option<(u32, u32)> {
    let (uid, gid) = owner_of(directory.parent()?);
    // systemd runs nothing as an unknown user, and a disk from another machine may belong to one.
    let is_ordinary = uid != 0 && matches!(User::from_uid(uid.into()), Ok(Some(_)));
    is_ordinary.then_some((uid, gid))
}

fn can_be_reached_by_all(directory: &Path) -> bool {
    const OTHERS_MAY_ENTER: u32 = 0o001;
    let may_enter = |ancestor: &Path| ancestor.metadata().is_ok_and(|metadata| metadata.mode() & OTHERS_MAY_ENTER != 0);
    directory.ancestors().skip(1).all(may_enter)
}

/// The user and group of the storage's own, which are created if they are missing.
#[env::boxed]
pub async fn service_user() -> Option<(u32, u32)> {
    let find = || User::from_name(STORAGE_UNIT).ok().flatten().map(|user| (user.uid.as_raw(), user.gid.as_raw()));
    if find().is_none() {
        let options = ["--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin", STORAGE_UNIT];
        // Without that user, root runs the storage.
        let _ = run("useradd", &options).await;
    }
    find()
}

/// The name of the unit that would mount a directory, as `systemd-escape --path` writes it. Returns `None` for the root
/// directory, and for a name that is too long for a unit.
pub fn mount_unit(directory: &Path) -> Option<String> {
    const NAME_BYTES_MAX: usize = 255;
    let relative: PathBuf = directory.components().skip(1).collect();
    let escape = |(index, byte): (usize, &u8)| match *byte {
        b'/' => "-".into(),
        byte if byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'.' && index > 0 => char::from(byte).into(),
        byte => format!("\\x{byte:02x}"),
    };
    let name: String = relative.as_os_str().as_encoded_bytes().iter().enumerate().map(escape).collect();
    Some(format!("{name}.mount")).filter(|unit| !name.is_empty() && unit.len() <= NAME_BYTES_MAX)
}

/// Runs a program. Its standard error becomes the message if it fails.
#[env::boxed]
pub async fn run(program: &str, args: &[&str]) -> Result<(), CliError> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().await;
    match output.map_err(|error| CliError::file("run", Path::new(program), &error))? {
        output if output.status.success() => Ok(()),
        output => Err(CliError::internal(format!(
            "`{program} {}` failed: {}",
            args.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}

/// Replaces a file that holds no secret, and that the service's user must be able to read.
pub fn write_config(path: &Path, text: &str) -> Result<(), CliError> {
    let write = || {
        let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        fs::create_dir_all(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        io::Write::write_all(&mut file, text.as_bytes())?;
        file.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        node_host::sync_dir(directory)
    };
    write().map_err(|error| CliError::file("write", path, &error))
}
