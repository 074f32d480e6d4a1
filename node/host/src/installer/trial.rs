//! Both sides of a trial run, in which a new program runs as the agent next to the installed one.
//!
//! Invariant: programs of different versions meet here, so arguments and the line that is printed never change
//! (`protocol/WIRE.md`). A trial leaves nothing in the data directory that the program before could stumble over.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use ::env::{
    Disk,
    disk::{CopyFingerprint, DiskLockGuard, DiskSpace},
};
use control::units::duration_text;
use tokio::{process::Command, time};

use super::cannot;
use crate::process_group::ProcessGroup;

/// The prefix with which a trial prints its name once orchestrators have received its report.
pub const TRIAL_REPORTED_PREFIX: &str = "reported ";
/// Bytes read from the end of the trial's output.
const OUTPUT_TAIL_BYTES: u64 = 4096;

/// Runs a trial with its output in `directory`, and returns the program name that it reported.
pub async fn run(program: &Path, config: &Path, directory: &Path, timeout: Duration) -> Result<String, String> {
    let printed = directory.join("stdout");
    let logged = directory.join("stderr");
    let output = |path| File::create_new(path).map_err(cannot("create", path));
    let mut command = Command::new(program);
    command.args(["node", "run", "--config"]).arg(config).arg("--trial");
    command.stdin(Stdio::null()).stdout(output(&printed)?).stderr(output(&logged)?);
    let (mut child, mut group) = ProcessGroup::spawn(&mut command).map_err(cannot("run", program))?;
    let failure = match time::timeout(timeout, child.wait()).await {
        Ok(ended) => {
            group.mark_ended();
            let status = ended.map_err(cannot("wait for", program))?;
            if status.success() { None } else { Some(format!("it failed ({status})")) }
        }
        Err(_) => Some(format!("it timed out after {}", duration_text(timeout))),
    };
    let [printed, logged] = [printed, logged].map(|path| read_tail(&path).unwrap_or_default());
    match (failure, printed.lines().find_map(|line| line.strip_prefix(TRIAL_REPORTED_PREFIX))) {
        (None, Some(agent)) => Ok(agent.into()),
        (failure, _) => {
            let last_lines: Vec<&str> = logged.lines().rev().filter(|line| !line.is_empty()).take(2).collect();
            let failure = failure.unwrap_or_else(|| "it exited without reporting to an orchestrator".into());
            Err(last_lines.iter().rev().fold(failure, |message, line| format!("{message}: {line}")))
        }
    }
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::options().read(true).open(path)?;
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(OUTPUT_TAIL_BYTES)))?;
    file.take(OUTPUT_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// The data directory during a trial: writes are discarded, and locks do nothing.
pub struct TrialDataDir(pub Arc<dyn Disk>);

#[derive(Debug)]
struct NoLock;

impl DiskLockGuard for NoLock {}

impl Disk for TrialDataDir {
    fn file(&self, _: &str) -> io::Result<Box<dyn redb::StorageBackend>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.0.exists(name)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.0.read(name)
    }

    fn replace(&self, _: &str, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _: &str) -> io::Result<Box<dyn DiskLockGuard>> {
        Ok(Box::new(NoLock))
    }

    fn marker(&self, name: &str) -> io::Result<CopyFingerprint> {
        self.0.marker(name)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        self.0.space()
    }

    fn location(&self) -> String {
        self.0.location()
    }
}
