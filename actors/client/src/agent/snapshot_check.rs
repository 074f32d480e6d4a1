//! The check of the newest snapshot. It verifies the structure, reads the next share of the packs, and restores a
//! sample of the files. It runs on the client, which can decrypt them.
//!
//! Invariant: a result that found damage is replaced only by a completed check of the same location, which starts with
//! the damaged pack.

use std::sync::Arc;

use control::{
    checks::{CheckLog, empty_scope},
    snapshots::in_time_order,
};
use protocol::{
    record::{Location, Storage},
    replicated::{Cause, CheckScope, PassedCheck, SnapshotRecord},
};
use repo::{CancellationToken, ReadData, RepoError};

use super::{
    check_log,
    run_log::{Finished, RunLog},
    sample_restore::SampleSize,
};
use crate::{Client, JobLimits, Need, Reader, backup::by_policy::cause};

/// The occasion of a check. The numbers are the percentages of the packs to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// The schedule. The check reads the location whose turn it is.
    Scheduled(u8),
    /// An order to verify. The check reads the primary, and each copy in which an earlier one found damage.
    Verify(u8),
    /// An order for a test restore. The check reads no share of the packs, and restores larger files.
    Restore,
}

impl Check {
    fn percent(self) -> u8 {
        match self {
            Self::Scheduled(percent) | Self::Verify(percent) => percent,
            Self::Restore => 0,
        }
    }

    /// Whether its result replaces one that found damage. An order that reads no pack has not seen the damaged one.
    fn replaces_damage(self) -> bool {
        !matches!(self, Self::Restore | Self::Verify(0))
    }

    fn sample_size(self) -> Option<SampleSize> {
        match self {
            Self::Restore => Some(SampleSize::LARGE),
            _ => (self.percent() > 0).then_some(SampleSize::SMALL),
        }
    }
}

/// Whether a check has come to a verdict about the data.
fn is_complete(finished: &Finished) -> bool {
    matches!(finished.run.failed, None | Some(Cause::DAMAGED))
}

/// A check in progress.
struct Checker<'a> {
    client: &'a mut Client,
    check: Check,
    log: CheckLog,
    cancel: &'a CancellationToken,
}

impl Client {
    /// Checks the newest complete snapshot, and records the result. Imports are ordered by their original time.
    pub async fn check(&mut self, check: Check, cancel: &CancellationToken) -> Finished {
        let log = check_log::load(&self.env);
        Box::pin(Checker { client: self, check, log, cancel }.run()).await
    }
}

impl Checker<'_> {
    async fn run(mut self) -> Finished {
        let mut finished = Finished::at(self.client.env.clock.now());
        match self.newest_with_storage().await {
            Ok(Some((snapshot, storage))) => return self.check_storage(snapshot, &storage).await,
            Ok(None) => finished.fail(Cause::NO_SNAPSHOT, "there is no snapshot yet"),
            Err(error) => finished.fail(cause(&error), &error.full_message()),
        }
        self.record_run(&finished).await;
        finished
    }

    /// The newest complete snapshot in the location that the client reads.
    async fn newest(&self) -> Result<Option<SnapshotRecord>, RepoError> {
        let snapshots = self.client.snapshots().await?;
        Ok(in_time_order(&snapshots).into_iter().rfind(|snapshot| snapshot.commit.complete).cloned())
    }

    async fn newest_with_storage(&mut self) -> Result<Option<(SnapshotRecord, Storage)>, RepoError> {
        let Some(snapshot) = self.newest().await? else { return Ok(None) };
        let configuration = self.client.configure_for(Need::Storage).await?;
        let storage = configuration.storage_of(&snapshot.repository)?.clone();
        Ok(Some((snapshot, storage)))
    }

    async fn check_storage(&mut self, snapshot: SnapshotRecord, storage: &Storage) -> Finished {
        self.log.follow(storage);
        if matches!(self.check, Check::Scheduled(_)) {
            for copy in self.log.copies_due(storage) {
                if let Some(finished) = self.check_copy(&copy).await {
                    return finished;
                }
            }
        }

        let mut finished = self.check_location(snapshot, &storage.primary(), false).await;
        self.record_run(&finished).await;

        if matches!(self.check, Check::Verify(1..)) && finished.run.failed.is_none() {
            for copy in self.log.damaged_copies(storage) {
                if let Some(failed) = self.check_copy(&copy).await.filter(|it| it.run.failed.is_some()) {
                    finished = failed;
                }
            }
        }
        finished
    }

    /// Returns `None` if the copy cannot be read or has no snapshot of this machine. Copies have their own health issues
    /// for that.
    async fn check_copy(&mut self, copy: &Location) -> Option<Finished> {
        self.client.locations.read_only_from(Some(copy));
        let checked = match self.cancel.run_until_cancelled(self.newest()).await {
            Some(Ok(Some(snapshot))) => {
                let finished = self.check_location(snapshot, copy, true).await;
                if is_complete(&finished) { Ok(finished) } else { Err(finished.details) }
            }
            Some(Ok(None)) => Err("it has no snapshot of this machine yet".into()),
            Some(Err(error)) => Err(error.full_message()),
            None => Err("the check was interrupted".into()),
        };
        self.client.locations.read_only_from(None);
        let name = &copy.storage.name;
        checked.inspect_err(|why| tracing::info!("the copy {name:?} is not checked: {}", why.trim_end())).ok()
    }

    /// Checks a snapshot in the location that the client reads, and updates the `checks` file.
    async fn check_location(&mut self, snapshot: SnapshotRecord, location: &Location, is_copy: bool) -> Finished {
        let mut finished = Finished::at(self.client.env.clock.now());
        let mut scope = empty_scope(location, is_copy);
        if let Err(error) = Box::pin(self.read(snapshot, location, &mut scope, &mut finished)).await {
            finished.fail(cause(&error), &error.full_message());
        }

        if finished.run.failed.is_none() {
            self.log.record_pass(location.slot, PassedCheck { at: finished.run.at, scope: Some(scope) });
        } else if is_copy && is_complete(&finished) {
            self.log.record_damage(location);
        }
        if is_complete(&finished) && matches!(self.check, Check::Scheduled(_)) {
            self.log.end_turn(location.slot);
        }
        check_log::save(&self.client.env, self.log.clone()).await;
        finished
    }

    async fn read(
        &mut self,
        snapshot: SnapshotRecord,
        location: &Location,
        scope: &mut CheckScope,
        finished: &mut Finished,
    ) -> Result<(), RepoError> {
        let from = self.log.position(location.slot, &self.client.enrollment.client);
        let read = ReadData::Slice { from, percent: self.check.percent() };
        let snapshots = std::slice::from_ref(&snapshot);
        let cancel = self.cancel.clone();
        let report = self.client.verify(snapshots, read, JobLimits::default(), Arc::default(), cancel).await?;
        if let Some(position) = report.next_slice {
            self.log.continue_at(location.slot, position);
        }
        scope.bytes_read = report.bytes_read;
        scope.bytes_total = report.bytes;
        finished.run.files = report.entries;
        finished.run.problems = report.damages_count;
        for damage in &report.damages {
            finished.fail(Cause::DAMAGED, &format!("{}: {} {}", damage.object, damage.reason, damage.files.join(" ")));
        }

        if let Some(size) = self.check.sample_size().filter(|_| report.is_sound()) {
            scope.files_restored = self.client.restore_sample(&snapshot, size, finished, self.cancel).await?;
        }
        if self.check == Check::Restore {
            finished.run.files = scope.files_restored;
            if scope.files_restored == 0 && finished.run.failed.is_none() {
                let why = "the snapshot has no file suitable for a test restore: all are empty, too large or archived";
                finished.fail(Cause::OTHER, why);
            }
        }
        Ok(())
    }

    /// Records a result about the primary in the run log.
    async fn record_run(&self, finished: &Finished) {
        if matches!(finished.run.failed, Some(Cause::INTERRUPTED | Cause::NO_SNAPSHOT)) {
            return;
        }
        let replaces_damage = is_complete(finished) && self.check.replaces_damage();
        let record = |log: &mut RunLog| {
            let is_damaged = log.check.as_ref().is_some_and(|last| last.run.failed == Some(Cause::DAMAGED));
            if replaces_damage || !is_damaged {
                log.check = Some(finished.clone());
            }
        };
        if let Err(failure) = RunLog::change(&self.client.env, record).await {
            tracing::warn!(%failure, "cannot save this machine's run history");
        }
    }
}
