//! The health issues that follow from a client's report about the whole machine.

use protocol::{
    replicated::{Cause, ClientReport, HealthIssue, IssueKind, Severity},
    system::System,
};

use super::{Case, table::new_issue};
use crate::{
    advice::Cure,
    policy::{self, FileErrors, FsSnapshot},
};

const MOVE_OR_DUMP: &str = "Otherwise move the files to Btrfs, LVM or ZFS, or dump them with a hook and exclude them. The \
    same command says why no file system snapshot was used.";
const CHECK_SHADOW_COPIES: &str = "Otherwise check with `nuthatch self-test` that shadow copies work there. They are \
    used unless the policy has `fs_snapshot=off`.";
const DUMP: &str = "Otherwise dump databases with a hook and exclude their files.";
const TORN_IN_NAMED: &str = " A backup of named paths has such files. If it is not the latest, give its id instead. This \
    issue ends when the same paths or the policy's sources are backed up without such files.";

const LAPSED_IN_NAMED: &str = " If that backup is not the latest, give its id instead. This issue ends when the same paths \
    or the policy's sources are backed up without such paths.";

fn lapsed_text(paths: u64) -> Option<String> {
    match paths {
        0 => None,
        1 => Some("A backup of named paths no longer reads a file or directory that still exists.".into()),
        _ => Some(format!("A backup of named paths no longer reads {paths} files or directories that still exist.")),
    }
}

fn cloud_only_text(items: u64) -> Option<String> {
    match items {
        0 => None,
        1 => Some("1 cloud-only file or folder is not backed up.".into()),
        _ => Some(format!("{items} cloud-only files or folders are not backed up.")),
    }
}

pub(super) fn torn_text(files: u64) -> Option<String> {
    match files {
        0 => None,
        1 => Some("1 file changed while it was backed up, and may be unusable after a restore.".into()),
        _ => Some(format!("{files} files changed while they were backed up, and may be unusable after a restore.")),
    }
}

impl Case<'_> {
    /// The health issues that come from the client's own report.
    pub(super) fn reported(&self) -> Vec<HealthIssue> {
        let Some(report) = self.report else { return Vec::new() };
        let mut issues = Vec::new();
        let torn = report.torn_files();
        let ignores_errors = self.terms.values.file_errors == FileErrors::Ignore;
        if let Some(text) = torn_text(torn.by_policy.saturating_add(torn.named)) {
            let named = if torn.named > 0 { TORN_IN_NAMED } else { "" };
            let advice = self.torn_advice(report) + named;
            let severity = if ignores_errors { Severity::Info } else { Severity::Warning };
            issues.push(HealthIssue { severity, ..new_issue(IssueKind::Inconsistent, text, advice) });
        }
        if let Some(text) = cloud_only_text(report.cloud_only()) {
            // Most Windows machines have some cloud-only files, so a warning for each would hide the real problems.
            let is_majority = report.backup.is_some_and(|run| run.failed.is_none() && report.cloud_only() > run.files);
            let severity = if is_majority && !ignores_errors { Severity::Warning } else { Severity::Info };
            let advice = format!(
                "Make the files available offline on the machine, or exclude their folders. {} on the \
                 machine lists them.",
                Cure::DryRun
            );
            issues.push(HealthIssue { severity, ..new_issue(IssueKind::CloudOnly, text, advice) });
        }
        if let Some(text) = lapsed_text(report.lapsed()).filter(|_| !ignores_errors) {
            let advice =
                format!("{} on the machine lists them, each with the reason.{LAPSED_IN_NAMED}", Cure::ShowLatest);
            issues.push(new_issue(IssueKind::FileErrors, text, advice));
        }
        // The version is the policy's, not what a client has made up.
        let wanted = self.terms.values.upgrade_of(&self.enrollment.client).map(ToString::to_string);
        if let Some(failed) = report.failed_upgrade().filter(|failed| Some(&failed.version) == wanted.as_ref()) {
            let severity = if failed.cause == Cause::NOT_ALLOWED { Severity::Info } else { Severity::Warning };
            let (why, advice) = self.explain(failed.cause);
            let text = format!("The upgrade to {} failed: {why}.", failed.version);
            issues.push(HealthIssue { severity, ..new_issue(IssueKind::UpgradeFailed, text, advice) });
        }
        let harmless = self.terms.central.iter().filter(|since| policy::is_older(Some(&report.agent), since));
        if report.not_understood as usize > harmless.count() {
            let text = "The client's version of nuthatch does not understand some policy settings, and ignores them.";
            issues.push(new_issue(IssueKind::Policy, text, "Upgrade nuthatch on the machine."));
        }
        if let Some(until) = report.paused.filter(|until| *until > self.now) {
            issues.push(new_issue(
                IssueKind::Paused,
                format!("The client is paused until {}.", until.utc()),
                format!("To resume, run {}.", Cure::Resume(&self.word())),
            ));
        }
        issues
    }

    /// A report has only the number of torn files, so the advice must fit every reason.
    fn torn_advice(&self, report: &ClientReport) -> String {
        let reasons = format!(
            "{} on the machine lists the files, each with the reason. If the backup leaves out \
             a database's journal, back up both.",
            Cure::ShowLatest
        );
        let remedy = match report.system() {
            Some(System::Windows) => CHECK_SHADOW_COPIES.into(),
            Some(System::MacOs) => DUMP.into(),
            _ if self.terms.values.fs_snapshot == FsSnapshot::Off => format!(
                "Otherwise run {}, or dump databases with a hook and exclude their files.",
                Cure::SetForClient(&self.word(), "fs_snapshot=auto")
            ),
            _ => MOVE_OR_DUMP.into(),
        };
        format!("{reasons} {remedy}")
    }
}
