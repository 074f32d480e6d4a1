//! Runs another backup program or a decompressor, and reads its output.
//!
//! The program inherits the environment and standard error, so its own settings, password prompts and messages work.
//!
//! Invariant: its output ends well only if it exits with 0, and its caches and logs go to a temporary directory. Root
//! often imports with a user's settings, and files of root's in that user's cache would break the old program.

use std::{
    ffi::OsString,
    fs::Permissions,
    io::{self, BufRead as _, BufReader, Read},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
};

use env::{Env, run_blocking};
use jiff::Timestamp;
use node_host::text::safe_path;
use node_session::error::CliError;
use protocol::time::UnixMillis;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

/// The longest list of snapshots that is read. It is enough for about a million.
const LIST_BYTES_MAX: u64 = 1 << 30;

/// The options that say how the other program is run.
#[derive(Debug, clap::Args)]
pub struct ProgramArgs {
    /// Run this executable instead of the one on the PATH.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Global options for the program, after `--`.
    #[arg(last = true, value_name = "OPTIONS")]
    options: Vec<OsString>,
}

impl ProgramArgs {
    /// A command for the program of this name, with the user's options.
    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.program.as_deref().unwrap_or(Path::new(name)));
        command.args(&self.options);
        command
    }
}

/// A private directory for the files that the program writes. Dropping it removes them.
pub fn scratch_directory() -> Result<TempDir, CliError> {
    // A cache can have gigabytes, and /tmp is often in memory.
    let parent = PathBuf::from(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()));
    let mut builder = tempfile::Builder::new();
    builder.prefix("nuthatch-import-").permissions(Permissions::from_mode(0o700));
    builder.tempdir_in(&parent).or_else(|_| builder.tempdir()).map_err(|error| {
        CliError::file("create a directory in", &parent, &error).hint("Set TMPDIR to a directory with free space.")
    })
}

/// The standard output of a program. Dropping it ends the program.
pub struct RunningProgram {
    name: String,
    child: Child,
    output: ChildStdout,
}

impl Read for RunningProgram {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.output.read(buffer)?;
        if len > 0 || buffer.is_empty() {
            return Ok(len);
        }
        match self.child.wait()? {
            status if status.success() => Ok(0),
            status => Err(io::Error::other(format!("{} failed ({status}); see its message above", self.name))),
        }
    }
}

impl Drop for RunningProgram {
    fn drop(&mut self) {
        // Both fail only if it has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl RunningProgram {
    /// Starts a program. `hint` says what to do if it cannot be run.
    pub fn start(command: &mut Command, hint: &str) -> Result<Self, CliError> {
        let name = safe_path(command.get_program());
        let started = command.stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| CliError::invalid(format!("cannot run {name}: {error}")).hint(hint))?;
        let output = child.stdout.take().ok_or_else(|| CliError::internal(format!("{name} has no output")))?;
        Ok(Self { name, child, output })
    }
}

/// Starts a program, and passes its output to `read` on a thread that may block.
pub async fn read_output<T: Send + 'static>(
    env: &Env,
    mut command: Command,
    read: impl FnOnce(BufReader<RunningProgram>) -> io::Result<T> + Send + 'static,
) -> Result<T, CliError> {
    let running = BufReader::new(RunningProgram::start(&mut command, "Install it, or give its path with --program.")?);
    run_blocking(&*env.blocking, move || read(running)).await.map_err(|error| CliError::invalid(error.to_string()))
}

/// Starts an export and waits for its first bytes, so that a password prompt comes before the progress bar.
pub async fn start_export(env: &Env, command: Command) -> Result<BufReader<RunningProgram>, CliError> {
    read_output(env, command, |mut output| {
        output.fill_buf()?;
        Ok(output)
    })
    .await
}

/// Runs a program that prints a list of snapshots as JSON.
pub async fn read_json<T: DeserializeOwned + Send + 'static>(env: &Env, command: Command) -> Result<T, CliError> {
    let name = safe_path(command.get_program());
    read_output(env, command, move |output| {
        let mut json = Vec::new();
        output.take(LIST_BYTES_MAX).read_to_end(&mut json)?;
        serde_json::from_slice(&json)
            .map_err(|error| io::Error::other(format!("cannot understand the list that {name} printed: {error}")))
    })
    .await
}

/// Runs a program that prints one id on each line.
pub async fn read_lines(env: &Env, command: Command) -> Result<Vec<String>, CliError> {
    read_output(env, command, |output| output.take(LIST_BYTES_MAX).lines().collect()).await
}

/// Parses an RFC 3339 time in a list.
pub fn parse_time(text: &str) -> Result<UnixMillis, CliError> {
    let millis = text.parse::<Timestamp>().ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
    millis.map(UnixMillis).ok_or_else(|| CliError::invalid(format!("a snapshot has the invalid time {text:?}")))
}

/// Converts a source in a list to an absolute path. As in restic, `C:\Users` from Windows becomes `/C/Users`.
pub fn source_path(text: &str) -> PathBuf {
    if text.starts_with('/') {
        text.into()
    } else {
        Path::new("/").join(text.replacen(':', "", 1).replace('\\', "/").trim_start_matches('/'))
    }
}
