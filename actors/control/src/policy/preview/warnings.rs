//! Warnings about a policy change: probable mistakes, and backups that nothing watches.

use std::collections::BTreeSet;

use protocol::{ids::ClientId, job::JobName, record::Selector, wire::ClientStatus};

use super::FleetFacts;
use crate::{
    advice,
    policy::{
        OverdueRule, Policies, PolicyJob, PolicyLayers, SettingOrigin,
        jobs::changed_jobs,
        review::{self},
    },
};

/// Warnings of one kind about one policy. The rest is counted.
const LISTED_MAX: usize = 20;

/// Returns the warnings about a change. `fleet` is `None` if the cluster could not list its machines.
pub fn about_change(before: &Policies, after: &Policies, fleet: Option<&FleetFacts<'_>>) -> Vec<String> {
    let clients = fleet.map(|fleet| fleet.clients);
    let mut warnings = Vec::new();
    if clients.is_none() && before != after {
        warnings.push("The machines could not be listed, so the effects of this change on them are unknown.".into());
    }
    for (selector, layer) in after {
        warnings.extend(truncate_warnings(review::warnings(layer, before.get(selector)), "values"));
    }

    let machines = clients.unwrap_or_default().iter().filter(|client| !client.is_permanently_revoked());
    let machines: Vec<[PolicyLayers; 2]> =
        machines.map(|client| [before, after].map(|policies| PolicyLayers::as_read_by(policies, client))).collect();
    warnings.extend(unused_job_warnings(before, after, &machines, fleet));
    warnings.extend(never_late_warnings(before, after, &machines, fleet));

    let future = future_machines(before, after, &machines);
    let about_patterns = super::exclusions::warnings(machines.iter().chain(&future), fleet);
    warnings.extend(truncate_warnings(about_patterns, "patterns"));
    warnings
}

/// Keeps the first `LISTED_MAX` warnings, and counts the rest. `subjects` is what they are about, in the plural.
fn truncate_warnings(mut warnings: Vec<String>, subjects: &str) -> Vec<String> {
    if warnings.len() > LISTED_MAX {
        let more = warnings.len() - LISTED_MAX;
        warnings.truncate(LISTED_MAX);
        warnings.push(format!("{more} more {subjects} have similar problems."));
    }
    warnings
}

/// The machines that a policy applies to. Each is given by its layers before and after the change.
fn machines_of_policy<'a>(machines: &'a [[PolicyLayers; 2]], selector: &Selector) -> Vec<&'a [PolicyLayers; 2]> {
    machines.iter().filter(|[_, new]| new.layers.iter().any(|(of, _)| of == selector)).collect()
}

/// One machine for each changed policy that has none. A policy is often written before its first machine enrolls.
fn future_machines(before: &Policies, after: &Policies, machines: &[[PolicyLayers; 2]]) -> Vec<[PolicyLayers; 2]> {
    let changed = after.keys().filter(|selector| before.get(selector) != after.get(selector));
    let unused = changed.filter(|selector| machines_of_policy(machines, selector).is_empty());
    unused.map(|selector| [before, after].map(|policies| PolicyLayers::shared_by(policies, selector))).collect()
}

/// Finds new settings of a job that only other machines have.
fn unused_job_warnings(
    before: &Policies,
    after: &Policies,
    machines: &[[PolicyLayers; 2]],
    fleet: Option<&FleetFacts<'_>>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (selector, layer) in after {
        for job in changed_jobs(layer, before.get(selector)) {
            let selected = machines_of_policy(machines, selector);
            // A change that turns a job off has its own effect.
            let has_job = |layers: &PolicyLayers| layers.job(&job).is_some();
            if selected.is_empty() || selected.into_iter().flatten().any(has_job) {
                continue;
            }
            warnings.push(format!(
                "No machine of {} has the job {job}, because it has no sources there. These settings have no effect.",
                selector_argument(fleet, selector)
            ));
        }
    }
    warnings
}

/// Warns of the jobs that the change leaves with a manual schedule and without an `overdue` limit.
fn never_late_warnings(
    before: &Policies,
    after: &Policies,
    machines: &[[PolicyLayers; 2]],
    fleet: Option<&FleetFacts<'_>>,
) -> Vec<String> {
    let future = future_machines(before, after, machines);
    let mut unwatched_jobs = BTreeSet::new();
    for [old, new] in machines.iter().chain(&future).filter(|[old, new]| old != new) {
        let jobs = new.jobs();
        for job in jobs.iter().filter(|job| lacks_lateness(job)) {
            if !old.job(&job.name).is_some_and(|earlier| lacks_lateness(&earlier)) {
                let is_alone = jobs.len() == 1 && job.name.is_main();
                unwatched_jobs.insert((layer_for_lateness(job), job.name.clone(), is_alone));
            }
        }
    }

    let mut warnings = Vec::new();
    for (selector, job, is_alone) in unwatched_jobs.iter().take(LISTED_MAX) {
        let policy = selector_argument(fleet, selector);
        let subject = match selector {
            _ if !is_alone => format!("the job {job} of {policy}"),
            Selector::Client(_) => policy,
            _ => format!("a machine of {policy}"),
        };
        warnings.push(format!(
            "With schedule=manual, {subject} is never reported as late, even if its backups stop. If cron or a timer \
             starts them, set a limit. For daily backups, run {}.",
            set_command(fleet, selector, job, &["overdue=36h".into()])
        ));
    }
    let more = unwatched_jobs.len().saturating_sub(LISTED_MAX);
    if more > 0 {
        warnings.push(format!("{more} more manual schedules have no `overdue` either."));
    }
    warnings
}

/// Whether a job is never reported as late, because its schedule is manual and `overdue` is `auto`. An admin who writes
/// `overdue=never` has decided, and needs no warning.
fn lacks_lateness(job: &PolicyJob) -> bool {
    job.values.schedule.is_manual() && job.values.overdue == OverdueRule::Auto
}

/// The layer in which `overdue` takes effect for a job, without reaching machines that lack the job or its schedule.
fn layer_for_lateness(job: &PolicyJob) -> Selector {
    let resolved = job.layers.resolve();
    let mut items = [resolved.items("schedule"), resolved.items("overdue")].concat();
    if !job.name.is_main() {
        items.extend(resolved.items("sources").first().cloned());
    }
    let selectors = items.into_iter().filter_map(|item| match item.origin {
        SettingOrigin::Policy(selector, _) => Some(selector),
        SettingOrigin::Default | SettingOrigin::Token => None,
    });
    selectors.max().unwrap_or(Selector::Cluster)
}

/// The command that gives a job these settings in one policy, in backticks.
pub(super) fn set_command(
    fleet: Option<&FleetFacts<'_>>,
    selector: &Selector,
    job: &JobName,
    settings: &[String],
) -> String {
    let mut words = vec![selector_argument(fleet, selector)];
    if !job.is_main() {
        words.extend(["--job".into(), job.to_string()]);
    }
    let arguments: Vec<String> = words.iter().chain(settings).map(|text| advice::word(text)).collect();
    format!("`nuthatch policy set {}`", arguments.join(" "))
}

/// The arguments with which a command adds exclusions to `main` alone.
pub(super) fn main_only_arguments() -> Vec<String> {
    vec!["--job".into(), JobName::main().to_string()]
}

/// The name of a client, unless another one has the same name.
fn unique_name<'a>(clients: &'a [ClientStatus], id: &ClientId) -> Option<&'a str> {
    let name = &clients.iter().find(|client| client.enrollment.client == *id)?.enrollment.name;
    let namesakes = clients.iter().filter(|client| client.enrollment.name == *name).count();
    (namesakes == 1).then_some(name.as_str())
}

/// A selector as commands take it, with an id if the name is unknown or ambiguous.
pub(super) fn selector_argument(fleet: Option<&FleetFacts<'_>>, selector: &Selector) -> String {
    match selector {
        Selector::Cluster => "cluster".into(),
        Selector::Tag(tag) => format!("tag:{tag}"),
        Selector::Domain(id) => {
            let domain = fleet.and_then(|fleet| fleet.records.domain(id));
            format!("domain:{}", domain.map_or_else(|| id.to_string(), |domain| domain.name.clone()))
        }
        Selector::Client(id) => {
            let clients = fleet.map(|fleet| fleet.clients).unwrap_or_default();
            match unique_name(clients, id) {
                Some(name) => format!("client:{}", advice::client_word(name, id)),
                None => format!("client:{}", id.short()),
            }
        }
    }
}
