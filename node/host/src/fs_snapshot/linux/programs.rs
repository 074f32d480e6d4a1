//! Runs the programs of the volume managers, without a shell.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _},
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
    time::Duration,
};

use rustix::fs::{MemfdFlags, memfd_create};

pub use crate::retry::retry;

/// The time limit of one program. A snapshot first flushes all dirty pages, which can take minutes.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(300);
/// The characters that are kept from the end of an error message.
const MESSAGE_CHARS_MAX: usize = 300;

/// Prepares a call. Its own process group protects it from Ctrl-C, which must not interrupt it half-way.
pub fn command(program: &str) -> Command {
    // The PATH of cron lacks the directories of administrative programs.
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/local/sbin:/usr/sbin:/sbin");
    let mut command = Command::new(program);
    command.env("PATH", path).env("LC_ALL", "C").env("LVM_SUPPRESS_FD_WARNINGS", "1");
    command.current_dir("/").stdin(Stdio::null()).process_group(0);
    command
}

/// Runs a program and returns its output. The error is `NotFound` only if the program is not installed.
pub fn run(command: &mut Command) -> io::Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    // Unlike pipes, files in memory neither fill up nor kill the program when this process dies.
    let stdout = File::from(memfd_create("stdout", MemfdFlags::CLOEXEC)?);
    let stderr = File::from(memfd_create("stderr", MemfdFlags::CLOEXEC)?);
    let spawned = command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn();
    let mut child = spawned.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::new(error.kind(), format!("the program {program} is not installed")),
        _ => io::Error::other(format!("cannot run {program}: {error}")),
    })?;
    // A program that times out is not killed, because LVM would leave the volume suspended.
    let status = retry(PROGRAM_TIMEOUT, || {
        child.try_wait()?.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, format!("{program} has timed out")))
    })?;
    if status.success() {
        return read_from_start(stdout);
    }
    let message = String::from_utf8_lossy(&read_from_start(stderr)?).split_whitespace().collect::<Vec<_>>().join(" ");
    let message: String = message.chars().skip(message.chars().count().saturating_sub(MESSAGE_CHARS_MAX)).collect();
    Err(io::Error::other(format!("{program} failed ({status}): {message}").trim_end_matches([':', ' ', '.'])))
}

fn read_from_start(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}
