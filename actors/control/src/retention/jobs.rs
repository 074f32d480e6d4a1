//! The retention rules of each of a machine's jobs.
//!
//! Invariant: a series whose job is not in the policy has no rules, so none of its snapshots expires. Which jobs a policy
//! has does not depend on the system that the client reports.

use std::collections::BTreeMap;

use protocol::{
    ids::SeriesId,
    job::{JobId, JobName},
    system::System,
};

use super::{HOLDS_FIELD, KeepRules};
use crate::policy::{self, JobKey, PolicyLayers, Values};

/// The rules of all jobs of one machine.
#[derive(Debug, Clone)]
pub struct RetentionByJob(BTreeMap<Option<JobId>, JobRetention>);

#[derive(Debug, Clone)]
struct JobRetention {
    job: JobName,
    keep: KeepRules,
    wants_holds: bool,
}

impl RetentionByJob {
    /// The rules of a policy. `main` has them even if it is off, because backups of named paths belong to it.
    pub fn of(layers: &PolicyLayers) -> Self {
        Self::from_values(values_by_job(layers))
    }

    /// The same with other values for some fields. A key is `FIELD` for `main`, or `FIELD@JOB`.
    pub(super) fn with_overrides(layers: &PolicyLayers, overrides: &[&(String, String)]) -> Result<Self, String> {
        let mut all = values_by_job(layers);
        for (key, _) in overrides {
            let job = JobKey::parse(key)?.job;
            all.entry(job).or_insert_with_key(|job| layers.of_job(job).resolve().values());
        }
        for (key, text) in overrides {
            let JobKey { field, job } = JobKey::parse(key)?;
            // The preview of a release of the holds turns them off, and a release ends those of all jobs.
            let is_for_all = field == "time_zone" || (key == HOLDS_FIELD && text == "false");
            for (_, values) in all.iter_mut().filter(|(name, _)| **name == job || is_for_all) {
                policy::override_value(values, field, text)?;
            }
        }
        Ok(Self::from_values(all))
    }

    fn from_values(all: BTreeMap<JobName, Values>) -> Self {
        let rules = |(job, values): (JobName, Values)| {
            (job.id(), JobRetention { job, keep: KeepRules::of(&values), wants_holds: values.retention_holds })
        };
        Self(all.into_iter().map(rules).collect())
    }

    /// The rules of a series, unless its job is not in the policy.
    pub fn rules_of(&self, series: &SeriesId) -> Option<&KeepRules> {
        self.0.get(&series.job()).map(|rules| &rules.keep)
    }

    /// Whether no job has a rule. Then nothing expires.
    pub fn is_off(&self) -> bool {
        self.0.values().all(|rules| rules.keep.is_off())
    }

    /// The jobs that ask for holds.
    pub fn jobs_with_holds(&self) -> Vec<Option<JobId>> {
        self.0.iter().filter(|(_, rules)| rules.wants_holds).map(|(job, _)| *job).collect()
    }

    /// The rules that are set: those of `main` as `field=value`, and then the others as `field@job=value`.
    pub fn texts(&self) -> Vec<String> {
        let mut all: Vec<&JobRetention> = self.0.values().collect();
        all.sort_by_key(|rules| (!rules.job.is_main(), &rules.job));
        let mut texts = Vec::new();
        for rules in all {
            for text in rules.keep.texts() {
                let (field, value) = text.split_once('=').unwrap_or_default();
                texts.push(format!("{}={value}", JobKey::of(field, &rules.job)));
            }
        }
        texts
    }
}

fn values_by_job(layers: &PolicyLayers) -> BTreeMap<JobName, Values> {
    let mut all = BTreeMap::from([(JobName::main(), layers.resolve().values())]);
    if layers.layers.iter().all(|(_, layer)| JobKey::jobs_in(layer).is_empty()) {
        return all;
    }
    for system in [System::Linux, System::Windows, System::MacOs] {
        let jobs = PolicyLayers { system, ..layers.clone() }.named_jobs();
        all.extend(jobs.into_iter().map(|job| (job.name, job.values)));
    }
    all
}

#[cfg(test)]
mod tests {
    use protocol::record::Selector;

    use super::*;
    use crate::testing::layer_with_jobs;

    #[test]
    fn preview_without_holds_has_none_in_any_job() {
        let layer = layer_with_jobs(&["keep_last=1", "sources@db=/dumps"]);
        let layers = PolicyLayers { layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() };
        assert_eq!(RetentionByJob::of(&layers).jobs_with_holds().len(), 2);
        let released = RetentionByJob::with_overrides(&layers, &[&(HOLDS_FIELD.into(), "false".into())]).unwrap();
        assert_eq!(released.jobs_with_holds(), []);
    }
}
