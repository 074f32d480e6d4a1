//! Refuses changes of the policies that name a job wrongly, or that give a machine too many jobs.
//!
//! Invariant: only what a change adds is refused, so any state of the policies can be repaired.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    job::JobName,
    limits::JOBS_MAX,
    record::{Layer, Selector, Value},
    wire::ClientStatus,
};

use super::JobKey;
use crate::{
    policy::{Policies, PolicyLayers, abbreviate},
    text,
};

/// The jobs for which a layer has a new or changed setting.
pub(in crate::policy) fn changed_jobs(layer: &Layer, before: Option<&Layer>) -> BTreeSet<JobName> {
    let mut jobs = BTreeSet::new();
    for (key, setting) in &layer.settings {
        if JobKey::is_of_named_job(key) && before.and_then(|before| before.settings.get(key)) != Some(setting) {
            jobs.extend(JobKey::parse(key).map(|key| key.job));
        }
    }
    jobs
}

/// Refuses a layer that gains too many jobs.
pub(in crate::policy) fn check_job_count(layer: &Layer, before: Option<&Layer>) -> Result<(), String> {
    let count = JobKey::jobs_in(layer).len();
    if count <= JOBS_MAX || count <= before.map_or(0, |before| JobKey::jobs_in(before).len()) {
        return Ok(());
    }
    Err(too_many_jobs_message("this policy", count))
}

fn too_many_jobs_message(subject: &str, count: usize) -> String {
    format!("{subject} would have {count} named jobs, and the limit is {JOBS_MAX}: combine or remove some of them")
}

/// Refuses a change after which two jobs would share their snapshots, or layers add up to too many jobs.
pub fn check_job_limits(before: &Policies, after: &Policies, clients: &[ClientStatus]) -> Result<(), String> {
    let names = all_job_names(after);
    check_id_collisions(&all_job_names(before), &names)?;
    if names.len() <= JOBS_MAX {
        return Ok(());
    }

    for client in clients.iter().filter(|client| !client.is_permanently_revoked()) {
        if let Some(count) =
            count_if_over_limit(&PolicyLayers::as_read_by(before, client), &PolicyLayers::as_read_by(after, client))
        {
            return Err(too_many_jobs_message(
                &format!("the machine {}", text::escape_controls(&client.enrollment.name)),
                count,
            ));
        }
    }
    // A machine that enrolls later gets at least these layers.
    for selector in after.keys().filter(|selector| !matches!(selector, Selector::Client(_))) {
        if let Some(count) =
            count_if_over_limit(&PolicyLayers::shared_by(before, selector), &PolicyLayers::shared_by(after, selector))
        {
            return Err(too_many_jobs_message("together with the jobs of the cluster, a policy", count));
        }
    }
    Ok(())
}

/// The new number of named jobs, if it has grown beyond the limit.
fn count_if_over_limit(old: &PolicyLayers, new: &PolicyLayers) -> Option<usize> {
    if old == new {
        return None;
    }
    let count = new.named_jobs().len();
    (count > JOBS_MAX && count > old.named_jobs().len()).then_some(count)
}

fn all_job_names(policies: &Policies) -> BTreeSet<JobName> {
    policies.values().flat_map(JobKey::jobs_in).collect()
}

/// Refuses a new job name whose id collides with that of another job. The names that the change removes count too,
/// because their snapshots remain.
fn check_id_collisions(before: &BTreeSet<JobName>, after: &BTreeSet<JobName>) -> Result<(), String> {
    let mut by_id: BTreeMap<_, _> = before.iter().map(|name| (name.id(), name)).collect();
    for name in after.difference(before) {
        if let Some(other) = by_id.insert(name.id(), name) {
            return Err(format!(
                "the job names {name} and {other} have the same hash, so their snapshots could not be told apart: \
                 choose another name for {name}"
            ));
        }
    }
    Ok(())
}

/// Refuses new settings of a job that no layer defines. They would have no effect, and the name is probably mistyped.
pub fn check_job_names(before: &Policies, after: &Policies) -> Result<(), String> {
    for (selector, layer) in after {
        let changed = changed_jobs(layer, before.get(selector));
        if changed.is_empty() {
            continue;
        }
        let defined = defined_jobs(after, selector);
        let Some(job) = changed.difference(&defined).next() else { continue };

        if defined_jobs(before, selector).contains(job) {
            return Err(format!(
                "the job {job} would have neither sources nor schedule=manual: to remove it, remove all its settings, \
                 as `--job {job} --clear` does"
            ));
        }
        let names = Vec::from_iter(defined.iter().map(JobName::as_str)).join(", ");
        let existing =
            if defined.is_empty() { "There are no jobs yet".into() } else { format!("The jobs are: {names}") };
        return Err(abbreviate(format!(
            "there is no job {job}: a new job needs sources=PATH, or schedule=manual if cron gives it paths or a \
             stream. {existing}"
        )));
    }
    Ok(())
}

/// The jobs that are defined by the layers that can apply to a machine together with this one.
fn defined_jobs(policies: &Policies, selector: &Selector) -> BTreeSet<JobName> {
    let can_meet = |other: &Selector| match (selector, other) {
        (Selector::Client(_), Selector::Client(_)) | (Selector::Domain(_), Selector::Domain(_)) => selector == other,
        _ => true,
    };
    let mut jobs = BTreeSet::new();
    for (_, layer) in policies.iter().filter(|(other, _)| can_meet(other)) {
        for (key, setting) in layer.settings.iter().filter(|(key, _)| JobKey::is_of_named_job(key)) {
            let Ok(JobKey { field, job }) = JobKey::parse(key) else { continue };
            let defines = match &setting.value {
                Value::List { add, .. } => field == "sources" && !add.is_empty(),
                Value::One(text) => field == "schedule" && text == "manual",
            };
            if defines {
                jobs.insert(job);
            }
        }
    }
    jobs
}
