//! The record of a machine's runs, and the report that is built from it. Backups, checks and the agent write it.
//!
//! Invariant: it depends on neither `backup` nor `agent`.

pub mod check_log;
mod cloud_only;
mod failures;
mod found_sources;
pub(crate) mod history;
mod jobs;
mod last_complete;
mod log;
pub(crate) mod lost_policy;
mod pause;
mod report;
#[cfg(test)]
mod tests;
pub(crate) mod torn_files;

use control::upgrade::UpgradeState;
use env::Disk;

pub use self::pause::{end_user_pause, paused_until, user_pause};
pub(crate) use self::{
    jobs::{change_schedule, forget_runs, save_job_list, save_outlook, save_run},
    last_complete::{last_backup_policy, last_complete, policy_of_backup, save_last_complete, save_policy_of_backup},
    pause::save_user_pause,
    report::status_report,
};
use crate::state;
pub use crate::state::formats::{FinishedRun, JobRuns, NextRunOutlook, RunLog};
pub(crate) use crate::state::formats::{JobLog, PendingHooks};

/// Reads the upgrade state.
pub fn load_upgrades(disk: &dyn Disk) -> UpgradeState {
    state::UPGRADES.load(disk).unwrap_or_default()
}
