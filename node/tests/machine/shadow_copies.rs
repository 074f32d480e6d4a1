//! Backups through shadow copies. A shell script stands in for the requester, and drives and copies are in memory.

use std::{
    fs, io,
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use env::{
    Disk, Env, Files, Host,
    fs_snapshot::{FsSnapshotScope, Snapshots},
    host::Hook,
};
use jiff::tz::TimeZone;
use node_host::shadow_copy::{self, TIMEOUT};
use protocol::system::System;
use repo::{BackupOutcome, BackupRules, FsSnapshotFiles, FsSnapshotPlan, RepoContext, RepoError, RunProgress};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::support::World;

const SOURCES: [&str; 4] = ["/C:/Users", "/C:/Work", "/D:/Photos", "/UNC:/host/share"];
const COPY: &str = "/HarddiskVolumeShadowCopy7:";
/// Copies `C:` but not `D:`, and records its arguments when its input closes.
const SUCCEEDS: &str = r#"echo $$ >pid
printf '%s\n' '{"C":{"copied":"\\\\?\\GLOBALROOT\\Device\\HarddiskVolumeShadowCopy7"},"D":{"unsupported":"it is FAT"}}'
read -r _; echo "$@" >released"#;

struct FakeWindows {
    script: String,
    timeout: Duration,
    directory: PathBuf,
    files: Arc<dyn Files>,
}

#[env::boxed]
impl Host for FakeWindows {
    fn name(&self) -> String {
        "desktop".into()
    }
    fn time_zone(&self) -> TimeZone {
        TimeZone::UTC
    }
    async fn battery(&self) -> Option<u8> {
        None
    }
    async fn is_metered(&self) -> bool {
        false
    }
    fn set_nice(&self, _: u8) {}
    async fn run(&self, _: Hook<'_>) -> Result<(), String> {
        Ok(())
    }
    fn scratch(&self) -> io::Result<PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn take_snapshots(&self, _: &dyn Disk, scope: FsSnapshotScope<'_>) -> Snapshots {
        let mut command = Command::new("sh");
        command.args(["-c", &self.script, "requester"]).current_dir(&self.directory);
        shadow_copy::take(command, self.files.clone(), scope, self.timeout)
    }
}

/// Whether a backup may read the live files if it gets no shadow copy.
#[derive(Clone, Copy, PartialEq)]
enum Requirement {
    Optional,
    Required,
}

struct Machine {
    world: World,
    directory: tempfile::TempDir,
    progress: Arc<RunProgress>,
}

impl Machine {
    fn new() -> Self {
        let world = World::new();
        for source in SOURCES {
            world.files.write(format!("{source}/file"), "live");
        }
        for name in ["Users", "Work"] {
            world.files.write(format!("{COPY}/{name}/file"), "copied");
        }
        Self { world, directory: tempfile::tempdir().unwrap(), progress: Arc::default() }
    }

    fn take(&self, script: &str, timeout: Duration, requirement: Requirement) -> FsSnapshotFiles {
        let files = self.world.context.files.clone();
        let plan =
            FsSnapshotPlan::new(&*files, &SOURCES.map(PathBuf::from), &BackupRules::default(), &self.progress).unwrap();
        let host = FakeWindows {
            script: script.into(),
            timeout,
            directory: self.directory.path().into(),
            files: files.clone(),
        };
        let env = Env { files, host: Arc::new(host), clock: self.world.clock.clone(), ..testkit::env(Arc::default()) };
        plan.take_snapshots(&env, requirement == Requirement::Required, &self.progress)
    }

    async fn back_up(&mut self, files: FsSnapshotFiles) -> Result<BackupOutcome, RepoError> {
        let context = RepoContext { files: Arc::new(files), ..self.world.context.clone() };
        let outcome = repo::backup(context, self.world.job(&SOURCES), &mut None, self.progress.clone()).await?;
        self.world.history.push(outcome.clone());
        Ok(outcome)
    }

    /// The content that the last backup has for the file of each source.
    async fn stored(&self) -> Vec<String> {
        let mut contents = Vec::new();
        for (number, source) in SOURCES.into_iter().enumerate() {
            self.world.restore(Some(source), &format!("/restored{number}")).await.unwrap();
            contents.push(String::from_utf8(self.world.files.read(format!("/restored{number}/file"))).unwrap());
        }
        contents
    }

    fn requester(&self) -> Option<Pid> {
        Pid::from_raw(fs::read_to_string(self.directory.path().join("pid")).ok()?.trim().parse().ok()?)
    }

    async fn until_requester_is_gone(&self) {
        until(|| self.requester().is_none_or(|pid| test_kill_process(pid).is_err())).await;
    }
}

async fn until(condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "the condition was never met");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn backup_reads_the_copy_under_the_live_paths_and_releases_it() {
    let mut machine = Machine::new();
    machine.world.files.deny("/C:/Users/file");
    let outcome = machine.back_up(machine.take(SUCCEEDS, TIMEOUT, Requirement::Optional)).await.unwrap();
    assert_eq!(machine.stored().await, ["copied", "copied", "live", "live"]);
    let readings: Vec<_> = outcome.read_methods.iter().map(|it| (&*it.path, &*it.method, &*it.reason)).collect();
    let expected = [
        ("/D:/Photos", "live", "it is FAT"),
        ("/UNC:/host/share", "live", "only local drives have shadow copies"),
        ("/C:/Users", "vss", ""),
        ("/C:/Work", "vss", ""),
    ];
    assert_eq!(readings, expected);
    assert_eq!((outcome.problems.count, machine.progress.warnings()), (0, Vec::new()));
    machine.until_requester_is_gone().await;
    assert_eq!(fs::read_to_string(machine.directory.path().join("released")).unwrap(), "C D\n");
}

#[tokio::test]
async fn file_in_a_copy_is_read_again_if_the_live_one_is_open() {
    let mut machine = Machine::new();
    machine.world.files.set_system(System::Windows);
    let _writer = machine.world.files.hold_open("/C:/Users/file");
    machine.back_up(machine.take(SUCCEEDS, TIMEOUT, Requirement::Optional)).await.unwrap();
    machine.world.files.store(format!("{COPY}/Users/file"), 0, b"edited");
    let outcome = machine.back_up(machine.take(SUCCEEDS, TIMEOUT, Requirement::Optional)).await.unwrap();
    assert_eq!(outcome.stats.files_unchanged, 3);
    assert_eq!(machine.stored().await, ["edited", "copied", "live", "live"]);
}

#[tokio::test]
async fn requester_that_hangs_dies_or_fails_means_live_files_unless_a_copy_is_required() {
    for (script, timeout, reason) in [
        ("echo $$ >pid; exec sleep 600", Duration::from_millis(200), "timed out"),
        ("kill -KILL $$", TIMEOUT, "ended without a reply (signal: 9"),
        (r#"printf '{"C":'"#, TIMEOUT, "invalid reply"),
        ("echo $$ >pid; exec cat /dev/zero", TIMEOUT, "invalid reply"),
        ("echo {}", TIMEOUT, "left out this drive"),
        (r#"echo '{"C":{"failed":"no space"}}'"#, TIMEOUT, "no space"),
        (SUCCEEDS.replace("Copy7", "Copy8").as_str(), TIMEOUT, "cannot be opened"),
        (SUCCEEDS.replace("HarddiskVolumeShadowCopy7", "D").as_str(), TIMEOUT, "cannot be opened"),
    ] {
        let mut machine = Machine::new();
        machine.back_up(machine.take(script, timeout, Requirement::Optional)).await.unwrap();
        assert_eq!(machine.stored().await, ["live"; 4], "{script}");
        let warnings = machine.progress.warnings();
        assert!(warnings.iter().any(|warning| warning.contains(reason)), "{script}: {warnings:?}");
        machine.until_requester_is_gone().await;

        let error =
            machine.back_up(machine.take(script, timeout, Requirement::Required)).await.unwrap_err().full_message();
        assert!(error.contains("fs_snapshot is required") && error.contains(reason), "{script}: {error}");
        machine.until_requester_is_gone().await;
    }
}

#[tokio::test]
async fn backup_fails_if_the_requester_dies_while_its_copy_is_in_use() {
    let mut machine = Machine::new();
    let files = machine.take(SUCCEEDS, TIMEOUT, Requirement::Optional);
    assert!(files.confirm_readings().is_ok());
    kill_process(machine.requester().unwrap(), Signal::KILL).unwrap();
    until(|| files.confirm_readings().is_err()).await;
    let error = machine.back_up(files).await.unwrap_err().full_message();
    assert!(error.contains("the shadow copy of C: was lost"), "{error}");
}

#[tokio::test]
async fn backup_fails_if_windows_deletes_the_copy() {
    let mut machine = Machine::new();
    let files = machine.take(SUCCEEDS, TIMEOUT, Requirement::Optional);
    for path in ["/Users/file", "/Users", "/Work/file", "/Work", ""] {
        machine.world.files.unlink(format!("{COPY}{path}"));
    }
    let error = machine.back_up(files).await.unwrap_err().full_message();
    assert!(error.contains("Windows deleted the shadow copy of C:"), "{error}");
}
