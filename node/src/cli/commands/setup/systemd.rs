//! Configures and starts the units that the package installs.

use std::{
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
    process::Stdio,
};

use nix::unistd::{Uid, User};
use node_session::{error::CliError, settings::Settings};
use tokio::process::Command;

use super::{
    answers::not_ours,
    server::{HEADING, quoted, storage_section, write_config},
    state::{Stage, State},
};

pub const ORCHESTRATOR_CONFIG: &str = "/etc/nuthatch/orchestrator.toml";
const ORCHESTRATOR_DATA: &str = "/var/lib/nuthatch-orchestrator";
const ORCHESTRATOR_UNIT: &str = "nuthatch-orchestrator";
const STORAGE_CONFIG: &str = "/etc/nuthatch/storage.toml";
const STORAGE_DATA: &str = "/var/lib/nuthatch-storage";
/// The name of the storage's unit, and of its user.
const STORAGE_UNIT: &str = "nuthatch-storage";
const STORAGE_DROP_IN: &str = "/etc/systemd/system/nuthatch-storage.service.d/setup.conf";

/// Whether this is root on a machine that runs systemd and has the units.
pub async fn is_installed() -> bool {
    Uid::effective().is_root()
        && Path::new("/run/systemd/system").is_dir()
        && run("systemctl", &["cat", ORCHESTRATOR_UNIT, STORAGE_UNIT]).await.is_ok()
}

/// The orchestrator's data directory, and its port if a configuration exists. That file is never changed.
pub fn orchestrator(wanted_port: Option<u16>) -> Result<(PathBuf, Option<u16>), CliError> {
    if !Path::new(ORCHESTRATOR_CONFIG).exists() {
        return Ok((ORCHESTRATOR_DATA.into(), None));
    }
    let settings = Settings::load(Path::new(ORCHESTRATOR_CONFIG))?;
    if wanted_port.is_some_and(|port| port != settings.listen.port()) {
        return Err(CliError::usage(format!("{ORCHESTRATOR_CONFIG} has the port {}", settings.listen.port()))
            .hint("Change `listen` in that file, and leave --port out."));
    }
    Ok((settings.data_dir, Some(settings.listen.port())))
}

/// Refuses to replace a storage that somebody has configured.
pub fn check_no_storage() -> Result<(), CliError> {
    if Path::new(STORAGE_CONFIG).exists() {
        return Err(not_ours(format!("{STORAGE_CONFIG} configures a storage")));
    }
    Ok(())
}

/// Refuses a path that a unit file cannot name.
pub fn check_mountable(directory: &Path) -> Result<(), CliError> {
    if directory.to_string_lossy().contains(|c: char| c.is_control() || "\"\\:".contains(c)) {
        return Err(CliError::usage(format!("systemd cannot mount {directory:?} for the service"))
            .hint("Choose a path without quotes, backslashes and colons."));
    }
    Ok(())
}

/// Writes what is missing, and has the services run now and at every boot.
pub async fn start(state: &State) -> Result<(), CliError> {
    if !Path::new(ORCHESTRATOR_CONFIG).exists() {
        let (data_dir, listen) = (quoted(&state.data_dir), state.listen(state.port));
        let text = format!("{HEADING}data_dir = {data_dir}\nroles = [\"orchestrator\"]\nlisten = \"{listen}\"\n");
        write_config(state, Path::new(ORCHESTRATOR_CONFIG), &text)?;
    }
    let mut units = vec![ORCHESTRATOR_UNIT];
    if let Some(directory) = &state.directory {
        if state.stage == Stage::Begun {
            let text =
                format!("{HEADING}data_dir = \"{STORAGE_DATA}\"\nroles = [\"storage\"]\n{}", storage_section(state));
            write_config(state, Path::new(STORAGE_CONFIG), &text)?;
            write_config(state, Path::new(STORAGE_DROP_IN), &drop_in(directory, storage_user(directory).await))?;
        }
        units.push(STORAGE_UNIT);
    }
    run("systemctl", &["daemon-reload"]).await?;
    run("systemctl", &[&["enable"], &units[..]].concat()).await?;
    // An earlier attempt may have started them with another address.
    let verb = if state.stage == Stage::Begun { "restart" } else { "start" };
    run("systemctl", &[&[verb], &units[..]].concat()).await
}

/// The user and group that run the storage, and own its directory.
///
/// That is the owner of the disk's directory, who can certainly reach it. If that is root, it is a user of the
/// service's own. Root remains where the file system has fixed owners, or a parent directory is closed to others.
async fn storage_user(directory: &Path) -> (u32, u32) {
    const OTHERS_MAY_ENTER: u32 = 0o001;
    let parent = directory.parent().and_then(|parent| parent.metadata().ok());
    let mut user = parent.map(|parent| (parent.uid(), parent.gid())).filter(|(uid, _)| *uid != 0);
    // systemd runs nothing as an unknown user, and a disk from another machine may belong to one.
    user = user.filter(|(uid, _)| User::from_uid((*uid).into()).is_ok_and(|known| known.is_some()));
    let is_open =
        directory.ancestors().skip(1).all(|it| it.metadata().is_ok_and(|it| it.mode() & OTHERS_MAY_ENTER != 0));
    if user.is_none() && is_open {
        // It fails if the user exists.
        let _ = run(
            "useradd",
            &["--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin", STORAGE_UNIT],
        )
        .await;
        user = User::from_name(STORAGE_UNIT).ok().flatten().map(|user| (user.uid.as_raw(), user.gid.as_raw()));
    }
    user.into_iter().for_each(|(uid, gid)| _ = chown(directory, Some(uid), Some(gid)));
    directory.metadata().map_or((0, 0), |metadata| (metadata.uid(), metadata.gid()))
}

/// The settings that let the sandboxed unit use a directory of its own choosing.
fn drop_in(directory: &Path, (uid, gid): (u32, u32)) -> String {
    let path = directory.to_string_lossy().replace('%', "%%");
    // systemd never retries a start whose requirement has failed, and `WantsMountsFor=` needs version 256.
    let mounts = directory.ancestors().filter_map(mount_unit).collect::<Vec<_>>().join(" ");
    format!(
        "# Written by `nuthatch setup`.\n\
         [Unit]\n\
         Wants={mounts}\n\
         After={mounts}\n\
         # It keeps trying while its disk is missing.\n\
         StartLimitIntervalSec=0\n\n\
         [Service]\n\
         RestartSec=10s\n\
         # It makes its own credential.\n\
         LoadCredential=\n\
         DynamicUser=no\n\
         User={uid}\n\
         Group={gid}\n\
         ProtectHome=tmpfs\n\
         BindPaths=\"{path}\"\n"
    )
}

/// The name of the unit that would mount a directory below the root, as `systemd-escape --path` writes it.
fn mount_unit(directory: &Path) -> Option<String> {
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

async fn run(program: &str, args: &[&str]) -> Result<(), CliError> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().await;
    match output.map_err(|error| CliError::file("run", Path::new(program), &error))? {
        output if output.status.success() => Ok(()),
        output => Err(CliError::new(
            "internal",
            format!("`{program} {}` failed: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_asks_for_its_mount_without_requiring_it() {
        let text = drop_in(Path::new("/mnt/usb-1 %.d"), (1, 1));
        let mounts = r"mnt-usb\x2d1\x20\x25.d.mount mnt.mount";
        assert!(text.contains(&format!("\nWants={mounts}\nAfter={mounts}\n")) && !text.contains("Requires"), "{text}");
    }
}
