//! The preview of a policy change: compares each machine's effective policy before and after it.
//!
//! Invariant: a preview never refuses a change, and reports only what the change itself causes.

mod contradictions;
mod coverage;
mod exclusions;
#[cfg(test)]
mod job_tests;
mod jobs;
mod obstacles;
mod reach;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, DomainId},
    job::JobName,
    record::Storage,
    time::UnixMillis,
    wire::ClientStatus,
};

pub use self::{
    contradictions::SettingsContradiction,
    jobs::{JobOverlap, OverlapCure},
    obstacles::BackupObstacle,
    reach::OverriddenEdits,
};
use super::{
    FIELDS, OTHER_LOCAL_DATA, Policies, PolicyJob, PolicyLayers, ResolvedItem, ResolvedSettings, SourceDiscovery,
    Values, keep_rules, searches_for_sources, shown_value,
};
use crate::RecordSet;

/// The facts about a cluster on which the effects of a change depend.
#[derive(Debug)]
pub struct FleetFacts<'a> {
    /// All clients, including revoked ones.
    pub clients: &'a [ClientStatus],
    /// The records of the storages and domains.
    pub records: &'a RecordSet,
    /// The current time.
    pub now: UnixMillis,
    /// The bytes that count towards each domain's quota, if they are known.
    pub domain_bytes: Option<BTreeMap<DomainId, u64>>,
    /// The storages that accept no backups, if they are known.
    pub unusable_storages: Option<UnusableStorages>,
}

/// The names of the storages that accept no backups at present.
#[derive(Debug, Default)]
pub struct UnusableStorages {
    /// Those that have no space.
    pub full: BTreeSet<String>,
    /// Those that an orchestrator cannot read.
    pub unreachable: BTreeSet<String>,
}

/// A machine that a change affects. Machines are ordered by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AffectedMachine {
    /// Its name, which need not be unique.
    pub name: String,
    /// Its id.
    pub client: ClientId,
}

/// A consequence of a change for one machine. The most serious ones come first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeEffect {
    /// It stops backing up.
    Stops(BackupObstacle),
    /// It stops backing up if it meets this obstacle, which the known facts do not decide.
    MayStop(BackupObstacle),
    /// Two of its settings contradict each other.
    Contradicts(SettingsContradiction),
    /// Another of its policies overrides a part of the change.
    Overridden(OverriddenEdits),
    /// A new exclusion names a source, which is never excluded.
    ExcludesSource {
        /// The source.
        path: String,
        /// The command that removes the source, unless a named job has no other.
        cure: Option<String>,
    },
    /// Its sources no longer cover the whole of these paths.
    DropsSources(Vec<String>),
    /// Its new backups go to another storage.
    Moves {
        /// The earlier storage, unless the policy named one that does not exist.
        from: Option<String>,
        /// The new storage.
        to: String,
    },
    /// Its new storage has fewer copies.
    LosesCopy {
        /// The copies of the earlier storage.
        before: Vec<String>,
        /// The copies of the new one.
        after: Vec<String>,
    },
    /// Its printed recovery kit names a storage that receives no more of its backups.
    NeedsNewKit,
    /// It no longer has the job, whose snapshots stay.
    RemovesJob,
    /// Another job backs up sources of the job too.
    Overlaps(JobOverlap),
    /// It gets the job.
    AddsJob {
        /// The job's schedule.
        schedule: String,
        /// The job's retention rules. Without any, all its snapshots are kept.
        keep: Vec<String>,
    },
    /// These effective settings of the job change.
    ChangesJob(Vec<String>),
}

/// An effect, and the part of a machine that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreviewFinding {
    /// The effect.
    pub effect: ChangeEffect,
    /// The job, or `None` for the whole machine.
    pub job: Option<JobName>,
}

/// The retention settings that change for one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionChange {
    /// The machine. It may be revoked, because retention still applies then.
    pub machine: AffectedMachine,
    /// The key and the new value of each setting.
    pub rules: Vec<(String, String)>,
}

/// Everything that an admin should know about a policy change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangePreview {
    /// The machines whose effective policies differ, or `None` if the fleet is unknown. A mistyped tag affects none.
    pub affected: Option<BTreeSet<AffectedMachine>>,
    /// Each effect, with the machines that it applies to.
    pub effects: BTreeMap<PreviewFinding, BTreeSet<AffectedMachine>>,
    /// The machines whose snapshots are kept by other rules.
    pub retention: Vec<RetentionChange>,
    /// Probable mistakes, and settings that some clients are too old for.
    pub warnings: Vec<String>,
}

impl ChangePreview {
    /// Compares two sets of policies. `fleet` is `None` if the cluster could not list its machines.
    pub fn new(before: &Policies, after: &Policies, fleet: Option<&FleetFacts<'_>>) -> Self {
        let warnings = warnings::about_change(before, after, fleet);
        let mut preview = Self { warnings, ..Self::default() };
        let Some(fleet) = fleet else { return preview };

        let mut affected = BTreeSet::new();
        for client in fleet.clients {
            let old = PolicyLayers::of(before, &client.enrollment);
            let new = PolicyLayers::of(after, &client.enrollment);
            if old == new {
                continue;
            }
            let old = EffectivePolicy::new(before, client, fleet);
            let new = EffectivePolicy::new(after, client, fleet);
            let machine = AffectedMachine { name: client.enrollment.name.clone(), client: client.enrollment.client };

            let mut rules = changed_retention(&old.resolved, &new.resolved);
            rules.extend(jobs::changed_retention(&old, &new));
            if !rules.is_empty() {
                preview.retention.push(RetentionChange { machine: machine.clone(), rules });
            }
            if client.is_permanently_revoked() {
                continue;
            }

            for finding in findings(&old, &new) {
                preview.effects.entry(finding).or_default().insert(machine.clone());
            }
            if new.differs_from(&old) {
                affected.insert(machine);
            }
        }
        Self { affected: Some(affected), ..preview }
    }

    /// Whether any machine gets another storage. Only then does [`FleetFacts::unusable_storages`] matter.
    pub fn has_moves(&self) -> bool {
        self.effects.keys().any(|finding| matches!(finding.effect, ChangeEffect::Moves { .. }))
    }
}

/// One machine under one set of policies.
struct EffectivePolicy<'a> {
    client: &'a ClientStatus,
    fleet: &'a FleetFacts<'a>,
    layers: PolicyLayers,
    resolved: ResolvedSettings,
    values: Values,
    storage: Option<&'a Storage>,
    jobs: Vec<EffectiveJob>,
}

/// One job of that machine.
struct EffectiveJob {
    name: JobName,
    layers: PolicyLayers,
    resolved: ResolvedSettings,
    values: Values,
}

impl EffectiveJob {
    fn new(PolicyJob { name, layers, values }: PolicyJob) -> Self {
        Self { name, resolved: layers.resolve(), layers, values }
    }

    fn sources(&self) -> &[ResolvedItem] {
        self.resolved.items("sources")
    }
}

impl<'a> EffectivePolicy<'a> {
    fn new(policies: &Policies, client: &'a ClientStatus, fleet: &'a FleetFacts<'a>) -> Self {
        let layers = PolicyLayers::as_read_by(policies, client);
        let resolved = layers.resolve();
        let values = resolved.values();
        let storage = fleet.records.storage_for(values.storage.as_deref(), &client.enrollment.domain).ok();
        let jobs = layers.jobs().into_iter().map(EffectiveJob::new).collect();
        Self { client, fleet, layers, resolved, values, storage, jobs }
    }

    fn job(&self, name: &JobName) -> Option<&EffectiveJob> {
        self.jobs.iter().find(|job| job.name == *name)
    }

    /// The machine's search for further sources, unless its policy or its release has none.
    fn discovery(&self) -> Option<SourceDiscovery> {
        self.layers.discovery().filter(|_| searches_for_sources(self.client))
    }

    fn has_named_jobs(&self) -> bool {
        self.jobs.iter().any(|job| !job.name.is_main())
    }
}

fn findings(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Vec<PreviewFinding> {
    let existing = old.obstacles();
    let mut effects = new.obstacles();
    effects.retain(|effect| !existing.contains(effect));
    effects.extend(dropped_sources(old, new));
    effects.extend(new.storage.into_iter().flat_map(|to| storage_effects(old.storage, to)));

    let mut findings = jobs::findings(old, new);
    findings.extend(contradictions::findings(old, new));
    findings.extend(reach::overridden_findings(old, new));
    findings.extend(effects.into_iter().map(|effect| PreviewFinding { effect, job: None }));
    findings
}

/// The sources that no job covers after the change, if there are any. A source that moves to another job is not
/// dropped, unless that job excludes it.
fn dropped_sources(old: &EffectivePolicy<'_>, new: &EffectivePolicy<'_>) -> Option<ChangeEffect> {
    let mut dropped = Vec::new();
    for earlier in &old.jobs {
        for ResolvedItem { text, .. } in earlier.sources() {
            let keeps = |job: &EffectiveJob| {
                if job.name == earlier.name { job.has_source_above(text) } else { job.backs_up(text) }
            };
            if !new.jobs.iter().any(keeps) && !dropped.contains(&shown_value(text)) {
                dropped.push(shown_value(text));
            }
        }
    }
    let is_listed = |path: &str| new.jobs.iter().any(|job| job.has_source_above(path));
    match (old.discovery(), new.discovery()) {
        (Some(_), None) if !is_listed("/") => dropped.push(OTHER_LOCAL_DATA.into()),
        (Some(earlier), Some(later)) => {
            let lost = later.skipped.iter().filter(|path| earlier.covers(path) && !is_listed(path));
            let lost: Vec<String> = lost.map(|path| shown_value(path)).filter(|path| !dropped.contains(path)).collect();
            dropped.extend(lost);
        }
        _ => {}
    }
    // A machine without any source or job has an obstacle instead.
    let backs_up = new.has_named_jobs() || !new.resolved.items("sources").is_empty();
    (!dropped.is_empty() && backs_up).then_some(ChangeEffect::DropsSources(dropped))
}

fn storage_effects(from: Option<&Storage>, to: &Storage) -> Vec<ChangeEffect> {
    if from.is_some_and(|from| from.repository == to.repository) {
        return Vec::new();
    }
    let moves = ChangeEffect::Moves { from: from.map(|from| from.name.clone()), to: to.name.clone() };
    let mut effects = vec![moves, ChangeEffect::NeedsNewKit];

    let before = from.map(copy_names).unwrap_or_default();
    let after = copy_names(to);
    if after.len() < before.len() {
        effects.push(ChangeEffect::LosesCopy { before, after });
    }
    effects
}

fn copy_names(storage: &Storage) -> Vec<String> {
    storage.copies().into_iter().map(|copy| copy.storage.name).collect()
}

fn changed_retention(old: &ResolvedSettings, new: &ResolvedSettings) -> Vec<(String, String)> {
    let names = FIELDS.iter().map(|field| field.name).filter(|name| keep_rules::depends_on(name));
    let changed = names.filter(|name| old.texts(name) != new.texts(name));
    changed.map(|name| (name.into(), new.texts(name).concat())).collect()
}

/// The program and version in a client's last report.
fn reported_agent(client: &ClientStatus) -> Option<String> {
    Some(client.health.as_ref()?.report.as_ref()?.1.agent.clone())
}
