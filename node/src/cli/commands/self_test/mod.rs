//! `nuthatch self-test`: checks backups and restores on this machine's own file system, without a cluster.
//!
//! The checks create and inspect files through the standard library and the system's programs, so that a mistake in
//! Nuthatch's file layer cannot hide itself. Each one has its own directory and repository.

mod guards;
mod repository;
mod trees;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;
#[cfg(windows)]
mod windows_changes;
#[cfg(windows)]
mod windows_pipe;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use actors_client::self_test;
use env::Env;
use node_host::{CacheSettings, DataDir, host_name, human, private_dir, text::escape_controls};
use node_session::{
    advice::ShellWord,
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::args::DataArgs,
    platform::AS_ADMIN,
    real_env::{EnvSettings, RealEnv},
    terminal::{json_help, output::CommandOutput},
};
use protocol::system::System;
use repo::RepoError;
use schemars::JsonSchema;
use serde::Serialize;

use self::repository::ScratchRepository;
#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;

/// Check that backups and restores work on this machine.
///
/// The test needs no cluster. It backs up temporary files into memory, restores them and compares. On Windows it also
/// makes shadow copies. Each check is reported as passed, failed or unsupported, and the exit code is 1 if one has
/// failed. Some checks need root or an administrator.
///
/// On Windows and macOS, ordered restores, `restore --delete` and restores by ordinary users are refused until every
/// required check has passed. The service runs the test by itself until then.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SelfTestReport>("\
Examples:
  nuthatch self-test
  nuthatch self-test --dir /mnt/data"))]
pub struct SelfTestArgs {
    /// Test the file system of this directory instead of the temporary directory's.
    ///
    /// The result is then not recorded.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    data: DataArgs,
}

/// The JSON output. It sets `ok` itself, because a failed run still lists its checks.
#[derive(Serialize, JsonSchema)]
struct SelfTestReport {
    ok: bool,
    #[schemars(with = "Option<String>")]
    code: Option<ErrorCode>,
    message: String,
    all_passed: bool,
    checks: Vec<CheckInfo>,
}

#[derive(Serialize, JsonSchema)]
struct CheckInfo {
    name: &'static str,
    result: &'static str,
    reason: String,
}

const PASSED: &str = "passed";
const FAILED: &str = "failed";
const UNSUPPORTED: &str = "unsupported";

/// The reason why a check has not passed.
enum CheckError {
    /// Nuthatch did something wrong.
    Failed(String),
    /// The system, or this user, cannot set up the check.
    Unsupported(String),
}

impl CheckError {
    fn setup(error: io::Error) -> Self {
        Self::Unsupported(format!("the test files cannot be set up: {error}"))
    }
}

impl From<io::Error> for CheckError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<RepoError> for CheckError {
    fn from(error: RepoError) -> Self {
        Self::Failed(error.full_message())
    }
}

type CheckResult<T = ()> = Result<T, CheckError>;
type NamedCheck = (&'static str, fn(&mut ScratchRepository) -> CheckResult);

fn ensure(condition: bool, failure: &str) -> CheckResult {
    if condition { Ok(()) } else { Err(CheckError::Failed(failure.into())) }
}

/// The checks that every system has.
const CHECKS: &[NamedCheck] = &[
    ("contents", trees::contents),
    ("names", trees::names),
    ("attributes", trees::attributes),
    ("hard-links", trees::hard_links),
    ("symbolic-links", trees::symbolic_links),
    ("changes", trees::changes),
    ("overwrite", trees::overwrite),
    ("unfinished-files", guards::unfinished_files),
    ("permissions", guards::permissions),
    ("link-in-target", guards::link_in_target),
    ("link-above-target", guards::link_above_target),
    ("delete", guards::delete),
];

/// The checks that test only backups, and that no feature therefore requires.
const OPTIONAL_CHECKS: [&str; 2] = ["preserved-times", "open-files"];

/// The worst result among the checks that ordered restores and `restore --delete` require.
fn required_result(checks: &[CheckInfo]) -> &'static str {
    let has =
        |result: &str| checks.iter().any(|check| check.result == result && !OPTIONAL_CHECKS.contains(&check.name));
    [FAILED, UNSUPPORTED].into_iter().find(|&result| has(result)).unwrap_or(PASSED)
}

/// Runs all checks, and records the result for the agent.
pub async fn run(args: SelfTestArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let checks = run_checks(&parent, output).await.map_err(|error| {
        CliError::file("run the self-test in", &parent, &error).hint("Name a writable directory with --dir DIR.")
    })?;
    let count = |result| checks.iter().filter(|check| check.result == result).count();
    let passed = count(PASSED);
    let failed = count(FAILED);
    let unsupported = count(UNSUPPORTED);
    let report = SelfTestReport {
        ok: failed == 0,
        code: (failed > 0).then_some(ErrorCode::Internal),
        message: format!("{passed} passed, {failed} failed, {unsupported} unsupported"),
        all_passed: passed == checks.len(),
        checks,
    };
    let note = if System::CURRENT == System::Linux || args.dir.is_some() {
        Ok(None)
    } else {
        record_result(&args.data, required_result(&report.checks)).map(Some)
    };
    output.result(&report, || {
        let row = |check: &CheckInfo| {
            vec![check.name.into(), check.result.into(), escape_controls(&check.reason).into_owned()]
        };
        let table = human::columns(&report.checks.iter().map(row).collect::<Vec<_>>(), &[]);
        format!("{table}\n{}.", report.message)
    });
    if let Some(note) = note? {
        output.note(note);
    }
    Ok(if report.ok { CommandExit::Success } else { CommandExit::Failed })
}

async fn run_checks(parent: &Path, output: CommandOutput) -> io::Result<Vec<CheckInfo>> {
    // On Windows, a canonical path is exempt from the limits on lengths and names.
    let temporary = tempfile::Builder::new().prefix("nuthatch-self-test-").tempdir_in(fs::canonicalize(parent)?)?;
    let root = temporary.path().join("private");
    private_dir(&root)?;
    let cache = CacheSettings { directory: None, memory_bytes: 1 << 20, disk_bytes: 0 };
    let machine = RealEnv::open(&EnvSettings { data: root.join("data"), cache }).await?;
    output.status("Testing backups and restores with temporary files.");
    let all = CHECKS.iter().chain(system::CHECKS);
    let checks = tokio::task::block_in_place(|| all.map(|check| run_check(machine.env(), &root, check)).collect());
    machine.close().await;
    if let Err(error) = temporary.close() {
        tracing::warn!(%error, "cannot remove the test files");
    }
    Ok(checks)
}

fn run_check(env: &Env, root: &Path, (name, check): &NamedCheck) -> CheckInfo {
    let (result, reason) =
        match ScratchRepository::new(env, &root.join(name)).and_then(|mut repository| check(&mut repository)) {
            Ok(()) => (PASSED, String::new()),
            Err(CheckError::Failed(reason)) => (FAILED, reason),
            Err(CheckError::Unsupported(reason)) => (UNSUPPORTED, reason),
        };
    CheckInfo { name, result, reason }
}

/// Records a pass of the required checks, or revokes it after a failure. Returns a note for the user.
fn record_result(data: &DataArgs, result: &str) -> Result<&'static str, CliError> {
    let path = data.path()?;
    let may_revoke_pass = result == FAILED && path.exists();
    if result == PASSED || may_revoke_pass {
        let disk = DataDir::open(&path).map_err(|error| CliError::file("record the result in", &path, &error))?;
        self_test::record(&disk, &host_name(), result == PASSED)?;
    }
    Ok(match result {
        PASSED => "This machine now allows `restore --delete`, and ordered restores if client.restore_dir is set.",
        UNSUPPORTED => "Ordered restores and `restore --delete` need a run in which every required check passes.",
        _ => "Ordered restores and `restore --delete` are off until every required check passes.",
    })
}

/// Refuses `restore --delete` on Windows and macOS until the self-test has passed.
pub(super) fn require_pass_for_deletion(data: &DataArgs) -> Result<(), CliError> {
    if System::CURRENT == System::Linux {
        return Ok(());
    }
    let path = data.path()?;
    if path.exists() {
        let disk = DataDir::open(&path).map_err(|error| CliError::file("open", &path, &error))?;
        if !self_test::is_required(&disk, &host_name(), System::CURRENT) {
            return Ok(());
        }
    }
    let command = command!("nuthatch self-test --data-dir {}", ShellWord::path(&path));
    Err(CliError::denied("--delete is off until the self-test has passed on this machine")
        .hint(format!("Nothing was changed. Run {command} {AS_ADMIN}, or restore without --delete.")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_checks_neither_block_nor_revoke_a_pass() {
        let check = |name, result| CheckInfo { name, result, reason: String::new() };
        for result in [PASSED, UNSUPPORTED, FAILED] {
            let checks = [check("preserved-times", UNSUPPORTED), check("open-files", FAILED), check("delete", result)];
            assert_eq!(required_result(&checks), result);
        }
    }
}
