//! The health issues that follow from a job's last run, as the client reports it.

use protocol::replicated::{Cause, HealthIssue, IssueKind, Severity};

use super::JobCase;
use crate::{
    advice::Cure,
    health::{reported::torn_text, table::new_issue},
    policy::FileErrors,
    run_outcome::{RunOutcome, is_mostly_unread},
};

impl JobCase<'_> {
    /// The issues of the last run, unless a later snapshot shows that they are over.
    pub(super) fn last_run(&self) -> Vec<HealthIssue> {
        let Some(run) = self.runs.backup.filter(|_| !self.has_recovered) else { return Vec::new() };
        let ignores_errors = self.terms.values.file_errors == FileErrors::Ignore;
        let mut issues = Vec::new();
        let unread = run.problems.saturating_sub(self.runs.torn_files);
        match run.failed.map(|cause| self.machine.explain(cause)) {
            Some((why, advice)) => {
                // Snapshots of the rest keep it from being late.
                let limit = self.failing.zip(self.terms.overdue).map(|(since, it)| since.plus_secs(it.as_secs()));
                let is_overdue = limit.is_some_and(|limit| limit < self.machine.now);
                let severity = match run.failed {
                    _ if is_overdue => Severity::Critical,
                    // A laptop loses its network every day, and an outage of the cluster has its own alert.
                    Some(Cause::UNREACHABLE) if self.terms.overdue.is_some() => Severity::Info,
                    _ => Severity::Warning,
                };
                let text = format!("The last backup failed: {why}.");
                issues.push(HealthIssue { severity, ..new_issue(IssueKind::Failing, text, advice) })
            }
            None if RunOutcome::of(&run) == RunOutcome::Empty => {
                let advice = format!(
                    "Check that the disk is mounted. {} shows why a file is excluded.",
                    Cure::TestPolicy(&self.machine.word())
                );
                let text = match unread {
                    0 => "The last backup contains no files.",
                    _ => "The last backup contains no current files, because it could not read any.",
                };
                issues.push(new_issue(IssueKind::Empty, text, advice));
            }
            // A policy that tolerates some unreadable files does not accept a backup of next to nothing.
            None if is_mostly_unread(&run, self.runs.torn_files) => {
                let text = format!(
                    "The last backup could not read {unread} files or directories, and read only {}.",
                    run.files
                );
                issues.push(HealthIssue { severity: Severity::Critical, ..self.file_errors(text) });
            }
            None if unread > 0 && !ignores_errors => issues.push(self.file_errors(match unread {
                1 => "The last backup could not read a file, a directory or a disk.".to_owned(),
                _ => format!("The last backup could not read {unread} files, directories or disks."),
            })),
            None => {}
        }
        // A job that waits for a disk misses runs by design.
        if run.missed > 0 && self.terms.values.wait_for.is_none() {
            issues.push(new_issue(
                IssueKind::Missed,
                format!("The client missed {} of its scheduled backups; the last backup caught up.", run.missed),
                "",
            ));
        }
        issues
    }

    /// The torn files of a named job. Those of `main` are counted together with those of backups of named paths.
    pub(super) fn torn_files(&self) -> Option<HealthIssue> {
        let text = torn_text(self.runs.torn_files).filter(|_| !self.terms.name.is_main())?;
        let values = &self.terms.values;
        let severity = if values.file_errors == FileErrors::Ignore { Severity::Info } else { Severity::Warning };
        let advice = format!(
            "For the paths, run {}. Set `fs_snapshot=auto` for the job, or dump databases with a hook and exclude \
             their files.",
            Cure::Diagnose(&self.machine.word())
        );
        Some(HealthIssue { severity, ..new_issue(IssueKind::Inconsistent, text, advice) })
    }

    fn file_errors(&self, text: String) -> HealthIssue {
        let advice = format!("For the paths and the reason for each, run {}.", Cure::Diagnose(&self.machine.word()));
        new_issue(IssueKind::FileErrors, text, advice)
    }
}
