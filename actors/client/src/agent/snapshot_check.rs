//! The check of a machine's snapshots. It verifies their structure, reads the next share of their packs, restores a
//! sample of the files, and boots guests. It runs on the client, which can decrypt them.
//!
//! Invariant: a result that found damage is replaced only by a completed check of the same location, which starts with
//! the damaged pack.

use std::{collections::BTreeSet, sync::Arc};

use control::checks::{CheckLog, CheckedSnapshots, empty_scope};
use protocol::{
    record::{Location, Storage},
    replicated::{Cause, CheckScope, PassedCheck, SnapshotRecord},
};
use repo::{CancellationToken, ReadData, RepoError, VerifyReport};

use super::sample_restore::SampleSize;
use crate::{
    Client, ConfigurationNeed, ResourceLimits, SnapshotReader,
    backup::by_policy::cause_of_error,
    runs::{FinishedRun, RunLog, check_log},
};

/// The occasion of a check. The numbers are the percentages of the packs to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckKind {
    /// The schedule. The check reads the location whose turn it is.
    Scheduled {
        /// The share to read.
        percent: u8,
        /// Whether it reads more of a small machine.
        has_floor: bool,
    },
    /// An order to verify. The check reads the primary, and each copy in which an earlier one found damage.
    Verify(u8),
    /// An order for a test restore. The check reads no share of the packs, and restores larger files.
    Restore,
}

impl CheckKind {
    fn percent(self) -> u8 {
        match self {
            Self::Scheduled { percent, .. } | Self::Verify(percent) => percent,
            Self::Restore => 0,
        }
    }

    /// Whether its result replaces one that found damage. An order that reads no pack has not seen the damaged one.
    fn replaces_damage(self) -> bool {
        !matches!(self, Self::Restore | Self::Verify(0))
    }

    /// Whether a failure is reported only if the retry fails too. A machine that sleeps or changes its network loses
    /// its connection in the middle of a check, and the scheduler repeats that check by itself.
    fn awaits_retry(self, failed: Option<Cause>, is_retry: bool) -> bool {
        matches!(self, Self::Scheduled { .. }) && failed == Some(Cause::UNREACHABLE) && !is_retry
    }

    fn sample_size(self) -> SampleSize {
        match self {
            Self::Restore => SampleSize::LARGE,
            _ if self.percent() > 0 => SampleSize::SMALL,
            _ => SampleSize::NONE,
        }
    }
}

/// Whether a check has come to a verdict about the data.
fn has_verdict(finished: &FinishedRun) -> bool {
    has_passed(finished) || finished.run.failed == Some(Cause::DAMAGED)
}

/// Whether a check has found the stored data intact.
fn has_passed(finished: &FinishedRun) -> bool {
    matches!(finished.run.failed, None | Some(Cause::ORIGINAL_DIFFERS | Cause::GUEST_NOT_BOOTED))
}

/// A check in progress.
struct SnapshotChecker<'a> {
    client: &'a mut Client,
    kind: CheckKind,
    log: CheckLog,
    cancel: &'a CancellationToken,
}

impl Client {
    /// Checks the machine's complete snapshots, and records the result.
    pub async fn check(&mut self, check: CheckKind, cancel: &CancellationToken) -> FinishedRun {
        let log = check_log::load(&self.env);
        Box::pin(SnapshotChecker { client: self, kind: check, log, cancel }.run()).await
    }
}

impl SnapshotChecker<'_> {
    async fn run(mut self) -> FinishedRun {
        let mut finished = FinishedRun::started_at(self.client.env.clock.now());
        match self.select_with_storage().await {
            Ok(Some((snapshots, storage))) => return self.check_storage(snapshots, &storage).await,
            Ok(None) => finished.fail(Cause::NO_SNAPSHOT, "there is no snapshot yet"),
            Err(error) => finished.fail(cause_of_error(&error), &error.full_message()),
        }
        self.record_run(&finished, false).await;
        finished
    }

    /// The snapshots to check in the location that the client reads.
    async fn select_snapshots(&self) -> Result<Option<CheckedSnapshots>, RepoError> {
        let snapshots = self.client.snapshots().await?;
        Ok(CheckedSnapshots::select(snapshots, &self.client.attests().await))
    }

    async fn select_with_storage(&mut self) -> Result<Option<(CheckedSnapshots, Storage)>, RepoError> {
        let Some(snapshots) = self.select_snapshots().await? else { return Ok(None) };
        let configuration = self.client.configure_for(ConfigurationNeed::Storage).await?;
        let storage = configuration.storage_of(&snapshots.repository)?.clone();
        Ok(Some((snapshots, storage)))
    }

    /// Checks the primary location, unless a scheduled check finds a readable copy whose turn it is. If an order to
    /// verify passes there, the copies with known damage are checked too, and a failure in one becomes the result.
    async fn check_storage(&mut self, snapshots: CheckedSnapshots, storage: &Storage) -> FinishedRun {
        self.log.sync_with_storage(storage);
        if matches!(self.kind, CheckKind::Scheduled { .. }) {
            for copy in self.log.copies_due(storage) {
                if let Some(finished) = self.check_copy(&copy).await {
                    return finished;
                }
            }
        }

        let mut finished = self.check_location(snapshots, &storage.primary(), false).await;
        self.record_run(&finished, has_verdict(&finished) && self.kind.replaces_damage()).await;

        if matches!(self.kind, CheckKind::Verify(1..)) && has_passed(&finished) {
            for copy in self.log.damaged_copies(storage) {
                if let Some(of_copy) = self.check_copy(&copy).await
                    && of_copy.run.failed.is_some()
                {
                    finished = of_copy;
                }
            }
        }
        finished
    }

    /// Checks the snapshots in a copy. Returns `None` if the check reaches no verdict, as when the copy cannot be read
    /// or has no snapshot of this machine. Copies have their own health issues for that.
    async fn check_copy(&mut self, copy: &Location) -> Option<FinishedRun> {
        self.client.locations.read_only_from(Some(copy));
        let checked = match self.cancel.run_until_cancelled(self.select_snapshots()).await {
            Some(Ok(Some(snapshots))) => {
                let finished = self.check_location(snapshots, copy, true).await;
                // This finding concerns the machine, whichever location has shown it.
                if finished.run.failed == Some(Cause::ORIGINAL_DIFFERS) {
                    self.record_run(&finished, false).await;
                }
                if has_verdict(&finished) { Ok(finished) } else { Err(finished.details) }
            }
            Some(Ok(None)) => Err("it has no snapshot of this machine yet".into()),
            Some(Err(error)) => Err(error.full_message()),
            None => Err("the check was interrupted".into()),
        };
        self.client.locations.read_only_from(None);
        let name = &copy.storage.name;
        checked.inspect_err(|why| tracing::info!("the copy {name:?} is not checked: {}", why.trim_end())).ok()
    }

    /// Checks snapshots in the location that the client reads, and updates the `checks` file.
    async fn check_location(&mut self, snapshots: CheckedSnapshots, location: &Location, is_copy: bool) -> FinishedRun {
        let mut finished = FinishedRun::started_at(self.client.env.clock.now());
        let mut scope = empty_scope(location, is_copy);
        if let Err(error) = Box::pin(self.verify_and_sample(snapshots, location, &mut scope, &mut finished)).await {
            finished.fail(cause_of_error(&error), &error.full_message());
        }

        if has_passed(&finished) {
            self.log.record_pass(location.slot, PassedCheck { at: finished.run.at, scope: Some(scope) });
        } else if is_copy && has_verdict(&finished) {
            self.log.record_damage(location);
        }
        if has_verdict(&finished) && matches!(self.kind, CheckKind::Scheduled { .. }) {
            self.log.end_turn(location.slot);
        }
        check_log::save(&self.client.env, self.log.clone()).await;
        finished
    }

    /// Verifies the snapshots with the next share of their packs and, if they are sound, restores a sample. The amounts
    /// that were checked go into `scope`, and the findings into `finished`.
    async fn verify_and_sample(
        &mut self,
        snapshots: CheckedSnapshots,
        location: &Location,
        scope: &mut CheckScope,
        finished: &mut FinishedRun,
    ) -> Result<(), RepoError> {
        let from = self.log.start_position(location.slot, &self.client.enrollment.client);
        let has_floor = matches!(self.kind, CheckKind::Scheduled { has_floor: true, .. });
        let bytes_min = if has_floor { self.log.min_read_bytes(finished.run.at) } else { 0 };
        let read = ReadData::Slice { from, percent: self.kind.percent(), bytes_min };
        let report = self.verify(snapshots.verified, read).await?;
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

        if report.is_intact() {
            let size = self.kind.sample_size();
            scope.files_restored = self.client.restore_sample(&snapshots.sampled, size, finished, self.cancel).await?;
            if !scope.is_copy {
                Box::pin(self.client.boot_guests(&snapshots.sampled, finished, self.cancel)).await?;
            }
        }
        if self.kind == CheckKind::Restore {
            finished.run.files = scope.files_restored;
            if scope.files_restored == 0 && finished.run.failed.is_none() {
                let why = "no file is suitable for a test restore: all are empty, too large or archived";
                finished.fail(Cause::OTHER, why);
            }
        }
        Ok(())
    }

    /// Verifies snapshots. One that was forgotten meanwhile may have been pruned, which is no damage, so the others are
    /// then verified again.
    async fn verify(&mut self, mut snapshots: Vec<SnapshotRecord>, read: ReadData) -> Result<VerifyReport, RepoError> {
        loop {
            let cancel = self.cancel.clone();
            let report =
                self.client.verify(&snapshots, read, ResourceLimits::of_agent(), Arc::default(), cancel).await?;
            if report.is_intact() {
                return Ok(report);
            }

            let Some(Ok(listed)) = self.cancel.run_until_cancelled(self.client.snapshots()).await else {
                return Ok(report);
            };
            let listed: BTreeSet<_> = listed.iter().map(|snapshot| snapshot.id).collect();
            let count = snapshots.len();
            snapshots.retain(|snapshot| listed.contains(&snapshot.id));
            if snapshots.len() == count || snapshots.is_empty() {
                return Ok(report);
            }
        }
    }

    /// Records a result in the run log. One that found damage in the primary stays, unless `replaces_damage` is set.
    async fn record_run(&self, finished: &FinishedRun, replaces_damage: bool) {
        if matches!(finished.run.failed, Some(Cause::INTERRUPTED | Cause::NO_SNAPSHOT)) {
            return;
        }
        let record = |log: &mut RunLog| {
            let is_damaged = log.last_check.as_ref().is_some_and(|last| last.run.failed == Some(Cause::DAMAGED));
            let awaits_retry = self.kind.awaits_retry(finished.run.failed, log.check_schedule.is_retrying());
            if !awaits_retry && (replaces_damage || !is_damaged) {
                log.last_check = Some(finished.clone());
            }
        };
        if let Err(failure) = RunLog::change(&self.client.env, record).await {
            tracing::warn!(%failure, "cannot save this machine's run history");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Machine, finished_run};

    #[test]
    fn only_the_first_outage_of_a_scheduled_check_is_not_reported() {
        let scheduled = CheckKind::Scheduled { percent: 1, has_floor: true };
        let outage = Some(Cause::UNREACHABLE);
        assert!(scheduled.awaits_retry(outage, false));
        assert!(!scheduled.awaits_retry(outage, true));
        assert!(!scheduled.awaits_retry(Some(Cause::DAMAGED), false));
        assert!(!scheduled.awaits_retry(None, false));
        assert!(!CheckKind::Verify(1).awaits_retry(outage, false));
    }

    #[test]
    fn only_a_check_that_reads_packs_to_the_end_can_clear_damage() {
        let scheduled = CheckKind::Scheduled { percent: 1, has_floor: true };
        let kinds = [scheduled, CheckKind::Verify(1), CheckKind::Verify(0), CheckKind::Restore];
        assert_eq!(kinds.map(CheckKind::replaces_damage), [true, true, false, false]);

        let causes = [None, Some(Cause::ORIGINAL_DIFFERS), Some(Cause::DAMAGED), Some(Cause::OTHER)];
        let runs = causes.map(|cause| finished_run(0, cause));
        assert_eq!(runs.each_ref().map(has_passed), [true, true, false, false]);
        assert_eq!(runs.each_ref().map(has_verdict), [true, true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn recorded_damage_stays_until_a_check_replaces_it() {
        let machine = Machine::new();
        let mut client = machine.enroll();
        let cancel = CancellationToken::new();
        let kind = CheckKind::Verify(1);
        let checker = SnapshotChecker { client: &mut client, kind, log: CheckLog::default(), cancel: &cancel };
        let recorded = || RunLog::load(&machine.env).last_check.unwrap().run.failed;
        for (failed, replaces_damage, expected) in [
            (None, false, None),
            (Some(Cause::INTERRUPTED), true, None),
            (Some(Cause::NO_SNAPSHOT), true, None),
            (Some(Cause::OTHER), false, Some(Cause::OTHER)),
            (Some(Cause::DAMAGED), false, Some(Cause::DAMAGED)),
            (None, false, Some(Cause::DAMAGED)),
            (None, true, None),
            (Some(Cause::DAMAGED), true, Some(Cause::DAMAGED)),
        ] {
            checker.record_run(&finished_run(0, failed), replaces_damage).await;
            assert_eq!(recorded(), expected, "{failed:?} {replaces_damage}");
        }

        assert_eq!(Box::pin(checker.run()).await.run.failed, Some(Cause::UNREACHABLE));
        assert_eq!(recorded(), Some(Cause::DAMAGED));
    }
}
