//! The effects of a policy change on the jobs of one machine.

use std::{collections::BTreeMap, time::Duration};

use jiff::tz::TimeZone;
use protocol::{job::JobName, record::Selector};

use super::{
    BackupObstacle, ChangeEffect, EffectiveJob, EffectivePolicy, PreviewFinding,
    warnings::{main_only_arguments, set_command},
};
use crate::policy::source_text::{covers, pattern_for_source};
use crate::policy::{
    FIELDS, JobKey, ResolvedItem, SettingOrigin,
    keep_rules::{self, KeepRules},
    shown_value,
    values::has_wildcard,
};

/// Sources of one job that another job backs up too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobOverlap {
    /// The job whose sources contain them.
    pub outer: JobName,
    /// The sources.
    pub paths: Vec<String>,
    /// The way to end the overlap.
    pub cure: OverlapCure,
}

/// The way in which only one of two jobs comes to back up a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OverlapCure {
    /// This command excludes it from the outer job.
    Exclude(String),
    /// One job must drop the source, because no pattern can exclude a path that both name.
    RemoveSource,
    /// There is none without a loss, because the outer job keeps files or versions that the other does not.
    KeepBoth,
}

/// Compares the jobs before and after a change. On a machine without named jobs, no finding names a job.
pub(super) fn findings(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<PreviewFinding> {
    let mut findings = Vec::new();
    for job in &new.jobs {
        let name = new.has_named_jobs().then(|| job.name.clone());
        findings
            .extend(effects_on(job, old, new).into_iter().map(|effect| PreviewFinding { effect, job: name.clone() }));
    }
    for job in old.jobs.iter().filter(|job| new.job(&job.name).is_none()) {
        findings.push(PreviewFinding { effect: ChangeEffect::RemovesJob, job: Some(job.name.clone()) });
    }
    findings
}

/// The effects of a change on one job of the `new` policy: new obstacles, changed settings or the job's creation, and
/// sources that another job has begun to back up too.
fn effects_on(job: &EffectiveJob, old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<ChangeEffect> {
    let mut effects = new.job_obstacles(job);
    let earlier = old.job(&job.name);
    if let Some(earlier) = earlier {
        let existing = old.job_obstacles(earlier);
        effects.retain(|effect| !existing.contains(effect));
        effects.extend(changed_settings(earlier, job));
        effects.extend(excluded_sources(earlier, job, new));
    } else if new.has_named_jobs() {
        // A job that cron runs is meant to have no schedule, and needs no sources.
        let is_manual = job.values.schedule.is_manual();
        if is_manual {
            effects.retain(|effect| {
                !matches!(effect, ChangeEffect::Stops(BackupObstacle::NoSources | BackupObstacle::NoSchedule))
            });
        }
        effects.push(ChangeEffect::AddsJob {
            schedule: job.values.schedule.text().into(),
            keep: KeepRules::of(&job.values).texts(),
        });
    }

    for outer in new.jobs.iter().filter(|outer| outer.name != job.name) {
        let existing = earlier.zip(old.job(&outer.name)).map(|(inner, outer)| shared_sources(inner, outer));
        let mut shared = shared_sources(job, outer);
        shared.retain(|source| existing.iter().flatten().all(|earlier_source| earlier_source.text != source.text));
        effects.extend(overlaps(&shared, job, outer, new));
    }
    effects
}

/// The effective settings of a named job that change, also those that it inherits. A list is only named.
fn changed_settings(old: &EffectiveJob, new: &EffectiveJob) -> Option<ChangeEffect> {
    let mut settings = Vec::new();
    for field in FIELDS.iter().filter(|field| field.scope.allows_jobs()) {
        let texts = new.resolved.texts(field.name);
        if texts == old.resolved.texts(field.name) {
            continue;
        }
        settings.push(if field.is_list { field.name.into() } else { format!("{}={}", field.name, texts.concat()) });
    }
    (!new.name.is_main() && !settings.is_empty()).then_some(ChangeEffect::ChangesJob(settings))
}

/// The sources of a job that a new exclusion names in vain.
fn excluded_sources(old: &EffectiveJob, new: &EffectiveJob, machine: &EffectivePolicy<'_>) -> Vec<ChangeEffect> {
    let old_patterns = old.resolved.texts("exclude");
    let machine_patterns = machine.resolved.texts("exclude");
    let main = if new.name.is_main() { None } else { machine.job(&JobName::main()) };

    let mut effects = Vec::new();
    for pattern in new.resolved.items("exclude").iter().filter(|pattern| !old_patterns.contains(&pattern.text)) {
        let SettingOrigin::Policy(pattern_layer, _) = &pattern.origin else { continue };
        // The matches of a wildcard can be excluded.
        let is_named = |source: &&ResolvedItem| {
            let wanted = pattern.text.trim_end_matches('/');
            !has_wildcard(&source.text) && (source.text == wanted || pattern_for_source(&source.text) == wanted)
        };
        let Some(source) = new.sources().iter().find(is_named) else { continue };
        // Such an exclusion is meant for main, and a named job only inherits it.
        if machine_patterns.contains(&pattern.text) && main.is_some_and(|main| main.has_source_above(&source.text)) {
            continue;
        }

        // A more general policy cannot remove the source.
        let layer = match &source.origin {
            SettingOrigin::Policy(source_layer, _) => source_layer.max(pattern_layer).clone(),
            SettingOrigin::Default => pattern_layer.clone(),
            SettingOrigin::Token => Selector::Client(machine.client.enrollment.client),
        };
        let path = shown_value(&source.text);
        let can_remove = new.name.is_main() || new.sources().len() > 1;
        let cure =
            can_remove.then(|| set_command(Some(machine.fleet), &layer, &new.name, &[format!("sources-={path}")]));
        effects.push(ChangeEffect::ExcludesSource { path, cure });
    }
    effects
}

/// The sources of `inner` that `outer` backs up too. A source that both jobs name is reported only once: for the job
/// that sorts later, with `main` first.
fn shared_sources<'a>(inner: &'a EffectiveJob, outer: &EffectiveJob) -> Vec<&'a ResolvedItem> {
    let is_inner_later = outer.name.is_main() || (!inner.name.is_main() && outer.name < inner.name);
    let is_shared =
        |source: &&ResolvedItem| outer.backs_up(&source.text) && (is_inner_later || !names_source(outer, &source.text));
    inner.sources().iter().filter(is_shared).collect()
}

/// Whether `path` is itself one of the job's sources or matches one, as opposed to lying below one.
fn names_source(job: &EffectiveJob, path: &str) -> bool {
    let depth = |path: &str| path.split_terminator('/').count();
    let is_same =
        |source: &ResolvedItem| depth(&source.text) == depth(path) && covers(&source.text, path, job.layers.system);
    job.sources().iter().any(is_same)
}

/// Groups the `shared` sources by the layer that names them, and gives each group the command that excludes it from
/// `outer`. In that layer, the exclusion applies only to machines on which `inner` backs the source up.
fn overlaps(
    shared: &[&ResolvedItem],
    inner: &EffectiveJob,
    outer: &EffectiveJob,
    machine: &EffectivePolicy<'_>,
) -> Vec<ChangeEffect> {
    let mut by_layer = BTreeMap::<Option<Selector>, Vec<&str>>::new();
    for source in shared {
        let layer = match &source.origin {
            _ if names_source(outer, &source.text) => None,
            SettingOrigin::Policy(selector, _) => Some(selector.clone()),
            SettingOrigin::Default | SettingOrigin::Token => Some(Selector::Client(machine.client.enrollment.client)),
        };
        by_layer.entry(layer).or_default().push(&source.text);
    }

    let mut effects = Vec::new();
    for (layer, sources) in by_layer {
        let cure =
            layer.map_or(OverlapCure::RemoveSource, |layer| overlap_cure(&sources, [inner, outer], &layer, machine));
        let paths = sources.into_iter().map(shown_value).collect();
        effects.push(ChangeEffect::Overlaps(JobOverlap { outer: outer.name.clone(), paths, cure }));
    }
    effects
}

/// The command that excludes these sources of `inner` from `outer` in the policy `layer`, if nothing is lost by it.
fn overlap_cure(
    sources: &[&str],
    [inner, outer]: [&EffectiveJob; 2],
    layer: &Selector,
    machine: &EffectivePolicy<'_>,
) -> OverlapCure {
    if !keeps_as_much(inner, outer, machine) {
        return OverlapCure::KeepBoth;
    }

    let mut words = if outer.name.is_main() { main_only_arguments() } else { Vec::new() };
    words.extend(sources.iter().map(|source| format!("exclude+={}", pattern_for_source(source))));
    OverlapCure::Exclude(set_command(Some(machine.fleet), layer, &outer.name, &words))
}

/// Whether `inner` is certain to store the same files as `outer`, at least as often and for at least as long.
fn keeps_as_much(inner: &EffectiveJob, outer: &EffectiveJob, machine: &EffectivePolicy<'_>) -> bool {
    let longest_gap = |job: &EffectiveJob| {
        let gap = job.values.backup_timetable(&machine.client.enrollment.client, TimeZone::UTC).longest_gap();
        gap.unwrap_or(Duration::MAX)
    };
    let [of_inner, of_outer] = [inner, outer].map(|job| KeepRules::of(&job.values));
    let has_periods = of_inner.periods.iter().zip(of_outer.periods).all(|(of_inner, of_outer)| *of_inner >= of_outer);
    let has_rules =
        !of_outer.is_off() && has_periods && of_inner.last >= of_outer.last && of_inner.within >= of_outer.within;

    // Without any rule, nothing expires.
    let keeps_as_long = of_inner.is_off() || has_rules;
    keeps_as_long && longest_gap(inner) <= longest_gap(outer) && !inner.layers.may_exclude_more_than(&outer.layers)
}

/// The complete rules of each named job that is new or whose rules change, as overrides of its retention.
pub(super) fn changed_retention(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<(String, String)> {
    let mut changed = Vec::new();
    for job in new.jobs.iter().filter(|job| !job.name.is_main()) {
        let rules = rules_of(job);
        if old.job(&job.name).is_none_or(|earlier| rules_of(earlier) != rules) {
            changed.extend(rules);
        }
    }
    changed
}

fn rules_of(job: &EffectiveJob) -> Vec<(String, String)> {
    let fields = FIELDS.iter().filter(|field| field.scope.allows_jobs() && keep_rules::depends_on(field.name));
    fields.map(|field| (JobKey::of(field.name, &job.name), job.resolved.texts(field.name).concat())).collect()
}
