//! Upgrades by policy: the target version of each machine, and the timing of its attempts.
//!
//! Invariant: a machine downgrades only soon after an upgrade, and not below the version that it had before. Attempts
//! and starts are recorded in advance, so that a crash during one cannot cause a loop.

#[cfg(test)]
mod tests;

use std::{ops::Range, time::Duration};

use protocol::{
    backoff::Backoff,
    codec::extensions::Extensions,
    ids::{ClientId, Hash},
    replicated::{Cause, FailedUpgrade},
    time::UnixMillis,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{overlap::PREVIOUS_RELEASE, policy::Values};

/// The longest backoff between two attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(24 * 3600);

/// The time in which an upgrade can be undone. A later downgrade is more likely an attack on a flaw in the old version.
const UNDO_SECS: u64 = 30 * 24 * 3600;
/// The number of consecutive starts without a clean shutdown after which a new program is rolled back.
pub const STARTS_MAX: u8 = 3;

impl Values {
    /// The version that a machine is to have.
    pub fn target_version(&self, client: &ClientId) -> Option<&Version> {
        self.upgrade.as_ref().filter(|rollout| rollout.includes(client)).map(|rollout| &rollout.version)
    }
}

/// A machine's persistent upgrade state. Other versions of the program read it too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeState {
    last: Option<VersionChange>,
    pending: Option<PendingUpgrade>,
    probation: Option<UpgradeProbation>,
    more: Extensions,
}

/// A change from one version to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VersionChange {
    from: String,
    to: String,
    at: UnixMillis,
}

/// The trial period of a new program. It ends with its first backup, or after `UNDO_SECS`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct UpgradeProbation {
    step: VersionChange,
    terms: Hash,
    /// Starts since the last clean shutdown.
    starts: u8,
}

/// The upgrade state of a program at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartupState {
    /// It is not on probation.
    Proven,
    /// It is newly installed, and has not made a backup yet.
    OnProbation,
    /// It has crashed too often, and must restore the previous program.
    RollBack,
}

/// An upgrade that is yet to be made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PendingUpgrade {
    version: String,
    /// The `UpgradeGoal::settings_hash` of the attempts so far. A change resets the backoff.
    terms: Hash,
    due: UnixMillis,
    attempts: u32,
    /// The cause and description of the last failure.
    failed: Option<(Cause, String)>,
}

impl PendingUpgrade {
    /// Postpones the next attempt by `retry`, doubled for each attempt after the first, up to `BACKOFF_MAX`.
    fn back_off(&mut self, retry: Duration, now: UnixMillis) {
        let doublings = self.attempts.saturating_sub(1).min(20);
        let backoff = Backoff::new(retry, BACKOFF_MAX).delay(doublings);
        self.due = now.plus_secs(backoff.as_secs());
    }
}

/// The inputs of upgrade planning.
#[derive(Debug, Clone, Copy)]
pub struct UpgradeGoal<'a> {
    /// The running version.
    pub running_version: &'a Version,
    /// The target version.
    pub target_version: Option<&'a Version>,
    /// A hash of the settings whose change may fix a failure: the download address, release key and owner's consent.
    pub settings_hash: Hash,
    /// The delay before the first attempt, which staggers a fleet's downloads.
    pub delay: Duration,
    /// The start of the last backup, if it succeeded.
    pub last_backup_at: Option<UnixMillis>,
}

impl VersionChange {
    /// The range `from..to`, if the step was an upgrade.
    fn range(&self) -> Option<Range<Version>> {
        Some(self.from.parse().ok()?..self.to.parse().ok()?).filter(|range| !range.is_empty())
    }
}

impl UpgradeState {
    /// Updates the pending upgrade, and returns whether an attempt is due.
    pub fn plan(&mut self, goal: UpgradeGoal<'_>, now: UnixMillis) -> bool {
        // A backup by the new version ends its probation.
        self.probation.take_if(|probation| goal.last_backup_at > Some(probation.step.at));

        // A downgrade is allowed only to undo the last upgrade, and only for a while.
        let recent_upgrade = self.last.as_ref().filter(|last| now < last.at.plus_secs(UNDO_SECS));
        let undoable = recent_upgrade.and_then(VersionChange::range);
        let undoes = |target| {
            undoable.as_ref().is_some_and(|range| range.end == *goal.running_version && range.contains(target))
        };
        // The orchestrators would refuse the machine, and such a program would not use its domain's hybrid key.
        let safe_target = goal.target_version.filter(|target| **target >= PREVIOUS_RELEASE);
        let Some(target) = safe_target.filter(|target| *target > goal.running_version || undoes(*target)) else {
            self.pending = None;
            return false;
        };
        let version = target.to_string();
        let terms = goal.settings_hash;
        let delay = if target < goal.running_version { Duration::ZERO } else { goal.delay.min(BACKOFF_MAX) };
        let unchanged = self.pending.take().filter(|pending| pending.version == version && pending.terms == terms);
        let due = now.plus_secs(delay.as_secs());
        let pending =
            self.pending.insert(unchanged.unwrap_or(PendingUpgrade { version, terms, due, attempts: 0, failed: None }));
        // A due time far in the future was recorded while the clock was ahead.
        pending.due <= now || pending.due > now.plus_secs(2 * BACKOFF_MAX.as_secs())
    }

    /// Records the start of an attempt. The backoff begins at `retry`, and doubles with each attempt.
    pub fn record_attempt(&mut self, retry: Duration, now: UnixMillis) {
        if let Some(pending) = &mut self.pending {
            pending.attempts = pending.attempts.saturating_add(1);
            pending.back_off(retry, now);
        }
    }

    /// Records a failure and restarts the backoff, so that backups can run between slow attempts.
    pub fn record_failure(&mut self, failed: (Cause, String), retry: Duration, now: UnixMillis) {
        if let Some(pending) = &mut self.pending {
            pending.failed = Some(failed);
            pending.back_off(retry, now);
        }
    }

    /// Begins the probation of the pending version, which has passed its trial run and is about to replace
    /// `running_version`.
    pub fn begin_probation(&mut self, running_version: &Version, now: UnixMillis) {
        self.probation = self.pending.as_ref().map(|pending| {
            let step = VersionChange { from: running_version.to_string(), to: pending.version.clone(), at: now };
            UpgradeProbation { step, terms: pending.terms, starts: 0 }
        });
    }

    /// Records a start of version `running_version`, and decides whether to roll it back.
    pub fn record_start(&mut self, running_version: &Version, now: UnixMillis) -> StartupState {
        // The probation ends if another version runs, or if the upgrade can no longer be undone.
        self.probation.take_if(|probation| {
            probation.step.to != running_version.to_string() || probation.step.at.plus_secs(UNDO_SECS) < now
        });
        let Some(probation) = &mut self.probation else {
            return StartupState::Proven;
        };
        if probation.step.range().is_some() {
            self.last = Some(probation.step.clone());
        }
        if probation.starts < STARTS_MAX {
            probation.starts += 1;
            return StartupState::OnProbation;
        }
        // It stays on probation, because the rollback may fail.
        let failed = Some((Cause::ROLLED_BACK, format!("it was installed, but crashed {STARTS_MAX} times in a row")));
        let version = probation.step.to.clone();
        let terms = probation.terms;
        let due = now.plus_secs(BACKOFF_MAX.as_secs());
        self.pending = Some(PendingUpgrade { version, terms, due, attempts: u32::MAX, failed });
        StartupState::RollBack
    }

    /// Whether the program is new, and has yet to make a backup.
    pub fn is_on_probation(&self) -> bool {
        self.probation.is_some()
    }

    /// Records a clean shutdown.
    pub fn record_clean_shutdown(&mut self) {
        if let Some(probation) = &mut self.probation {
            probation.starts = 0;
        }
    }

    /// The last failure of the pending upgrade, as a report for orchestrators and as a description.
    pub fn failure(&self) -> Option<(FailedUpgrade, &str)> {
        let pending = self.pending.as_ref()?;
        let (cause, details) = pending.failed.as_ref()?;
        Some((FailedUpgrade { version: pending.version.clone(), cause: *cause }, details))
    }

    /// The target version and due time of the next attempt.
    pub fn next_attempt(&self) -> Option<(&str, UnixMillis)> {
        self.pending.as_ref().map(|pending| (&*pending.version, pending.due))
    }
}
