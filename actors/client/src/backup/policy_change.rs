//! Decides whether a new policy makes a running backup select other files.
//!
//! Invariant: a change that cannot affect the backup's sources is no change, so it disturbs neither walk nor hooks.

use std::collections::BTreeSet;

use control::policy::PolicyLayers;
use protocol::path::PathBuf;
use repo::BackupRules;

use crate::{BackupRequest, policy};

/// A change of the files that a backup selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyChange {
    /// The sources are the same, so the work of the hooks stands.
    Exclusions,
    /// The hooks must run again, because they prepare the sources.
    Sources,
}

impl PolicyChange {
    /// Compares two policies of a run, for a request whose sources are known. Returns `None` if both select the same
    /// files.
    pub fn between(before: &PolicyLayers, after: &PolicyLayers, request: &BackupRequest) -> Option<Self> {
        if before == after || request.stream.is_some() {
            return None;
        }
        let has_policy_sources = request.rules.series_names.is_some();
        let policy_sources =
            |layers: &PolicyLayers| -> BTreeSet<PathBuf> { layers.resolve().values().sources.into_iter().collect() };
        let has_other_sources =
            policy_sources(before) != policy_sources(after) || before.discovery() != after.discovery();
        if has_policy_sources && has_other_sources {
            return Some(Self::Sources);
        }

        let mut sources: BTreeSet<PathBuf> = request.sources.iter().cloned().collect();
        sources.extend(request.rules.aliases.iter().map(|(_, link)| link.clone()));
        if has_policy_sources {
            // An exclusion may have kept a match of a wildcard from becoming a source.
            sources.extend(policy_sources(before));
        }
        // No rule applies within a device.
        sources.retain(|source| !request.rules.device_sources.contains(source));
        let sources: Vec<Vec<String>> = sources.iter().map(|path| literal_names(&path.to_string_lossy())).collect();
        (relevant_exclusions(before, &sources) != relevant_exclusions(after, &sources)).then_some(Self::Exclusions)
    }
}

/// The rules that can exclude something in these sources.
fn relevant_exclusions(layers: &PolicyLayers, sources: &[Vec<String>]) -> Vec<(PathBuf, BackupRules)> {
    let touches_source = |path: &str| {
        let names = literal_names(path);
        sources.iter().any(|source| source.starts_with(&names) || names.starts_with(source))
    };
    let can_match = |pattern: &String| {
        let pattern = pattern.strip_prefix('!').unwrap_or(pattern);
        !pattern.starts_with('/') || touches_source(pattern)
    };

    let mut sections = policy::path_rules(layers, |resolved| resolved);
    sections.retain(|(path, _)| touches_source(&path.to_string_lossy()));
    for (_, rules) in &mut sections {
        rules.patterns.retain(can_match);
        rules.overriding_patterns.retain(can_match);
        rules.always_read.clear();
        rules.allow_inconsistent.clear();
    }
    sections
}

/// The names in a path up to its first wildcard. They are in lower case, because some systems ignore the case.
fn literal_names(path: &str) -> Vec<String> {
    let names = path.split('/').filter(|name| !name.is_empty());
    let is_literal = |name: &&str| !name.contains(['*', '?', '[', '{', '\\']);
    names.take_while(is_literal).map(|name| name.trim_end().to_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use control::policy::FieldChange;
    use protocol::record::{Layer, Selector};

    use super::{PolicyChange::*, *};

    /// The effect of one change, in the section of a path or outside all sections.
    fn effect(request: &BackupRequest, section: Option<&str>, change: &str) -> Option<PolicyChange> {
        let layers = |layer: &Layer| PolicyLayers {
            layers: vec![(Selector::Cluster, layer.clone())],
            ..PolicyLayers::default()
        };
        let mut layer = Layer::default();
        let settings = ["sources=/home/ada", "sources+=/srv/*/data", "exclude+=*.tmp"];
        FieldChange::apply_all(&settings.map(|text| FieldChange::parse(text).unwrap()), &mut layer, None, None);
        let before = layers(&layer);
        FieldChange::apply_all(&[FieldChange::parse(change).unwrap()], &mut layer, section, None);
        PolicyChange::between(&before, &layers(&layer), request)
    }

    #[test]
    fn only_a_change_that_can_reach_the_sources_counts() {
        let named = BackupRequest { sources: vec!["/home/ada".into()], ..BackupRequest::by_policy("host".into()) };
        let mut by_policy = named.clone();
        by_policy.rules.series_names = Some(Vec::new());
        for (section, change, of_policy, of_named) in [
            (None, "keep_last=3", None, None),
            (None, "bandwidth=1MB", None, None),
            (None, "before+=stop", None, None),
            (None, "always_read+=*.db", None, None),
            (None, "exclude+=/home/bob/videos", None, None),
            (Some("/var"), "exclude+=*.iso", None, None),
            (None, "exclude+=*.iso", Some(Exclusions), Some(Exclusions)),
            (None, "exclude+=/home/*/videos", Some(Exclusions), Some(Exclusions)),
            (None, "exclude+=!/home/ada/keep.tmp", Some(Exclusions), Some(Exclusions)),
            (Some("/home"), "largest_file=1GB", Some(Exclusions), Some(Exclusions)),
            (None, "exclude+=/srv/shop", Some(Exclusions), None),
            (None, "sources+=/etc", Some(Sources), None),
        ] {
            assert_eq!(effect(&by_policy, section, change), of_policy, "{change}");
            assert_eq!(effect(&named, section, change), of_named, "{change} with named paths");
        }

        let mut device = named.clone();
        device.rules.device_sources = named.sources;
        assert_eq!(effect(&device, None, "exclude+=*.iso"), None);
    }
}
