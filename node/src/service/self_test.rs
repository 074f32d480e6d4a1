//! Runs the self-test for the service on Windows and macOS, so that the features which need a pass need no terminal.

use std::{
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use actors_client::{LocalBackupProgress, self_test::is_required};
use env::Env;
use node_host::private_dir;
use tokio::{process::Command, time::timeout};

/// The time between two looks for a moment without a backup. Windows makes only one shadow copy at a time.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a run without a pass. The cause may be temporary, but each run makes shadow copies.
const RETRY_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Several times what the slowest check may take.
const RUN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The files that an interrupted run of an earlier release has left in the data directory.
const OLD_FILES: &str = actors_client::state::SELF_TEST_FILES.name;

/// Runs the self-test whenever this machine lacks a pass.
pub(super) async fn run_while_required(env: &Env, data: &Path) -> Infallible {
    loop {
        env.clock.sleep(POLL_INTERVAL).await;
        let lacks_pass = || is_required(&*env.disk, &env.host.name(), env.files.system());
        if !lacks_pass() || LocalBackupProgress::load(env).is_some() {
            continue;
        }
        let report = run(env, data).await.unwrap_or_else(|error| error.to_string());
        if lacks_pass() {
            tracing::warn!(%report, "the self-test has not passed, so users cannot restore without an administrator");
            env.clock.sleep(RETRY_INTERVAL).await;
        } else {
            tracing::info!("the self-test has passed");
        }
    }
}

/// The test's private directory, which is removed on drop. It is in the system's temporary directory, because
/// `restore --delete` is refused in a data directory.
struct TestDirectory(PathBuf);

impl TestDirectory {
    fn create(env: &Env) -> io::Result<Self> {
        // Other users may write to the parent, so they must not be able to guess the name.
        let name = format!("nuthatch-self-test-{:016x}", u64::from_le_bytes(env.rng.array()));
        let path = std::env::temp_dir().join(name);
        private_dir(&path)?;
        Ok(Self(path))
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs the test in a process of its own, which records the result. Returns its report.
async fn run(env: &Env, data: &Path) -> io::Result<String> {
    let _ = fs::remove_dir_all(data.join(OLD_FILES));
    let files = TestDirectory::create(env)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["self-test", "--json", "--data-dir"]).arg(data);
    // Windows ignores the usual variables for SYSTEM, and reads `SystemTemp`.
    command.envs(["TMP", "TMPDIR", "SystemTemp"].map(|name| (name, &files.0)));
    let output = timeout(RUN_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    Ok(String::from_utf8_lossy(&output??.stdout).trim().to_owned())
}
