//! The rights of a machine's users at its agent, and how often they are notified.
//!
//! Invariant: a user cannot end or override an admin's pause.

use std::time::Duration;

use protocol::{
    failure::{Code, Failure},
    limits,
    local::{LocalRight, Rights, Status},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::policy::{PolicyLayers, shown_value};

/// The least time between two notifications. It is under a day, so that an hourly job does not drift later each day.
const NOTIFY_INTERVAL_SECS: u64 = 23 * 3600 + 1800;

/// The part of the policy that concerns a machine's users. The agent saves it, because it has no policy while offline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUserPolicy {
    /// The field `local_users`.
    pub rights: Rights,
    /// The field `sources` of all jobs.
    pub folders: Vec<String>,
    late_after: Option<Duration>,
    /// The time of the machine's first policy, from which lateness counts until a backup is complete.
    since: Option<UnixMillis>,
}

/// The terms of a machine that has not received a policy yet.
impl Default for LocalUserPolicy {
    fn default() -> Self {
        Self { rights: Rights::from_iter([LocalRight::Status]), folders: Vec::new(), late_after: None, since: None }
    }
}

impl LocalUserPolicy {
    /// The terms after a policy has arrived.
    pub fn updated(&self, policy: &PolicyLayers, now: UnixMillis) -> Self {
        let jobs = policy.jobs();
        let mut folders = Vec::new();
        for source in jobs.iter().flat_map(|job| job.layers.resolve().texts("sources")) {
            let folder = shown_value(&source);
            if !folders.contains(&folder) {
                folders.push(folder);
            }
        }
        Self {
            rights: policy.resolve().values().local_users.iter().copied().collect(),
            folders,
            late_after: jobs.iter().find(|job| job.name.is_main()).and_then(|main| main.values.overdue_after()),
            since: self.since.or(Some(now)),
        }
    }

    /// The time from which backups are late, counted from the last complete backup or else from the first policy.
    /// Returns `None` if the machine has neither, or if it is never late.
    pub fn late_from(&self, last_complete: Option<UnixMillis>) -> Option<UnixMillis> {
        Some(last_complete.or(self.since)?.plus_secs(self.late_after?.as_secs()))
    }

    /// Fails unless the policy grants this right.
    pub fn check_right(&self, right: LocalRight) -> Result<(), Failure> {
        if self.rights.allows(right) {
            return Ok(());
        }
        let action = match right {
            LocalRight::Status => "see the state of its backups",
            LocalRight::Restore => "restore files",
            LocalRight::Backup => "start a backup",
            LocalRight::Pause => "pause or resume backups",
        };
        let name = right.name();
        Err(Failure::denied(format!(
            "the policy does not let this machine's users {action}: its field local_users lacks the item {name}"
        )))
    }
}

/// Decides whether a user may start a backup. `since_last` is the time since a user last did so.
pub fn check_may_back_up(status: &Status, since_last: Option<Duration>) -> Result<(), Failure> {
    let interval = Duration::from_secs(limits::LOCAL_BACKUP_INTERVAL_SECS);
    let wait = since_last.map_or(Duration::ZERO, |passed| interval.saturating_sub(passed));
    if !status.is_scheduled {
        Err(Failure::denied("this machine's agent makes no backups, because its configuration turns the schedule off"))
    } else if status.paused_by_admin.is_some() {
        Err(Failure::denied("an admin has paused this machine's backups"))
    } else if status.running.is_some() {
        Err(Failure::invalid("a backup is already running"))
    } else if !status.is_connected {
        Err(Failure::new(Code::Retry, "this machine cannot reach its backup server; try again when it is online"))
    } else if !wait.is_zero() {
        Err(Failure::invalid(format!(
            "users can start one backup in {} minutes; try again in {} min",
            interval.as_secs() / 60,
            wait.as_secs().div_ceil(60)
        )))
    } else {
        Ok(())
    }
}

/// The end of the pause that a user asks for.
pub fn pause_end(secs: u64, now: UnixMillis) -> Result<UnixMillis, Failure> {
    if secs > limits::LOCAL_PAUSE_SECS_MAX {
        let hours = limits::LOCAL_PAUSE_SECS_MAX / 3600;
        return Err(Failure::invalid(format!("users can pause backups for {hours} hours at most")));
    }
    Ok(now.plus_secs(secs))
}

/// Whether a user's pause is in force. One that ends too late was saved by a clock that was ahead, and does not count.
pub fn is_paused(until: UnixMillis, now: UnixMillis) -> bool {
    // The margin allows for a small correction of the clock.
    now < until && until <= now.plus_secs(limits::LOCAL_PAUSE_SECS_MAX + 3600)
}

/// Whether a user who was last notified at `last` may be notified again. A time in the future comes from a wrong clock,
/// and does not delay the notification.
pub fn may_notify(last: Option<UnixMillis>, now: UnixMillis) -> bool {
    last.is_none_or(|last| now < last || last.plus_secs(NOTIFY_INTERVAL_SECS) <= now)
}

#[cfg(test)]
mod tests {
    use protocol::wire::RunningBackup;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);
    const HOUR: u64 = 3600;

    #[test]
    fn default_policy_grants_only_the_status() {
        for terms in [LocalUserPolicy::default(), LocalUserPolicy::default().updated(&PolicyLayers::default(), NOW)] {
            assert_eq!(LocalRight::ALL.map(|right| terms.check_right(right).is_ok()), [true, false, false, false]);
        }
    }

    #[test]
    fn each_right_grants_itself_and_the_status() {
        for granted in LocalRight::ALL {
            let terms = LocalUserPolicy { rights: Rights::from_iter([granted]), ..LocalUserPolicy::default() };
            for right in LocalRight::ALL {
                assert_eq!(terms.check_right(right).is_ok(), right == granted || right == LocalRight::Status);
            }
        }
        assert!(
            LocalUserPolicy { rights: Rights::default(), ..LocalUserPolicy::default() }
                .check_right(LocalRight::Status)
                .is_err()
        );
    }

    #[test]
    fn lateness_counts_from_the_last_complete_backup_or_the_first_policy() {
        let daily = PolicyLayers::default();
        let terms = LocalUserPolicy::default().updated(&daily, NOW).updated(&daily, NOW.plus_secs(HOUR));
        assert_eq!(terms.late_from(None), Some(NOW.plus_secs(36 * HOUR)));
        assert_eq!(terms.late_from(Some(NOW.plus_secs(2 * HOUR))), Some(NOW.plus_secs(38 * HOUR)));
        assert_eq!(LocalUserPolicy::default().late_from(Some(NOW)), None);
    }

    #[test]
    fn backup_needs_a_connection_no_admins_pause_and_a_quarter_of_an_hour() {
        let ready = Status { is_scheduled: true, is_connected: true, paused_by_user: Some(NOW), ..Status::default() };
        assert_eq!(check_may_back_up(&ready, None), Ok(()));
        assert_eq!(check_may_back_up(&ready, Some(Duration::from_secs(900))), Ok(()));
        assert!(check_may_back_up(&ready, Some(Duration::from_secs(899))).unwrap_err().message.ends_with("in 1 min"));
        for status in [
            Status { is_scheduled: false, ..ready.clone() },
            Status { is_connected: false, ..ready.clone() },
            Status { paused_by_admin: Some(NOW), ..ready.clone() },
            Status { running: Some(RunningBackup::default()), ..ready.clone() },
        ] {
            assert!(check_may_back_up(&status, None).is_err(), "{status:?}");
        }
    }

    #[test]
    fn pause_lasts_a_day_at_most() {
        let until = pause_end(24 * HOUR, NOW).unwrap();
        assert!(is_paused(until, NOW) && !is_paused(until, until));
        assert!(pause_end(24 * HOUR + 1, NOW).is_err() && pause_end(u64::MAX, NOW).is_err());
        assert!(!is_paused(NOW.plus_secs(1000 * HOUR), NOW));
    }

    #[test]
    fn users_are_notified_once_a_day() {
        let later = NOW.plus_secs(1);
        assert!(may_notify(None, NOW) && may_notify(Some(later), NOW));
        assert!(!may_notify(Some(NOW), NOW.plus_secs(23 * HOUR)) && may_notify(Some(NOW), NOW.plus_secs(24 * HOUR)));
    }
}
