//! Jobs: the parts of a machine's backups that have their own sources, schedule, retention and lateness.
//!
//! A job's setting is stored in an ordinary layer under the key `FIELD@JOB`.
//! The plain settings are the job `main`.
//!
//! Invariant: a machine has a named job only if the job has sources there, or a manual schedule of its own. The settings
//! of any other job have no effect, so what remains of a removed job expires nothing.

mod first_rule;
mod main_only;
mod refusals;
mod section;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use protocol::{
    job::JobName,
    limits,
    record::{Layer, Selector, Setting, Value},
};

pub use self::{
    first_rule::keep_inherited_rules,
    main_only::keep_new_exclusions_to_main,
    refusals::{check_job_limits, check_job_names},
    section::{job_section, set_job_section, split_preset_for_job},
};
pub(super) use self::{
    main_only::{MAIN_ONLY, update_main_only},
    refusals::{changed_jobs, check_job_count},
};
use super::{PolicyLayers, Values, keep_rules::is_keep_field};

const SEPARATOR: char = '@';
/// The fields that describe the machine's own sources. A job never inherits them.
const UNINHERITED_FIELDS: [&str; 5] = ["sources", "wait_for", "before", "after", "after_upload"];

/// The key under which a layer stores a setting of a named job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobKey<'a> {
    /// The field's name.
    pub field: &'a str,
    /// The job.
    pub job: JobName,
}

impl<'a> JobKey<'a> {
    /// The key of a field in a job. For `main`, it is the field's name.
    pub fn of(field: &str, job: &JobName) -> String {
        if job.is_main() { field.into() } else { format!("{field}{SEPARATOR}{job}") }
    }

    /// Whether a key is meant for a named job.
    pub fn is_of_named_job(key: &str) -> bool {
        key.contains(SEPARATOR)
    }

    /// Splits a key. A plain field's name is a key of `main`.
    pub fn parse(key: &'a str) -> Result<Self, String> {
        let Some((field, job)) = key.split_once(SEPARATOR) else {
            return Ok(Self { field: key, job: JobName::main() });
        };
        let job: JobName = job.parse()?;
        if job.is_main() {
            return Err("the job main has the machine's plain settings: set them without a job".into());
        }
        Ok(Self { field, job })
    }

    /// The field in a key, whichever job it is of.
    pub fn field_of(key: &str) -> &str {
        key.split_once(SEPARATOR).map_or(key, |(field, _)| field)
    }

    /// The words that precede a setting of this key for a person. A plain setting has none.
    pub fn label(key: &str) -> String {
        key.split_once(SEPARATOR).map(|(_, job)| format!("job {job}: ")).unwrap_or_default()
    }

    /// The named jobs for which a layer has settings.
    pub fn jobs_in(layer: &Layer) -> BTreeSet<JobName> {
        let keys = layer.settings.keys().filter(|key| Self::is_of_named_job(key));
        keys.filter_map(|key| Some(JobKey::parse(key).ok()?.job)).collect()
    }
}

/// One job of one machine.
#[derive(Debug, Clone)]
pub struct PolicyJob {
    /// Its name.
    pub name: JobName,
    /// Its layers, which resolve like those of a machine.
    pub layers: PolicyLayers,
    /// Its effective values.
    pub values: Values,
}

impl PolicyJob {
    /// Whether it is a named job that only `backup --job` or an order starts. Every such run is a run of the job.
    pub fn is_run_by_hand(&self) -> bool {
        !self.name.is_main() && self.values.schedule.is_manual()
    }

    /// Whether only `backup --job` with paths or a stream can run it.
    pub fn needs_sources(&self) -> bool {
        !self.name.is_main() && self.values.sources.is_empty()
    }
}

impl PolicyLayers {
    /// The machine's jobs. `main` comes first, unless it has no sources and another job exists. If layers add up to too
    /// many jobs, those with the last names are left out.
    pub fn jobs(&self) -> Vec<PolicyJob> {
        let mut jobs = self.named_jobs();
        jobs.truncate(limits::JOBS_MAX);
        let main = self.resolve_job(JobName::main());
        if jobs.is_empty() || !main.values.sources.is_empty() {
            jobs.insert(0, main);
        }
        jobs
    }

    /// The machine's job of this name.
    pub fn job(&self, name: &JobName) -> Option<PolicyJob> {
        self.jobs().into_iter().find(|job| job.name == *name)
    }

    /// The machine's named jobs, also those beyond the limit.
    pub fn named_jobs(&self) -> Vec<PolicyJob> {
        let names: BTreeSet<JobName> = self.layers.iter().flat_map(|(_, layer)| JobKey::jobs_in(layer)).collect();
        let has_schedule = |job: &PolicyJob| self.keys().any(|key| *key == JobKey::of("schedule", &job.name));
        let exists = |job: &PolicyJob| !job.needs_sources() || (job.values.schedule.is_manual() && has_schedule(job));
        names.into_iter().map(|name| self.resolve_job(name)).filter(exists).collect()
    }

    /// The layers of a job: what it inherits from the machine, and then its own settings. The job need not exist.
    pub fn of_job(&self, job: &JobName) -> Self {
        if job.is_main() {
            return self.clone();
        }
        let own: Vec<(Selector, Layer)> =
            self.layers.iter().map(|(selector, layer)| (selector.clone(), own_settings(layer, job))).collect();
        let own_fields = || own.iter().flat_map(|(_, layer)| layer.settings.keys());
        // Otherwise a job that is to keep two days would also keep the machine's three years.
        let has_retention = own_fields().any(|name| is_keep_field(name));
        // The machine's lateness fits the machine's schedule.
        let has_schedule = own_fields().any(|name| name == "schedule");
        let is_inherited = |name: &str, setting: &Setting| {
            let is_replaced = (has_schedule && name == "overdue") || (has_retention && is_keep_field(name));
            !JobKey::is_of_named_job(name) && !UNINHERITED_FIELDS.contains(&name) && (setting.fixed || !is_replaced)
        };

        let mut layers = vec![(Selector::Cluster, without_default_sources())];
        for (selector, layer) in &self.layers {
            let mut inherited = main_only::inherited_by_jobs(layer);
            inherited.settings.retain(|name, setting| is_inherited(name, setting));
            layers.push((selector.clone(), inherited));
        }
        layers.extend(own);
        Self { layers, token_tags: self.token_tags.clone(), system: self.system }
    }

    fn resolve_job(&self, name: JobName) -> PolicyJob {
        let layers = self.of_job(&name);
        PolicyJob { name, values: layers.resolve().values(), layers }
    }

    fn keys(&self) -> impl Iterator<Item = &String> {
        self.layers.iter().flat_map(|(_, layer)| layer.settings.keys())
    }
}

/// A layer's settings of one job, under the names of their fields. Fields of the whole machine are left out.
fn own_settings(layer: &Layer, job: &JobName) -> Layer {
    let mut own = job_section(layer, job);
    own.settings.retain(|name, _| super::PolicyField::named(name).is_none_or(|field| field.scope.allows_jobs()));
    own
}

fn without_default_sources() -> Layer {
    let nothing = Value::List { replace: true, remove: Vec::new(), add: Vec::new() };
    let mut layer = Layer::default();
    layer.settings.insert("sources".into(), Setting { value: nothing, fixed: false });
    layer
}
