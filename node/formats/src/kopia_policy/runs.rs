//! Conversion of the sources, schedules and retention of Kopia's policies.

use std::collections::BTreeSet;

use control::policy::{self, JobKey};
use protocol::{limits::JOBS_MAX, path::Path, record::Setting};

use super::{
    convert::{SettingsByField, SourceGrouping, check_or_report, list_setting, single_setting},
    export::{EffectiveKopiaPolicy, KopiaPolicyExport, KopiaScheduling, KopiaTarget},
    jobs,
    review_notes::ReviewNotes,
};

const RETENTION_FIELDS: [&str; 6] =
    ["keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly"];

/// The targets of one host's policies.
pub(super) struct HostPaths<'a> {
    pub machine: &'a KopiaTarget,
    /// The host and its users.
    pub accounts: &'a [&'a KopiaTarget],
    pub sources: &'a [&'a KopiaTarget],
    /// The sources that were read from standard input.
    pub streams: &'a [&'a KopiaTarget],
    /// The paths inside a source that Kopia may have backed up separately.
    pub subdirectories: &'a [&'a KopiaTarget],
    /// The cluster's present `keep_within`, which a job with its own retention would not inherit.
    pub keep_within: Option<&'a Setting>,
}

impl HostPaths<'_> {
    /// The sources, the schedule and the retention of the host, or of each of its jobs.
    pub(super) fn backup_settings(
        &self,
        export: &KopiaPolicyExport,
        mode: SourceGrouping,
        notes: &mut ReviewNotes,
    ) -> SettingsByField {
        let groups = jobs::group_by_rules(export, self.sources);
        let count = groups.len();
        let is_divisible = (2..=JOBS_MAX).contains(&count);
        // One group needs a job too if the host would otherwise lose its own schedule.
        let schedule_of = |target: &KopiaTarget| {
            schedule_parts(&export.effective(target).scheduling, target, &mut ReviewNotes::default())
        };
        let differs_from_host = count == 1 && schedule_of(self.sources[0]) != schedule_of(self.machine);
        if (is_divisible || differs_from_host) && mode == SourceGrouping::AsJobs {
            return self.as_jobs(export, groups, notes);
        }

        let differ = format!("The sources have {count} combinations of schedule and retention");
        if is_divisible {
            notes.add(self.machine, "jobs", format!("{differ}. With --jobs, each combination becomes a job."));
        } else if count > JOBS_MAX && mode == SourceGrouping::AsJobs {
            let message = format!("{differ}, and the limit is {JOBS_MAX} jobs, so all sources are backed up together.");
            notes.add(self.machine, "jobs", message);
        }
        self.combined(export, notes)
    }

    /// The settings for one run that backs up all sources. Manual sources are left out unless all are manual.
    fn combined(&self, export: &KopiaPolicyExport, notes: &mut ReviewNotes) -> SettingsByField {
        let mut settings = retention_settings(&self.all_targets(export), notes);
        if self.sources.is_empty() && !self.streams.is_empty() {
            settings.extend([list_setting("sources", true, Vec::new()), single_setting("schedule", "manual")]);
            return settings;
        }

        let mut scheduled =
            with_effective_policies(export, if self.sources.is_empty() { self.accounts } else { self.sources });
        if scheduled.iter().any(|(_, source)| !source.scheduling.manual) {
            for (target, _) in scheduled.extract_if(.., |(_, source)| source.scheduling.manual) {
                let message =
                    "Manual sources are left out of `sources`. Back them up with `nuthatch snapshot create PATH`.";
                notes.add(target, "scheduling.manual", message);
            }
        }
        settings.extend(schedule_settings(&scheduled, notes));
        if !self.sources.is_empty() {
            settings.extend([self.source_list(&scheduled)]);
        }
        settings
    }

    /// The settings with one job for each group of sources. The job main gets no sources.
    fn as_jobs(
        &self,
        export: &KopiaPolicyExport,
        groups: Vec<Vec<&KopiaTarget>>,
        notes: &mut ReviewNotes,
    ) -> SettingsByField {
        // Snapshots outside of the jobs, such as imported ones, can be of any source.
        let mut settings = retention_settings(&self.all_targets(export), &mut ReviewNotes::default());
        settings
            .extend(schedule_settings(&with_effective_policies(export, &[self.machine]), &mut ReviewNotes::default()));
        settings.extend([list_setting("sources", true, Vec::new())]);

        let mut names = Vec::new();
        for (job, group) in jobs::name_groups(groups) {
            let sources = with_effective_policies(export, &group);
            let mut own = retention_settings(&sources, notes);
            own.extend(self.keep_within.map(|setting| ("keep_within".to_owned(), setting.clone())));
            own.extend(schedule_settings(&sources, notes));
            own.extend([self.source_list(&sources)]);
            settings.extend(own.into_iter().map(|(field, setting)| (JobKey::of(&field, &job), setting)));
            names.push(job.to_string());
        }
        let message = format!(
            "The sources became the jobs {}. The job main has no sources. Its \
             keep_ fields have the highest counts, for snapshots that belong to no other job.",
            names.join(", ")
        );
        notes.add(self.machine, "jobs", message);
        settings
    }

    fn all_targets(&self, export: &KopiaPolicyExport) -> Vec<(&KopiaTarget, EffectiveKopiaPolicy)> {
        with_effective_policies(export, &[self.accounts, self.sources, self.streams].concat())
    }

    fn source_list(&self, sources: &[(&KopiaTarget, EffectiveKopiaPolicy)]) -> (String, Setting) {
        let mut paths: BTreeSet<String> = sources.iter().map(|(target, _)| target.path.clone()).collect();
        // Kopia may have backed up a subdirectory separately, for example because it is another file system.
        let inner = self.subdirectories.iter().map(|target| target.path.clone());
        let inner: Vec<_> = inner.filter(|path| paths.iter().any(|outer| Path::new(path).starts_with(outer))).collect();
        paths.extend(inner);
        list_setting("sources", true, paths.into_iter().collect())
    }
}

fn with_effective_policies<'a>(
    export: &KopiaPolicyExport,
    targets: &[&'a KopiaTarget],
) -> Vec<(&'a KopiaTarget, EffectiveKopiaPolicy)> {
    targets.iter().map(|target| (*target, export.effective(target))).collect()
}

/// The `keep_` fields with the highest count of each rule among the targets. Reports the users and sources that had
/// lower ones.
pub(super) fn retention_settings(
    targets: &[(&KopiaTarget, EffectiveKopiaPolicy)],
    notes: &mut ReviewNotes,
) -> SettingsByField {
    let highest: [u64; 6] = std::array::from_fn(|rule| {
        targets.iter().map(|(_, target)| target.keep_counts[rule]).max().unwrap_or(u64::MAX)
    });
    for (target, _) in
        targets.iter().filter(|(target, policy)| policy.keep_counts != highest && !target.user.is_empty())
    {
        let message = "Retention applies to the whole machine, so the highest counts of all its policies are used.";
        notes.add(target, "retention", message);
    }
    let count = |count: u64| if count >= u64::from(u32::MAX) { "unlimited".into() } else { count.to_string() };
    RETENTION_FIELDS.into_iter().zip(highest).map(|(field, highest)| single_setting(field, count(highest))).collect()
}

/// The field `schedule` for sources that are backed up in one run.
pub(super) fn schedule_settings(
    sources: &[(&KopiaTarget, EffectiveKopiaPolicy)],
    notes: &mut ReviewNotes,
) -> SettingsByField {
    let schedules: Vec<_> =
        sources.iter().map(|(target, source)| schedule_parts(&source.scheduling, target, notes)).collect();
    let union: BTreeSet<&str> = schedules.iter().flatten().map(String::as_str).collect();
    for ((target, source), own) in sources.iter().zip(&schedules) {
        if own.len() != union.len() {
            let message = "A machine backs up all its sources in one run, so this one follows their combined \
                           schedules. keep_last then covers a shorter time.";
            notes.add(target, "scheduling", message);
        } else if own.is_empty() {
            let message = "There is no schedule, so the agent backs up daily. If cron or a timer starts the backups, \
                           set schedule = \"manual\" and a limit such as overdue = \"36h\".";
            notes.add(target, "scheduling", message);
        } else if source.scheduling.manual {
            let message = "Manual backups are never reported as late, even if they stop. If cron or a timer starts \
                           them, add a limit such as overdue = \"36h\" beside the schedule.";
            notes.add(target, "scheduling.manual", message);
        }
    }
    let schedule = if union.is_empty() { "daily".into() } else { Vec::from_iter(union).join("; ") };
    SettingsByField::from([single_setting("schedule", schedule)])
}

/// The parts of a schedule.
pub(super) fn schedule_parts(
    scheduling: &KopiaScheduling,
    target: &KopiaTarget,
    notes: &mut ReviewNotes,
) -> BTreeSet<String> {
    if scheduling.manual {
        return BTreeSet::from(["manual".into()]);
    }
    let interval = Some(scheduling.interval_seconds).filter(|seconds| *seconds > 0).map(|seconds| {
        let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
        let (length, unit) = units.into_iter().find(|(length, _)| seconds % length == 0).unwrap_or((1, 's'));
        format!("every {}{unit}", seconds / length)
    });
    let times = scheduling.time_of_day.iter().map(|time| format!("{:02}:{:02}", time.hour, time.min));
    let lines = scheduling.cron.iter().filter_map(|line| line.split('#').next()).map(str::trim);
    let cron = lines
        .filter(|line| !line.is_empty())
        .map(|line| if line.starts_with('@') { line.to_owned() } else { format!("cron {line}") });
    let parts = interval.into_iter().chain(times).chain(cron);
    let normalized = parts.map(|part| policy::field("schedule").map(|field| field.normalize(&part)).unwrap_or(part));
    normalized.filter(|part| check_or_report("schedule", part, (target, "scheduling"), notes)).collect()
}
