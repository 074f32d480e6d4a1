//! The record of a machine's runs, and the report that is built from it. Backups, checks and the agent write it.
//!
//! Invariant: it depends on neither `backup` nor `agent`.

pub mod check_log;
mod cloud_only;
mod failures;
pub(crate) mod history;
mod jobs;
mod last_complete;
mod log;
mod pause;
mod report;
pub(crate) mod torn_files;

use control::upgrade::Upgrades;
use env::Disk;

pub use self::pause::{end_user_pause, paused_until, user_pause};
pub(crate) use self::{
    jobs::{change_schedule, follow_jobs, forget_runs, save_outlook, save_run},
    last_complete::{keep_last_complete, keep_policy_of_backup, last_backup_policy, last_complete, policy_of_backup},
    pause::save_user_pause,
    report::report,
};
use crate::state;
pub use crate::state::formats::{Finished, JobRuns, Outlook, RunLog};
pub(crate) use crate::state::formats::{JobLog, PendingHooks};

/// Reads the upgrade state.
pub fn upgrades(disk: &dyn Disk) -> Upgrades {
    state::UPGRADES.load(disk).unwrap_or_default()
}
