//! Runs the operator's commands as processes.
//!
//! Invariant: every command has a timeout, and none outlives this program.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{error::BenchError, node, process};

const PASSPHRASE: &str = "correct horse battery staple";
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The limit on the error output that is shown, in bytes.
const SAID_MAX: u64 = 2000;

/// Runs `nuthatch` commands.
pub struct Operator {
    program: PathBuf,
    work: PathBuf,
    passphrase: PathBuf,
}

/// A finished command.
pub struct Done {
    /// The last JSON object that it printed.
    pub output: Value,
    /// The length of its output.
    pub output_bytes: usize,
    /// The time from its start to its end.
    pub took: Duration,
    /// Its peak resident memory in bytes, as last sampled.
    pub peak: u64,
}

/// A finished command whose output was not parsed.
pub struct Printed {
    /// Its standard output.
    pub text: String,
    /// The time from its start to its end.
    pub took: Duration,
    peak: u64,
    status: ExitStatus,
}

/// Kills the command when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Operator {
    /// Creates an operator whose keys will be in `work`.
    pub fn new(program: &Path, work: &Path) -> Result<Self, BenchError> {
        let passphrase = node::write(work, "passphrase", PASSPHRASE)?;
        Ok(Self { program: program.to_owned(), work: work.to_owned(), passphrase })
    }

    /// The arguments that unlock the root key.
    pub fn root(&self) -> [String; 2] {
        ["--passphrase-file".into(), self.passphrase.display().to_string()]
    }

    /// The root key's passphrase.
    pub fn passphrase(&self) -> &str {
        PASSPHRASE
    }

    /// The directory of the operator's keys.
    pub fn home(&self) -> PathBuf {
        self.work.join("home")
    }

    /// Runs a command that must succeed within the timeout.
    pub async fn run(&self, words: &[String], timeout: Duration) -> Result<Done, BenchError> {
        let (done, went_well) = self.attempt(words, timeout).await?;
        if !went_well {
            return Err(BenchError(format!("`nuthatch {}` failed: {}", words.join(" "), done.output)));
        }
        Ok(done)
    }

    /// Like `run`, as the client `name`.
    pub async fn run_client(&self, name: &str, words: &[String], timeout: Duration) -> Result<Done, BenchError> {
        let (done, went_well) = self.attempt_in(words, ("--data-dir", self.work.join(name)), timeout).await?;
        if !went_well {
            return Err(BenchError(format!("`nuthatch {}` failed: {}", words.join(" "), done.output)));
        }
        Ok(done)
    }

    /// Runs a command, and also returns whether it succeeded.
    pub async fn attempt(&self, words: &[String], timeout: Duration) -> Result<(Done, bool), BenchError> {
        self.attempt_in(words, ("--home", self.home()), timeout).await
    }

    /// Like `run`, without `--json`.
    pub async fn print(&self, words: &[String], timeout: Duration) -> Result<Printed, BenchError> {
        let printed = self.execute(words, ("--home", self.home()), timeout).await?;
        if printed.status.success() { Ok(printed) } else { Err(self.ended(words, printed.status)) }
    }

    async fn attempt_in(
        &self,
        words: &[String],
        location: (&str, PathBuf),
        timeout: Duration,
    ) -> Result<(Done, bool), BenchError> {
        let words = [words, &["--json".into()]].concat();
        let Printed { text, took, peak, status } = self.execute(&words, location, timeout).await?;
        let object = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
        let object = object.ok_or_else(|| self.ended(&words, status))?;
        Ok((Done { output: object, output_bytes: text.len(), took, peak }, status.success()))
    }

    fn ended(&self, words: &[String], status: ExitStatus) -> BenchError {
        let said = beginning(&self.work.join("trouble"));
        BenchError(format!("`nuthatch {}` ended ({status}): {said}", words.join(" ")))
    }

    async fn execute(
        &self,
        words: &[String],
        (word, directory): (&str, PathBuf),
        timeout: Duration,
    ) -> Result<Printed, BenchError> {
        let shown = words.join(" ");
        let [said, trouble] = ["said", "trouble"].map(|name| self.work.join(name));
        let create = |path: &Path| File::create(path).map_err(|error| BenchError::about("write", path, &error));
        let mut command = Command::new(&self.program);
        command.args(words).arg(word).arg(directory).env_remove("NUTHATCH_LOG");
        command.stdin(Stdio::null()).stdout(create(&said)?).stderr(create(&trouble)?);
        let began = Instant::now();
        let failed = |error| BenchError(format!("cannot run `nuthatch {shown}`: {error}"));
        let mut running = Running(command.spawn().map_err(failed)?);
        let mut peak = 0;
        let status = loop {
            if let Some(status) = running.0.try_wait().map_err(failed)? {
                break status;
            }
            peak = process::read(running.0.id()).map_or(peak, |reading| reading.peak.max(peak));
            if began.elapsed() > timeout {
                return Err(BenchError(format!("`nuthatch {shown}` did not end within {} s", timeout.as_secs())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let took = began.elapsed();
        let text = fs::read_to_string(&said).map_err(|error| BenchError::about("read", &said, &error))?;
        Ok(Printed { text, took, peak, status })
    }
}

/// The arguments of a command.
pub fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn beginning(path: &Path) -> String {
    let mut text = String::new();
    // Best effort: this only adds detail to an error.
    let _ = File::open(path).and_then(|file| file.take(SAID_MAX).read_to_string(&mut text));
    text.trim().to_owned()
}
