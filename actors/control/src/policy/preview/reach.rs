//! Finds out whether a change reaches a machine, and which policy keeps a setting from it.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    job::JobName,
    path::{Path, PathBuf},
    record::{Layer, Selector, Setting, Value},
};

use super::{
    ChangeEffect, EffectivePolicy, PreviewFinding,
    warnings::{main_only_arguments, selector_argument, set_command},
};
use crate::policy::{
    FIELDS, FieldScope, JobKey, PolicyField, PolicyLayers, ResolvedItem, ResolvedSettings, SettingOrigin,
    jobs::MAIN_ONLY, shown_value,
};

/// The fields whose default behaves differently from the same value in a policy.
const DEPEND_ON_ORIGIN: [&str; 5] = ["sources", "exclude", "exclude_caches", "transfers", "verify_read"];

/// Edits of one field that do not reach a machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OverriddenEdits {
    /// The edits, as `policy set` takes them.
    pub settings: Vec<String>,
    /// The policy that overrides them.
    pub by: String,
    /// Whether it does so by a fixed setting.
    pub is_fixed: bool,
    /// The command that makes the same edits in that policy.
    pub cure: String,
}

impl EffectivePolicy<'_> {
    /// Whether the machine does anything differently under the `other` policies.
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        let has_main = self.job(&JobName::main()).is_some();
        let applies = |field: &PolicyField| has_main || field.scope != FieldScope::Job;
        let has_changed_job = self.jobs.iter().any(|job| match other.job(&job.name) {
            Some(other_job) => values_differ(&job.layers, &other_job.layers, |_| true),
            None => true,
        });
        let has_other_job = self.jobs.len() != other.jobs.len() || has_changed_job;
        has_other_job
            || self.discovery() != other.discovery()
            || values_differ(&self.layers, &other.layers, applies)
            || unknown_settings(&self.layers) != unknown_settings(&other.layers)
    }
}

/// Whether a field that `applies` accepts has different effective values, at the root or at any path with settings.
fn values_differ(one: &PolicyLayers, other: &PolicyLayers, applies: impl Fn(&PolicyField) -> bool) -> bool {
    let paths: BTreeSet<PathBuf> = one.paths().into_iter().chain(other.paths()).chain(["/".into()]).collect();
    paths.iter().any(|path| {
        let one = one.resolve_at(path);
        let other = other.resolve_at(path);
        FIELDS
            .iter()
            .filter(|field| applies(field))
            .any(|field| comparable_items(&one, field) != comparable_items(&other, field))
    })
}

/// The items of a field in a form that can be compared: the text, whether it is fixed, and whether it is a default of a
/// field in `DEPEND_ON_ORIGIN`. The policy that has set an item is left out.
fn comparable_items<'a>(resolved: &'a ResolvedSettings, field: &PolicyField) -> Vec<(&'a str, bool, bool)> {
    let is_default =
        |item: &ResolvedItem| item.origin == SettingOrigin::Default && DEPEND_ON_ORIGIN.contains(&field.name);
    resolved.items(field.name).iter().map(|item| (item.text.as_str(), item.fixed, is_default(item))).collect()
}

/// The settings that only a later release understands, which the machine may run.
fn unknown_settings(layers: &PolicyLayers) -> Vec<(&String, &Setting)> {
    let settings = layers.layers.iter().flat_map(|(_, layer)| sections(layer)).flat_map(|(_, settings)| settings);
    settings.filter(|(key, _)| PolicyField::named(JobKey::field_of(key)).is_none()).collect()
}

fn sections(layer: &Layer) -> impl Iterator<Item = (Option<&String>, &BTreeMap<String, Setting>)> {
    let of_paths = layer.paths.iter().map(|(path, settings)| (Some(path), settings));
    [(None, &layer.settings)].into_iter().chain(of_paths)
}

/// One edit of a field.
struct WrittenEdit<'a> {
    operator: &'static str,
    text: &'a str,
}

impl WrittenEdit<'_> {
    /// Whether the resolved field shows this edit: it lacks a removed item, or has any other.
    fn is_in_force(&self, resolved: &ResolvedSettings, field: &str) -> bool {
        let has_item = resolved.items(field).iter().any(|item| item.text == self.text);
        has_item == (self.operator != "-=")
    }
}

/// The edits that lead from one setting to another.
fn edits_between<'a>(old: Option<&'a Setting>, new: &'a Setting) -> Vec<WrittenEdit<'a>> {
    let (new_adds, new_removes) = match &new.value {
        Value::One(text) => return vec![WrittenEdit { operator: "=", text }],
        Value::List { add, remove, .. } => (add, remove),
    };
    let (old_adds, old_removes) = match old.map(|setting| &setting.value) {
        Some(Value::List { add, remove, .. }) => (&add[..], &remove[..]),
        _ => (&[][..], &[][..]),
    };

    let mut edits = Vec::new();
    for text in new_adds.iter().filter(|text| !old_adds.contains(text)) {
        edits.push(WrittenEdit { operator: "+=", text });
    }
    let no_longer_added = old_adds.iter().filter(|text| !new_adds.contains(text) && !new_removes.contains(text));
    let newly_removed = new_removes.iter().filter(|text| !old_removes.contains(text));
    for text in no_longer_added.chain(newly_removed) {
        edits.push(WrittenEdit { operator: "-=", text });
    }
    edits
}

/// The edits in a machine's policies that another of its policies overrides.
pub(super) fn overridden_findings(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<PreviewFinding> {
    let empty = Layer::default();
    let mut findings = Vec::new();
    for (selector, layer) in &new.layers.layers {
        let before = old.layers.layers.iter().find(|(of, _)| of == selector).map_or(&empty, |(_, layer)| layer);
        // The policy of a tag is not edited by giving the tag to a machine.
        if matches!(selector, Selector::Tag(tag) if !old.values.tags.contains(tag)) {
            continue;
        }
        for (path, settings) in sections(layer) {
            let earlier = sections(before).find(|(of, _)| *of == path).map(|(_, settings)| settings);
            for (key, setting) in settings {
                let earlier = earlier.and_then(|settings| settings.get(key));
                let Ok(key) = JobKey::parse(key) else { continue };
                if earlier != Some(setting) {
                    let origin = SettingOrigin::Policy(selector.clone(), path.cloned());
                    findings.extend(override_finding(new, &key, &origin, edits_between(earlier, setting)));
                }
            }
        }
    }
    findings
}

/// Whether a policy keeps this exclusion from the named jobs.
fn is_main_only(layers: &PolicyLayers, selector: &Selector, pattern: &str) -> bool {
    let mut own = layers.clone();
    own.layers.retain(|(other, _)| other == selector);
    own.resolve().items(MAIN_ONLY).iter().any(|item| item.text == pattern)
}

/// Reports those of the edits in the policy at `origin` that are not in force on a machine.
fn override_finding(
    machine: &EffectivePolicy<'_>,
    key: &JobKey<'_>,
    origin: &SettingOrigin,
    mut edits: Vec<WrittenEdit<'_>>,
) -> Option<PreviewFinding> {
    let SettingOrigin::Policy(selector, path) = origin else { return None };
    if !key.job.is_main() && machine.job(&key.job).is_none() {
        return None;
    }
    let resolve = |layers: &PolicyLayers| {
        let layers = layers.of_job(&key.job);
        path.as_ref().map_or_else(|| layers.resolve(), |path| layers.resolve_at(Path::new(path)))
    };
    let resolved = resolve(&machine.layers);
    edits.retain(|edit| !edit.is_in_force(&resolved, key.field));

    let ignored = resolved.unapplied.iter().find(|ignored| ignored.field == key.field && ignored.origin == *origin);
    let fixed_by = ignored.and_then(|ignored| ignored.fixed_by.as_ref());
    if fixed_by.is_none() {
        // A path of another system, for example, is not in force without the more specific policies either.
        let mut general = machine.layers.clone();
        general.layers.retain(|(other, _)| other <= selector);
        let general = resolve(&general);
        edits.retain(|edit| edit.is_in_force(&general, key.field));
    }
    let SettingOrigin::Policy(by, by_path) = fixed_by.unwrap_or_else(|| resolved.last_set_by(key.field)) else {
        return None;
    };
    if edits.is_empty() || (by, by_path) == (selector, path) {
        return None;
    }

    let word = |edit: &WrittenEdit<'_>| format!("{}{}{}", key.field, edit.operator, shown_value(edit.text));
    let settings: Vec<String> = edits.iter().map(word).collect();
    let mut arguments: Vec<String> = Vec::new();
    if let Some(path) = by_path {
        arguments.extend(["--path".into(), shown_value(path)]);
    } else if key.job.is_main()
        && key.field == "exclude"
        && edits.iter().any(|edit| is_main_only(&machine.layers, selector, edit.text))
    {
        arguments.extend(main_only_arguments());
    }
    arguments.extend(settings.iter().cloned());
    // The advice changes the job's own setting only if the overriding policy has one.
    let job_key = JobKey::of(key.field, &key.job);
    let has_job_setting =
        machine.layers.layers.iter().any(|(other, layer)| other == by && layer.settings.contains_key(&job_key));
    let job = if has_job_setting { key.job.clone() } else { JobName::main() };

    let fleet = Some(machine.fleet);
    let cure = set_command(fleet, by, &job, &arguments);
    let overridden = OverriddenEdits { settings, by: selector_argument(fleet, by), is_fixed: fixed_by.is_some(), cure };
    let named_job = if key.job.is_main() { None } else { Some(key.job.clone()) };
    Some(PreviewFinding { effect: ChangeEffect::Overridden(overridden), job: named_job })
}
