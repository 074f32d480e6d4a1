//! Publishes the progress of the running backup: in a file for commands on this machine, and to the orchestrators.
//!
//! Invariant: the file counts only while its lock is held, so a crash leaves no backup that seems to run. A failure to
//! publish never delays or fails the backup.

use std::{sync::Arc, time::Duration};

use actors_net::{ClusterLink, tasks::TaskGroup};
use control::pace::RateWindow;
use env::{Env, disk::DiskLockGuard};
use protocol::{
    ids::ClientId,
    wire::{ReportProgress, RunningBackup},
};
use repo::RunProgress;
use tokio::sync::watch;

use crate::{
    Client,
    state::{self, formats::LocalBackupProgress},
};

/// The delay before the first sample, so that short backups publish nothing, and the interval between later ones.
const FIRST_SAMPLE_DELAY: Duration = Duration::from_secs(2);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

impl LocalBackupProgress {
    /// Reads the last sample, if a backup is running.
    pub fn load(env: &Env) -> Option<Self> {
        if state::PROGRESS_LOCK.is_held(&*env.disk) { state::PROGRESS.load(&*env.disk) } else { None }
    }

    /// The bytes per second by which it has recently advanced.
    pub fn bytes_per_sec(&self, env: &Env) -> Option<u64> {
        let (started, rate) = state::PROGRESS_RATE.load(&*env.disk)?;
        // The file may be left from an earlier backup.
        if started == self.progress.started { rate } else { None }
    }
}

/// The backup lock, with the tasks that publish for as long as it is held.
#[derive(Debug)]
struct PublishingLock {
    _tasks: TaskGroup,
    _lock: Box<dyn DiskLockGuard>,
}

impl DiskLockGuard for PublishingLock {}

impl Client {
    /// Publishes the progress and keeps the machine awake until the returned guard, which takes over the backup lock, is
    /// dropped.
    pub(super) fn publish_progress(
        &self,
        lock: Box<dyn DiskLockGuard>,
        progress: Arc<RunProgress>,
    ) -> Box<dyn DiskLockGuard> {
        let tasks = TaskGroup::new();
        let (sender, samples) = watch::channel(RunningBackup::default());
        tasks.spawn(keep_awake(self.env.clone(), progress.clone()));
        // The tasks are separate, so that the file stays current while no orchestrator answers.
        tasks.spawn(sample_progress(self.env.clone(), progress, sender));
        tasks.spawn(report_samples(self.link.clone(), self.enrollment.client, samples));
        Box::new(PublishingLock { _tasks: tasks, _lock: lock })
    }
}

async fn keep_awake(env: Env, progress: Arc<RunProgress>) {
    env.host.keep_awake("A backup is running", &|| progress.wait_reason().is_some()).await;
}

/// Samples the progress at intervals, saves it for local commands, and sends it to `samples`. Never returns.
async fn sample_progress(env: Env, progress: Arc<RunProgress>, samples: watch::Sender<RunningBackup>) {
    let mut latest = RunningBackup { started: env.clock.now(), ..RunningBackup::default() };
    let mut progress_lock = None;
    let mut rate_window = RateWindow::default();
    let mut saved_rate = None;
    env.clock.sleep(FIRST_SAMPLE_DELAY).await;
    loop {
        let error = progress.wait_reason();
        let since = latest.waits.map_or_else(|| env.clock.now(), |(_, since)| since);
        latest = RunningBackup {
            started: latest.started,
            files: progress.files.get(),
            bytes: progress.bytes_done(),
            bytes_expected: progress.bytes_expected(),
            uploaded: progress.bytes_transferred(),
            waits: error.is_some().then(|| (progress.wait_cause(), since)),
        };
        samples.send_replace(latest);
        let rate = rate_window.measure(env.clock.monotonic(), latest.bytes, latest.waits.is_some());
        if rate != saved_rate && state::PROGRESS_RATE.save(&env, (latest.started, rate)).await.is_ok() {
            saved_rate = rate;
        }
        let written = state::PROGRESS.save(&env, LocalBackupProgress { progress: latest, error }).await;
        // A reader holds the lock briefly to test it, so this may take another round.
        if written.is_ok() && progress_lock.is_none() {
            progress_lock = state::PROGRESS_LOCK.take(&*env.disk).ok();
        }
        env.clock.sleep(SAMPLE_INTERVAL).await;
    }
}

async fn report_samples(link: ClusterLink, client: ClientId, mut samples: watch::Receiver<RunningBackup>) {
    while samples.changed().await.is_ok() {
        let backups = vec![(client, *samples.borrow_and_update())];
        // Progress is only for display, and the next sample replaces one that was lost.
        let _ = link.call(ReportProgress { backups }).await;
    }
}
