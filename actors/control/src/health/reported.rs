//! The health issues that follow from a client's report about the whole machine.

use protocol::replicated::{HealthIssue, Severity};

use super::MachineFacts;
use crate::{
    policy::{self, FileErrors, FsSnapshot},
    problem::{
        backups::{self, TornFileFacts},
        machines,
    },
};

impl MachineFacts<'_> {
    /// The health issues that come from the client's own report.
    pub(super) fn reported_issues(&self, records: &crate::RecordSet) -> Vec<HealthIssue> {
        let Some(report) = self.report else { return Vec::new() };
        let mut issues = Vec::new();
        let torn = report.torn_files;
        let ignores_errors = self.policy.values.file_errors == FileErrors::Ignore;
        let files = torn.by_policy.saturating_add(torn.named);
        if files > 0 {
            let facts = TornFileFacts {
                files,
                is_in_named_paths: torn.named > 0,
                system: report.system().unwrap_or_default(),
                are_snapshots_off: self.policy.values.fs_snapshot == FsSnapshot::Off,
            };
            issues.push(backups::torn_in_main(&self.command_argument(), facts));
        }
        if report.cloud_only_count > 0 {
            // Most Windows machines have some cloud-only files, so a warning for each would hide the real problems.
            let is_majority =
                report.backup.is_some_and(|run| run.failed.is_none() && report.cloud_only_count > run.files);
            let severity = if is_majority && !ignores_errors { Severity::Warning } else { Severity::Info };
            issues.push(backups::cloud_only(report.cloud_only_count, severity));
        }
        if report.lapsed_paths > 0 && !ignores_errors {
            issues.push(backups::lapsed(report.lapsed_paths));
        }
        // The version is the policy's, not what a client has made up.
        let target_version = self.policy.values.target_version(&self.enrollment.client).map(ToString::to_string);
        if let Some(failed) =
            report.failed_upgrade.as_ref().filter(|failed| Some(&failed.version) == target_version.as_ref())
        {
            issues.push(machines::upgrade_failed(&self.command_argument(), &failed.version, failed.cause));
        }
        // An older client also reports as not understood the settings that it may safely ignore.
        let ignorable =
            self.policy.ignorable_settings_since.iter().filter(|since| policy::is_older(Some(&report.agent), since));
        if report.not_understood as usize > ignorable.count() {
            issues.push(machines::ignored_settings());
        }
        if let Some(until) = report.paused.filter(|until| *until > self.now) {
            issues.push(machines::paused(&self.command_argument(), until));
        }
        // Several orchestrators notice a rollback by themselves, so such a report can only be false.
        if report.is_ahead_of_server && records.roster().len() <= 1 {
            issues.push(machines::ahead_of_server());
        }
        if let Some(loss) = report.policy_loss {
            issues.push(machines::policy_lost(&self.command_argument(), loss));
        }
        if let Some(waiting) = &report.waiting_disks {
            issues.push(machines::disk_waiting(&self.command_argument(), waiting));
        }
        if report.unfinished_recovery().is_some() {
            issues.push(machines::unfinished_recovery());
        }
        issues
    }
}
