//! Installation of the Debian package with dpkg.

use std::{
    io,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use tokio::process::Command;

/// The program's path within the package.
const PROGRAM_PATH: &str = "usr/bin/nuthatch";
/// It is there if systemd runs the machine (sd_booted(3)).
const SYSTEMD_MARKER: &str = "/run/systemd/system";
/// Lines kept from the end of dpkg's error output, where the cause is.
const ERROR_LINES_MAX: usize = 4;

/// The package, as dpkg knows it.
pub struct DebianPackage {
    pub architecture: String,
    pub is_configured: bool,
}

/// The package that owns a program, if any.
#[env::boxed]
pub async fn find(program: &Path) -> Result<Option<DebianPackage>, String> {
    if program != Path::new("/").join(PROGRAM_PATH) {
        return Ok(None);
    }
    let mut query = Command::new("dpkg-query");
    query.args(["--show", "--showformat=${db:Status-Status} ${Architecture}", "nuthatch"]);
    match query.stdin(Stdio::null()).output().await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(answer) if answer.status.code() == Some(1) => Ok(None),
        answer => Ok(match stdout_of("dpkg-query", answer)?.split_once(' ') {
            None | Some(("not-installed" | "config-files", _)) => None,
            Some((status, arch)) => {
                Some(DebianPackage { architecture: arch.into(), is_configured: status == "installed" })
            }
        }),
    }
}

/// Extracts a package without installing it, and returns the path of its program.
pub async fn unpack(package: &Path, directory: &Path) -> Result<PathBuf, String> {
    let root = directory.join("root");
    let mut unpack = Command::new("dpkg-deb");
    unpack.arg("--extract").arg(package).arg(&root).stdin(Stdio::null()).kill_on_drop(true);
    stdout_of("dpkg-deb", unpack.output().await).map(|_| root.join(PROGRAM_PATH))
}

/// Installs a package, keeping the existing configuration files.
pub async fn install(package: &Path) -> Result<(), String> {
    stdout_of("dpkg", detached_command("dpkg").args(["--force-confold", "--install"]).arg(package).output().await)
        .map(drop)
}

/// Starts `dpkg --configure`, which restarts this node. It does nothing while another dpkg is running.
pub fn configure() {
    let mut configure = detached_command("dpkg");
    configure.args(["--force-confold", "--configure", "nuthatch"]).stdout(Stdio::null()).stderr(Stdio::null());
    // The node works without it, so a failure to start dpkg is ignored.
    let _ = configure.spawn();
}

/// Replaces the package's file `to` with a copy of `from`, which is first written to `temp_path`. dpkg still lists the
/// version that it installed.
pub async fn replace_file(from: &Path, temp_path: &Path, to: &Path) -> Result<(), String> {
    stdout_of("install", detached_command("install").args([from, temp_path]).output().await)?;
    stdout_of("sync", detached_command("sync").arg(temp_path).output().await)?;
    stdout_of("mv", detached_command("mv").args([temp_path, to]).output().await).map(drop)
}

/// A command that may write to /usr, and goes on when this node is stopped.
fn detached_command(program: &str) -> Command {
    let mut command = Command::new(program);
    if Path::new(SYSTEMD_MARKER).exists() {
        command = Command::new("systemd-run");
        command.args(["--wait", "--collect", "--quiet", "--property=SyslogIdentifier=nuthatch-upgrade", program]);
    }
    command.stdin(Stdio::null());
    #[cfg(unix)]
    command.process_group(0);
    command
}

/// Returns a program's stdout, or an error if it failed.
fn stdout_of(name: &str, output: io::Result<Output>) -> Result<String, String> {
    let Output { status, stdout, stderr } = output.map_err(|error| format!("cannot run {name}: {error}"))?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into());
    }
    let error_output = String::from_utf8_lossy(&stderr);
    let mut lines: Vec<&str> = error_output.lines().collect();
    if lines.is_empty() {
        lines.push("see `journalctl -t nuthatch-upgrade`");
    }
    Err(format!("{name} failed ({status}): {}", lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join(" ")))
}
