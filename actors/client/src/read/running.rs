//! Publishes the progress of a running restore: in a file for commands on this machine, and to the orchestrators.
//!
//! Invariant: the file counts only while its lock is held, and only the restore that holds it publishes. A failure to
//! publish never fails the restore.

use std::{convert::Infallible, time::Duration};

use actors_net::ClusterLink;
use control::pace::RateWindow;
use env::{Env, disk::DiskLockGuard};
use protocol::{
    ids::ClientId,
    wire::{ReportRestores, RunningRestore},
};
use repo::RunProgress;

use crate::state;

/// The delay before the first sample, so that short restores publish nothing, and the interval between later ones.
const FIRST_SAMPLE_DELAY: Duration = Duration::from_secs(3);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time that a report may take. One that is lost costs nothing, and the orchestrators forget the last one.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The last sample of the restore that is running on this machine.
pub fn running_restore(env: &Env) -> Option<RunningRestore> {
    // Testing the lock would create its file, so that comes second.
    let restore = state::RESTORE_PROGRESS.load(&*env.disk)?;
    state::RESTORE_LOCK.is_held(&*env.disk).then_some(restore)
}

/// Publishes the progress of one restore of a client.
pub struct RestorePublisher {
    env: Env,
    link: ClusterLink,
    client: ClientId,
    lock: Option<Box<dyn DiskLockGuard>>,
}

impl RestorePublisher {
    pub(super) fn new(env: Env, link: ClusterLink, client: ClientId) -> Self {
        Self { env, link, client, lock: None }
    }

    /// Publishes until it is dropped.
    pub(super) async fn publish(&mut self, progress: &RunProgress) -> Infallible {
        let clock = self.env.clock.clone();
        let started = clock.now();
        let mut window = RateWindow::default();
        clock.sleep(FIRST_SAMPLE_DELAY).await;
        loop {
            let bytes = progress.bytes_done();
            let restore = RunningRestore {
                started,
                files: progress.files.get(),
                bytes,
                bytes_expected: progress.bytes_expected(),
                bytes_per_sec: window.measure(clock.monotonic(), bytes, progress.wait_reason().is_some()),
            };
            if self.lock.is_none() {
                self.lock = state::RESTORE_LOCK.take(&*self.env.disk).ok();
            }
            if self.lock.is_some() {
                if let Err(failure) = state::RESTORE_PROGRESS.save(&self.env, restore).await {
                    tracing::debug!(%failure, "cannot save the progress of the restore");
                }
                self.report(Some(restore)).await;
            }
            clock.sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Reports the end of the restore, if its progress was published.
    pub(super) async fn report_end(self) {
        if self.lock.is_some() {
            self.report(None).await;
        }
    }

    async fn report(&self, restore: Option<RunningRestore>) {
        tokio::select! {
            biased;
            // Progress is only for display, so a failure is ignored.
            _ = self.link.call(ReportRestores { restores: vec![(self.client, restore)] }) => {}
            () = self.env.clock.sleep(REPORT_TIMEOUT) => {}
        }
    }
}
