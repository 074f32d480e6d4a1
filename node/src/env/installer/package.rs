//! The Debian package, by dpkg.

use std::{
    io,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use tokio::process::Command;

/// Where the package has the program.
const PROGRAM: &str = "usr/bin/nuthatch";
/// It is there if systemd runs the machine (sd_booted(3)).
const SYSTEMD: &str = "/run/systemd/system";
/// What is kept of dpkg's complaints: its last lines say what is wrong.
const LINES_MAX: usize = 4;

/// The architecture of the package that this program belongs to, if it belongs to one.
pub async fn architecture(program: &Path) -> Result<Option<String>, String> {
    if program != Path::new("/").join(PROGRAM) {
        return Ok(None);
    }
    let mut query = Command::new("dpkg-query");
    query.args(["--show", "--showformat=${db:Status-Status} ${Architecture}", "nuthatch"]);
    match query.stdin(Stdio::null()).output().await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(answer) if answer.status.code() == Some(1) => Ok(None),
        answer => Ok(match said("dpkg-query", answer)?.split_once(' ') {
            None | Some(("not-installed" | "config-files", _)) => None,
            Some((_, architecture)) => Some(architecture.into()),
        }),
    }
}

/// Unpacks a package into a directory, and installs nothing. Where its program is then.
pub async fn unpack(package: &Path, directory: &Path) -> Result<PathBuf, String> {
    let (root, mut unpack) = (directory.join("root"), Command::new("dpkg-deb"));
    unpack.arg("--extract").arg(package).arg(&root).stdin(Stdio::null()).kill_on_drop(true);
    said("dpkg-deb", unpack.output().await).map(|_| root.join(PROGRAM))
}

/// Installs one, and keeps the machine's configurations.
pub async fn install(package: &Path) -> Result<(), String> {
    let (program, before, unless): (_, &[&str], _) = match Path::new(SYSTEMD).exists() {
        // In a unit of its own: this one may not write to /usr, and the package has it restarted.
        true => (
            "systemd-run",
            &["--wait", "--collect", "--unit=nuthatch-upgrade", "dpkg"],
            "; see `journalctl -u nuthatch-upgrade`",
        ),
        false => ("dpkg", &[], ""),
    };
    let mut install = Command::new(program);
    install.args(before).args(["--force-confold", "--install"]).arg(package).stdin(Stdio::null()).process_group(0);
    said("dpkg", install.output().await).map(drop).map_err(|why| why + unless)
}

/// What a program has printed, if it went well.
fn said(name: &str, ended: io::Result<Output>) -> Result<String, String> {
    let Output { status, stdout, stderr } = ended.map_err(|error| format!("cannot run {name}: {error}"))?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into());
    }
    let complaints = String::from_utf8_lossy(&stderr);
    let lines: Vec<&str> = complaints.lines().collect();
    Err(format!("{name} has failed ({status}): {}", lines[lines.len().saturating_sub(LINES_MAX)..].join(" ")))
}
