//! Applies the review of patterns to the effective exclusions of each machine, and keeps what a change has caused.

use std::collections::{BTreeMap, BTreeSet};

use patterns::{ANY_NAME, DeadExceptions, PatternFinding, PatternReview, PatternUsage, Patterns};
use protocol::{
    job::JobName,
    path::Path,
    record::{Layer, Selector, Value},
    system::System,
};

use super::{
    FleetFacts,
    warnings::{main_only_arguments, set_command},
};
use crate::policy::source_text::covers;
use crate::policy::{PolicyLayers, ResolvedItem, ResolvedSettings, SettingOrigin, jobs::MAIN_ONLY};

const EXCLUDE_FIELD: &str = "exclude";

/// One effective list of exclusions: that of a machine, of one of its jobs, or of one of its paths.
struct ExclusionList {
    job: JobName,
    section: Option<String>,
    resolved: ResolvedSettings,
}

/// The findings for each set of patterns, sources and case rule. Most machines of a fleet have the same.
type ReviewCache = BTreeMap<(Vec<String>, Vec<String>, bool), Vec<PatternFinding>>;

/// The warnings for machines that are given by their layers before and after a change.
pub(super) fn warnings<'a>(
    machines: impl Iterator<Item = &'a [PolicyLayers; 2]>,
    fleet: Option<&FleetFacts<'_>>,
) -> Vec<String> {
    let mut cache = ReviewCache::new();
    let mut warnings = BTreeSet::new();
    for [old, new] in machines.filter(|[old, new]| old != new) {
        let old_findings = findings(old, fleet, &mut cache);
        let new_findings = findings(new, fleet, &mut cache);
        warnings.extend(
            new_findings.into_iter().filter(|(finding, _)| !old_findings.contains_key(finding)).map(|(_, text)| text),
        );
        warnings.extend(displaced_patterns(old, new).map(|finding| finding.to_string()));
    }
    warnings.into_iter().collect()
}

/// The pattern that excludes the whole content of a source, if the layers have one.
pub(super) fn pattern_emptying_source(layers: &PolicyLayers, source: &str) -> Option<String> {
    // Compiling takes too long for each machine of a fleet, so only the patterns that can matter are compiled.
    let depth = source.split_terminator('/').count();
    let may_match_all = |pattern: &String| {
        let ends_with_any_name = matches!(pattern.rsplit('/').next(), Some("*" | "**"));
        ends_with_any_name && (pattern.contains("**") || pattern.matches('/').count() <= depth)
    };
    let mut texts = layers.resolve_at(Path::new(source)).values().exclude;
    texts.retain(|pattern| pattern.starts_with('!') || may_match_all(pattern));
    if texts.last().is_none_or(|last| last.starts_with('!')) {
        return None;
    }

    let patterns = Patterns::parse(&texts, layers.system.ignores_case()).ok()?;
    let example = source.replace('*', ANY_NAME);
    let review = PatternReview::new(&patterns, PatternUsage::Policy, Path::new("/"));
    review.pattern_that_empties(Path::new(&example)).map(|pattern| pattern.text.clone())
}

/// The findings for one machine, each with its wording.
fn findings(
    layers: &PolicyLayers,
    fleet: Option<&FleetFacts<'_>>,
    cache: &mut ReviewCache,
) -> BTreeMap<PatternFinding, String> {
    let mut wordings = BTreeMap::new();
    let mut sources = Vec::new();
    let mut lists = vec![ExclusionList { job: JobName::main(), section: None, resolved: layers.resolve() }];
    for job in layers.jobs() {
        let resolved = job.layers.resolve();
        for source in resolved.texts("sources") {
            if let Some(pattern) = pattern_emptying_source(&job.layers, &source) {
                let finding = PatternFinding::LeavesNothing { pattern, directory: crate::policy::shown_value(&source) };
                wordings.insert(finding.clone(), finding.to_string());
            }
            sources.push(source);
        }
        lists.push(ExclusionList { job: job.name, section: None, resolved });
    }
    for path in layers.paths() {
        let section = Some(path.to_string_lossy().into_owned());
        lists.push(ExclusionList { job: JobName::main(), section, resolved: layers.resolve_at(&path) });
    }

    // The machine's list comes first, so that a mistake which the others inherit is corrected there.
    for list in lists {
        let starts = list.section.clone().map_or_else(|| sources.clone(), |section| vec![section]);
        let key = (list.resolved.values().exclude, starts, layers.system.ignores_case());
        for finding in cache.entry(key).or_insert_with_key(|(texts, starts, _)| review(texts, starts, layers.system)) {
            wordings.entry(finding.clone()).or_insert_with(|| list.describe_finding(finding, fleet));
        }
    }
    wordings
}

/// Reviews a list that applies below the directories `starts`, which may have wildcards.
fn review(texts: &[String], starts: &[String], system: System) -> Vec<PatternFinding> {
    if !texts.iter().any(|text| text.starts_with('!')) {
        return Vec::new();
    }
    // A change with a malformed pattern is refused.
    let Ok(patterns) = Patterns::parse(texts, system.ignores_case()) else { return Vec::new() };
    let is_source = |path: &Path| {
        let path = path.to_string_lossy();
        let depth = path.split_terminator('/').count();
        starts.iter().any(|start| start.split_terminator('/').count() == depth && covers(start, &path, system))
    };
    PatternReview { is_source: &is_source, ..PatternReview::new(&patterns, PatternUsage::Policy, Path::new("/")) }
        .findings()
}

impl ExclusionList {
    fn describe_finding(&self, finding: &PatternFinding, fleet: Option<&FleetFacts<'_>>) -> String {
        match finding {
            PatternFinding::DeadExceptions(dead) => format!("{} {}", dead.problem(), self.advice(dead, fleet)),
            other => other.to_string(),
        }
    }

    /// The command that corrects the list. Adding a pattern again moves it to the end.
    fn advice(&self, dead: &DeadExceptions, fleet: Option<&FleetFacts<'_>>) -> String {
        let items = self.resolved.items(EXCLUDE_FIELD);
        let compiled = self.resolved.values().exclude;
        let item = |pattern: &String| {
            let position = compiled.iter().position(|text| text == pattern)?;
            items.get(position)
        };
        let written = |pattern: &String| item(pattern).map_or_else(|| pattern.clone(), |item| item.text.clone());
        if item(&dead.exclusion).is_some_and(|item| item.fixed) {
            return "That exclusion is fixed. To back up a path in spite of it, add the path to the sources.".into();
        }

        let involved = dead.exceptions.iter().chain([&dead.exclusion]).filter_map(item);
        let selector = involved.filter_map(selector_of).max().unwrap_or(&Selector::Cluster);
        let mut words: Vec<String> = Vec::new();
        if let Some(path) = &self.section {
            words.extend(["--path".into(), path.clone()]);
        } else if self.resolved.texts(MAIN_ONLY).contains(&written(&dead.exclusion)) {
            words.extend(main_only_arguments());
        }
        if dead.is_replaced {
            words.push(format!("{EXCLUDE_FIELD}-={}", written(&dead.exclusion)));
        }
        words.extend(dead.correction().iter().map(|pattern| format!("{EXCLUDE_FIELD}+={}", written(pattern))));
        format!("To correct that, run {}.", set_command(fleet, selector, &self.job, &words))
    }
}

fn selector_of(item: &ResolvedItem) -> Option<&Selector> {
    match &item.origin {
        SettingOrigin::Policy(selector, _) => Some(selector),
        SettingOrigin::Default | SettingOrigin::Token => None,
    }
}

/// The inherited patterns that a machine loses because a policy has begun to replace the list with its own.
fn displaced_patterns(old: &PolicyLayers, new: &PolicyLayers) -> Option<PatternFinding> {
    let replaces = |layer: &Layer| {
        let value = layer.settings.get(EXCLUDE_FIELD).map(|setting| &setting.value);
        matches!(value, Some(Value::List { replace: true, add, .. }) if !add.is_empty())
    };
    let (selector, _) = new.layers.iter().rfind(|(_, layer)| replaces(layer))?;
    if old.layers.iter().any(|(other, layer)| other == selector && replaces(layer)) {
        return None;
    }

    let remaining = new.resolve().texts(EXCLUDE_FIELD);
    let resolved = old.resolve();
    let inherited = resolved.items(EXCLUDE_FIELD).iter().filter(|item| selector_of(item) < Some(selector));
    // The patterns that an admin has written come first, because the sentence names only a few.
    let patterns: Vec<String> =
        inherited.rev().map(|item| item.text.clone()).filter(|pattern| !remaining.contains(pattern)).collect();
    (!patterns.is_empty()).then_some(PatternFinding::Displaced { patterns })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::FieldChange;

    /// A machine with the source `/src`, and with these settings for the cluster and for its tag.
    fn machine(cluster: &str, tag: &str) -> PolicyLayers {
        let layer = |settings: &str| {
            let changes: Vec<FieldChange> =
                settings.split_whitespace().map(|text| FieldChange::parse(text).unwrap()).collect();
            let mut layer = Layer::default();
            FieldChange::apply_all(&changes, &mut layer, None, None);
            layer
        };
        let cluster = layer(&format!("sources=/src {cluster}"));
        PolicyLayers {
            layers: vec![(Selector::Cluster, cluster), (Selector::Tag("a".into()), layer(tag))],
            ..PolicyLayers::default()
        }
    }

    fn warned(old: PolicyLayers, new: PolicyLayers) -> Vec<String> {
        warnings([[old, new]].iter(), None)
    }

    #[test]
    fn dead_exception_is_named_once_with_a_command_that_corrects_it() {
        let cluster = "exclude+=/src/v";
        let tag = "exclude+=!/src/v/a";
        let [warning] = &warned(machine(cluster, ""), machine(cluster, tag))[..] else { panic!() };
        let (_, settings) = warning.trim_end_matches("`.").split_once("`nuthatch policy set tag:a ").unwrap();
        let corrected = machine(cluster, &format!("{tag} {}", settings.replace(['\'', '"'], "")));
        assert!(
            corrected.resolve().texts(EXCLUDE_FIELD).ends_with(&["/src/v/*".into(), "!/src/v/a".into()]),
            "{warning}"
        );
        assert_eq!(warned(machine("", ""), corrected), [""; 0]);
        assert_eq!(warned(machine(cluster, tag), machine(cluster, &format!("{tag} nice=1"))), [""; 0]);
    }

    #[test]
    fn emptied_sources_and_displaced_patterns_are_named() {
        let emptied = warned(machine("", ""), machine("", "sources+=/home/*/doc exclude+=/home/*/doc/*"));
        assert_eq!(emptied, ["The pattern '/home/*/doc/*' leaves nothing of /home/*/doc."]);

        let displaced = warned(machine("exclude+=*.iso", ""), machine("exclude+=*.iso", "exclude=*.tmp"));
        assert!(displaced.concat().contains("which drops '*.iso', "), "{displaced:?}");
        assert_eq!(warned(machine("", ""), machine("", "exclude=")), [""; 0]);
    }
}
