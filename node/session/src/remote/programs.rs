//! Finds and runs the programs that reach a remote.

use std::{
    fs::OpenOptions,
    process::{Output, Stdio},
    time::Duration,
};

use node_host::text::escape_controls;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    time::timeout,
};

use super::RemoteAddress;
use crate::error::CliError;

/// The time in which a remote must accept a login.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The characters that are shown of another program's error.
const REASON_CHARS_MAX: usize = 300;
/// The first packet of SFTP, which asks for version 3.
const SFTP_INIT: [u8; 9] = [0, 0, 0, 5, 1, 0, 0, 0, 3];
const FUSE_DEVICE: &str = "/dev/fuse";

/// Fails unless this machine can mount the remote.
pub fn require_installed(address: &RemoteAddress) -> Result<(), CliError> {
    let programs: &[(&str, &str)] = if address.is_rclone() {
        &[("rclone", "rclone"), ("fusermount3", "fuse3")]
    } else {
        &[("ssh", "openssh-client"), ("sshfs", "sshfs"), ("fusermount3", "fuse3")]
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |program: &str| std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    let (missing, packages): (Vec<&str>, Vec<&str>) =
        programs.iter().copied().filter(|(program, _)| !is_installed(program)).unzip();
    if !missing.is_empty() {
        return Err(CliError::not_found(format!(
            "{address} needs {}, which this machine lacks",
            missing.join(" and ")
        ))
        .hint(format!("On Debian and Ubuntu, run `apt install {}`.", packages.join(" "))));
    }
    OpenOptions::new().read(true).write(true).open(FUSE_DEVICE).map(drop).map_err(|error| {
        CliError::invalid(format!("{address} needs FUSE, but {FUSE_DEVICE} cannot be opened: {error}")).hint(
            "Run `modprobe fuse`, and this command as root. A container needs that device and the capability SYS_ADMIN.",
        )
    })
}

/// Runs a program to its end. The error is the reason why it gave no answer.
#[env::boxed]
pub async fn run(command: &mut Command) -> Result<Output, String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    match timeout(LOGIN_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await {
        Ok(output) => output.map_err(|error| format!("cannot run {program}: {error}")),
        Err(_) => Err(no_answer()),
    }
}

/// Begins an SFTP session through ssh. Returns `None` if the server answers, and otherwise the errors of ssh. The exit
/// code would say nothing, because many servers end a session without one.
#[env::boxed]
pub async fn sftp_errors(ssh: &mut Command) -> Result<Option<Vec<u8>>, String> {
    ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let exchange = async {
        let mut child = ssh.spawn()?;
        if let (Some(requests), Some(answers)) = (&mut child.stdin, &mut child.stdout)
            && requests.write_all(&SFTP_INIT).await.is_ok()
            // An answer begins with a short length, and the text of an account without SFTP does not.
            && answers.read_u16().await.is_ok_and(|high_bytes| high_bytes == 0)
        {
            return Ok(None);
        }
        child.wait_with_output().await.map(|output| Some(output.stderr))
    };
    let ended = timeout(LOGIN_TIMEOUT, exchange).await.map_err(|_| no_answer())?;
    ended.map_err(|error: std::io::Error| format!("cannot run ssh: {error}"))
}

/// Runs a program that must succeed, and returns its output.
pub async fn output_of(command: &mut Command) -> Result<String, String> {
    let output = run(command).await?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into())
    } else {
        Err(failure_reason(&output.stderr))
    }
}

pub fn no_answer() -> String {
    "it did not answer in time".into()
}

/// The last line of a program's errors that says why it failed. It may come from the remote.
pub fn failure_reason(errors: &[u8]) -> String {
    let text = String::from_utf8_lossy(errors);
    // sshfs adds one of these lines to every error of ssh.
    let is_informative =
        |line: &&str| !line.is_empty() && !line.starts_with("read: ") && *line != "remote host has disconnected";
    let line = text.lines().map(str::trim).rfind(is_informative).unwrap_or("the connection was closed");
    // rclone begins with the time and a level.
    let levels = ["CRITICAL: ", "ERROR : ", "NOTICE: "];
    let line = levels.iter().find_map(|level| line.split_once(level)).map_or(line, |(_, rest)| rest);
    let line: String = line.trim_end_matches('.').chars().take(REASON_CHARS_MAX).collect();
    escape_controls(&line).to_string()
}

/// The last line of a running mount's log that tells of a fault of the remote.
pub fn last_mount_error(log: &str) -> Option<String> {
    // rclone also logs what it refuses for lack of a write cache, and the removal of a file whose upload has failed.
    let harmless = [" NOTICE: ", "--vfs-cache-mode", "Dir.Remove error"];
    let line =
        log.lines().rfind(|line| !line.trim().is_empty() && !harmless.iter().any(|phrase| line.contains(phrase)))?;
    // It quotes a web server's error page before the status.
    Some(failure_reason(line.trim_start_matches("</html>: ").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_error_is_the_answer_of_the_remote() {
        let harmless = "2027/01/03 13:14:33 NOTICE: webdav root 'b': it can't stream\n\
            2027/01/03 13:14:38 ERROR : lock: Can't open for write without --vfs-cache-mode >= writes\n\
            2027/01/03 13:15:07 ERROR : /: Dir.Remove error: file does not exist\n";
        assert_eq!(last_mount_error(harmless), None);
        let refused = "2027/01/03 13:15:00 ERROR : IO error: <html>\r\n</html>: 413 Request Entity Too Large\n";
        assert_eq!(last_mount_error(&format!("{refused}{harmless}")).unwrap(), "413 Request Entity Too Large");
    }
}
