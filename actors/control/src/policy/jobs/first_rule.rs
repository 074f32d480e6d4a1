//! A job that has any retention rule of its own inherits none. An edit that gives it its first rule therefore also gives
//! it those that it has inherited so far.

use protocol::{job::JobName, record::Selector, wire::ClientStatus};

use super::{job_section, set_job_section};
use crate::policy::{
    FieldChange, Policies, PolicyLayers,
    keep_rules::{KeepRules, is_keep_field},
};

/// Copies the inherited rules into the policy `who`, if the change from `before` to `after` gives `job` its first rule
/// there. If that policy's machines have different rules, it takes the longest of each.
pub fn keep_inherited_rules(
    before: &Policies,
    after: &mut Policies,
    (who, job): (&Selector, &JobName),
    clients: &[ClientStatus],
) {
    let has_rule = |policies: &Policies| {
        policies.get(who).is_some_and(|layer| job_section(layer, job).settings.keys().any(|name| is_keep_field(name)))
    };
    if job.is_main() || has_rule(before) || !has_rule(after) {
        return;
    }

    let follows = |client: &&ClientStatus| {
        PolicyLayers::of(after, &client.enrollment).layers.iter().any(|(selector, _)| selector == who)
    };
    let machines = clients.iter().filter(follows).map(|client| PolicyLayers::of(before, &client.enrollment));
    let rules_of = |layers: PolicyLayers| KeepRules::of(&layers.of_job(job).resolve().values());
    let inherited = machines.map(rules_of).reduce(KeepRules::longest).unwrap_or_else(|| {
        let mut layers = Vec::from_iter(before.clone());
        layers.retain(|(selector, _)| selector == who || *selector == Selector::Cluster);
        rules_of(PolicyLayers { layers, ..PolicyLayers::default() })
    });

    let Some(layer) = after.get_mut(who) else { return };
    let mut section = job_section(layer, job);
    let mut texts = inherited.texts();
    texts.retain(|text| text.split_once('=').is_some_and(|(field, _)| !section.settings.contains_key(field)));
    let changes: Vec<FieldChange> = texts.iter().filter_map(|text| FieldChange::parse(text).ok()).collect();
    FieldChange::apply_all(&changes, &mut section, None, None);
    set_job_section(layer, job, section);
}
