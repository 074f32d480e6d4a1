//! Finds the settings of an effective policy that contradict each other.

use std::time::Duration;

use jiff::tz::TimeZone;
use protocol::{job::JobName, record::Selector};

use super::{ChangeEffect, EffectiveJob, EffectivePolicy, PreviewFinding, warnings::set_command};
use crate::{
    policy::{OverdueRule, ResolvedSettings, SettingOrigin, Values},
    units::duration_text,
};

/// Two settings that cannot both have their effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettingsContradiction {
    /// The stable name that scripts match on.
    pub name: &'static str,
    /// The two settings and their consequence, as a clause.
    pub text: String,
    /// The command that changes one of them to fit the other.
    pub cure: String,
}

/// The contradictions that a change causes.
pub(super) fn findings(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<PreviewFinding> {
    let existing = old.contradictions();
    let mut new_findings = new.contradictions();
    new_findings.retain(|finding| !existing.contains(finding));
    new_findings
}

impl EffectivePolicy<'_> {
    fn contradictions(&self) -> Vec<PreviewFinding> {
        let finding = |contradiction, job| PreviewFinding { effect: ChangeEffect::Contradicts(contradiction), job };
        let mut findings =
            Vec::from_iter(self.upgrade_below_minimum().map(|contradiction| finding(contradiction, None)));
        for job in &self.jobs {
            for contradiction in [self.late_between_runs(job), self.unread_ignore_files(job)].into_iter().flatten() {
                findings.push(finding(contradiction, self.has_named_jobs().then(|| job.name.clone())));
            }
        }
        findings
    }

    /// Finds an `upgrade` that applies to this machine and is older than its `least_version` or `wanted_version`.
    fn upgrade_below_minimum(&self) -> Option<SettingsContradiction> {
        let Values { upgrade, least_version, wanted_version, .. } = &self.values;
        let version = &upgrade.as_ref().filter(|rollout| rollout.includes(&self.client.enrollment.client))?.version;
        let minimums = [
            ("upgrade_below_least_version", "least_version", least_version, "stops backing up"),
            ("upgrade_below_wanted_version", "wanted_version", wanted_version, "is reported as behind"),
        ];
        minimums.into_iter().find_map(|(name, field, minimum, consequence)| {
            let minimum = minimum.as_ref().filter(|minimum| version < *minimum)?;
            Some(SettingsContradiction {
                name,
                text: format!(
                    "upgrade={version} is below {field}={minimum}, so a machine that installs it {consequence}"
                ),
                cure: self.cure_command(&self.resolved, &JobName::main(), field, &version.to_string()),
            })
        })
    }

    /// Finds an `overdue` limit that is shorter than the longest gap in the job's schedule.
    fn late_between_runs(&self, job: &EffectiveJob) -> Option<SettingsContradiction> {
        let OverdueRule::After(limit) = job.values.overdue else { return None };
        let in_utc = Values { time_zone: None, jitter: Duration::ZERO, ..job.values.clone() };
        let gap = in_utc
            .backup_timetable(&self.client.enrollment.client, TimeZone::UTC)
            .longest_gap()
            .filter(|gap| *gap > limit)?;
        Some(SettingsContradiction {
            name: "overdue_below_schedule",
            text: format!(
                "overdue={} is shorter than the {} between scheduled backups, so they are reported as late although \
                 none is missed",
                duration_text(limit),
                duration_text(gap)
            ),
            cure: self.cure_command(&job.resolved, &job.name, "overdue", "auto"),
        })
    }

    fn unread_ignore_files(&self, job: &EffectiveJob) -> Option<SettingsContradiction> {
        let has_unread_names = !job.values.ignore_files && !job.values.ignore_file_names.is_empty();
        has_unread_names.then(|| SettingsContradiction {
            name: "ignore_files_off",
            text: "ignore_files=false turns off the files of ignore_file_names too".into(),
            cure: self.cure_command(&job.resolved, &job.name, "ignore_files", "true"),
        })
    }

    /// The command that changes a field in the policy that has set it.
    fn cure_command(&self, resolved: &ResolvedSettings, job: &JobName, field: &str, value: &str) -> String {
        let selector = match resolved.last_set_by(field) {
            SettingOrigin::Policy(selector, _) => selector,
            SettingOrigin::Default | SettingOrigin::Token => &Selector::Cluster,
        };
        // A job's own setting cannot override a fixed one that it inherits.
        let is_inherited = self.resolved.items(field) == resolved.items(field);
        let is_fixed = resolved.items(field).iter().any(|item| item.fixed);
        let job = if is_inherited && is_fixed { &JobName::main() } else { job };
        set_command(Some(self.fleet), selector, job, &[format!("{field}={value}")])
    }
}
