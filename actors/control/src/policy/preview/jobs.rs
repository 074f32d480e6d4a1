//! The effects of a policy change on the jobs of one machine.

use std::collections::BTreeMap;

use protocol::{job::JobName, record::Selector};

use super::{
    Effect, Effective, EffectiveJob, Finding, Fleet, Obstacle,
    coverage::{covers, exclusion},
    warnings::set_command,
};
use crate::{
    policy::{FIELDS, Item, JobKey, Origin, shown_value, values::has_wildcard},
    retention::{self, Keep},
};

/// Sources of one job that another job backs up too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Overlap {
    /// The job whose sources contain them.
    pub outer: JobName,
    /// The sources.
    pub paths: Vec<String>,
    /// The commands that exclude them from `outer`. No pattern can exclude a path that both jobs name as a source.
    pub cure: Option<String>,
}

/// Compares the jobs before and after a change. On a machine without named jobs, no finding names a job.
pub(super) fn findings(old: &Effective<'_>, new: &Effective<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for job in &new.jobs {
        let name = new.has_named_jobs().then(|| job.name.clone());
        found.extend(effects_on(job, old, new).into_iter().map(|effect| Finding { effect, job: name.clone() }));
    }
    for job in old.jobs.iter().filter(|job| new.job(&job.name).is_none()) {
        found.push(Finding { effect: Effect::RemovesJob, job: Some(job.name.clone()) });
    }
    found
}

/// The effects of a change on one job of the `new` policy: new obstacles, changed settings or the job's creation, and
/// sources that another job has begun to back up too.
fn effects_on(job: &EffectiveJob, old: &Effective<'_>, new: &Effective<'_>) -> Vec<Effect> {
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
        effects.retain(|effect| {
            !(is_manual && matches!(effect, Effect::Stops(Obstacle::NoSources | Obstacle::NoSchedule)))
        });
        effects
            .push(Effect::AddsJob { schedule: job.values.schedule.text().into(), keep: Keep::of(&job.values).texts() });
    }

    for outer in new.jobs.iter().filter(|outer| outer.name != job.name) {
        let existing = earlier.zip(old.job(&outer.name)).map(|(inner, outer)| shared_sources(inner, outer));
        let mut shared = shared_sources(job, outer);
        shared.retain(|source| existing.iter().flatten().all(|known| known.text != source.text));
        effects.extend(overlaps(&shared, job, outer, new));
    }
    effects
}

/// The effective settings of a named job that change, also those that it inherits. A list is only named.
fn changed_settings(old: &EffectiveJob, new: &EffectiveJob) -> Option<Effect> {
    let mut settings = Vec::new();
    for field in FIELDS.iter().filter(|field| field.scope.allows_jobs()) {
        let texts = new.resolved.texts(field.name);
        if texts == old.resolved.texts(field.name) {
            continue;
        }
        settings.push(if field.is_list { field.name.into() } else { format!("{}={}", field.name, texts.concat()) });
    }
    (!new.name.is_main() && !settings.is_empty()).then_some(Effect::ChangesJob(settings))
}

/// The sources of a job that a new exclusion names in vain.
fn excluded_sources(old: &EffectiveJob, new: &EffectiveJob, machine: &Effective<'_>) -> Vec<Effect> {
    let known = old.resolved.texts("exclude");
    let of_machine = machine.resolved.texts("exclude");
    let main = machine.job(&JobName::main()).filter(|_| !new.name.is_main());

    let mut effects = Vec::new();
    for pattern in new.resolved.items("exclude").iter().filter(|pattern| !known.contains(&pattern.text)) {
        let Origin::Policy(pattern_layer, _) = &pattern.origin else { continue };
        // The matches of a wildcard can be excluded.
        let is_named = |source: &&Item| {
            let wanted = pattern.text.trim_end_matches('/');
            !has_wildcard(&source.text) && (source.text == wanted || exclusion(&source.text) == wanted)
        };
        let Some(source) = new.sources().iter().find(is_named) else { continue };
        // Such an exclusion is meant for main, and a named job only inherits it.
        if of_machine.contains(&pattern.text) && main.is_some_and(|main| main.covers(&source.text)) {
            continue;
        }

        // A more general policy cannot remove the source.
        let layer = match &source.origin {
            Origin::Policy(source_layer, _) => source_layer.max(pattern_layer).clone(),
            Origin::Default => pattern_layer.clone(),
            Origin::Token => Selector::Client(machine.client.enrollment.client),
        };
        let path = shown_value(&source.text);
        let can_remove = new.name.is_main() || new.sources().len() > 1;
        let cure =
            can_remove.then(|| set_command(Some(machine.fleet), &layer, &new.name, &[format!("sources-={path}")]));
        effects.push(Effect::ExcludesSource { path, cure });
    }
    effects
}

/// The sources of `inner` that `outer` backs up too. A source that both jobs name is reported only once: for the job
/// that sorts later, with `main` first.
fn shared_sources<'a>(inner: &'a EffectiveJob, outer: &EffectiveJob) -> Vec<&'a Item> {
    let is_inner_later = outer.name.is_main() || (!inner.name.is_main() && outer.name < inner.name);
    let is_shared =
        |source: &&Item| outer.reaches(&source.text) && (is_inner_later || !names_source(outer, &source.text));
    inner.sources().iter().filter(is_shared).collect()
}

/// Whether `path` is itself one of the job's sources or matches one, as opposed to lying below one.
fn names_source(job: &EffectiveJob, path: &str) -> bool {
    let depth = |path: &str| path.split_terminator('/').count();
    let is_same = |source: &Item| depth(&source.text) == depth(path) && covers(&source.text, path, job.layers.system);
    job.sources().iter().any(is_same)
}

/// Groups the `shared` sources by the layer that names them, and gives each group the command that excludes it from
/// `outer`. In that layer, the exclusion applies only to machines on which `inner` backs the source up.
fn overlaps(shared: &[&Item], inner: &EffectiveJob, outer: &EffectiveJob, machine: &Effective<'_>) -> Vec<Effect> {
    let mut by_layer = BTreeMap::<Option<Selector>, Vec<&str>>::new();
    for source in shared {
        let layer = match &source.origin {
            _ if names_source(outer, &source.text) => None,
            Origin::Policy(selector, _) => Some(selector.clone()),
            Origin::Default | Origin::Token => Some(Selector::Client(machine.client.enrollment.client)),
        };
        by_layer.entry(layer).or_default().push(&source.text);
    }

    let mut effects = Vec::new();
    for (layer, sources) in by_layer {
        let cure = layer.map(|layer| cure(&sources, [&inner.name, &outer.name], &layer, machine.fleet));
        let paths = sources.into_iter().map(shown_value).collect();
        effects.push(Effect::Overlaps(Overlap { outer: outer.name.clone(), paths, cure }));
    }
    effects
}

/// The commands that exclude these sources of the job `inner` from the job `outer`, in the policy `layer`.
fn cure(sources: &[&str], [inner, outer]: [&JobName; 2], layer: &Selector, fleet: &Fleet<'_>) -> String {
    let command = |job: &JobName, operator: &str, sources: &[&str]| {
        let settings = sources.iter().map(|source| format!("exclude{operator}{}", exclusion(source)));
        set_command(Some(fleet), layer, job, &Vec::from_iter(settings))
    };
    let exclude = command(outer, "+=", sources);
    // Every job inherits the exclusions of main. They spare a source that is named, but not the matches of a wildcard.
    let wildcards: Vec<&str> = sources.iter().copied().filter(|source| has_wildcard(source)).collect();
    if !outer.is_main() || wildcards.is_empty() {
        return exclude;
    }
    format!("{} and then {exclude}", command(inner, "-=", &wildcards))
}

/// The complete rules of each named job that is new or whose rules change, as overrides of its retention.
pub(super) fn changed_retention(old: &Effective<'_>, new: &Effective<'_>) -> Vec<(String, String)> {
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
    let fields = FIELDS.iter().filter(|field| field.scope.allows_jobs() && retention::depends_on(field.name));
    fields.map(|field| (JobKey::of(field.name, &job.name), job.resolved.texts(field.name).concat())).collect()
}
