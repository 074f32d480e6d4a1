//! The preview of a policy change: compares each machine's effective policy before and after it.
//!
//! Invariant: a preview never refuses a change, and reports only what the change itself causes.

mod obstacles;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, DomainId},
    record::Storage,
    system::System,
    time::UnixMillis,
    wire::ClientStatus,
};

pub use self::obstacles::Obstacle;
use super::{FIELDS, Layers, Policies, Resolved, Values, shown_value, values::has_wildcard};
use crate::{RecordSet, retention};

/// The facts about a cluster on which the effects of a change depend.
#[derive(Debug)]
pub struct Fleet<'a> {
    /// All clients, including revoked ones.
    pub clients: &'a [ClientStatus],
    /// The records of the storages and domains.
    pub records: &'a RecordSet,
    /// The current time.
    pub now: UnixMillis,
    /// The bytes that count towards each domain's quota, if they are known.
    pub domain_bytes: Option<BTreeMap<DomainId, u64>>,
    /// The storages that accept no backups, if they are known.
    pub unusable: Option<UnusableStorages>,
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
pub struct Machine {
    /// Its name, which need not be unique.
    pub name: String,
    /// Its id.
    pub client: ClientId,
}

/// A consequence of a change for one machine. The most serious ones come first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// It stops backing up.
    Stops(Obstacle),
    /// It stops backing up if it meets this obstacle, which the known facts do not decide.
    MayStop(Obstacle),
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
}

/// The retention settings that change for one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionChange {
    /// The machine. It may be revoked, because retention still applies then.
    pub machine: Machine,
    /// The name and the new value of each setting.
    pub rules: Vec<(String, String)>,
}

/// Everything that an admin should know about a policy change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preview {
    /// The machines whose policies differ, or `None` if the fleet is unknown. A mistyped tag affects none.
    pub affected: Option<BTreeSet<Machine>>,
    /// Each effect, with the machines that it applies to.
    pub effects: BTreeMap<Effect, BTreeSet<Machine>>,
    /// The machines whose snapshots are kept by other rules.
    pub retention: Vec<RetentionChange>,
    /// Probable mistakes, and settings that some clients are too old for.
    pub warnings: Vec<String>,
}

impl Preview {
    /// Compares two sets of policies. `fleet` is `None` if the cluster could not list its machines.
    pub fn new(before: &Policies, after: &Policies, fleet: Option<&Fleet<'_>>) -> Self {
        let warnings = warnings::about_change(before, after, fleet.map(|fleet| fleet.clients));
        let mut preview = Self { warnings, ..Self::default() };
        let Some(fleet) = fleet else { return preview };

        let mut affected = BTreeSet::new();
        for client in fleet.clients {
            let old = Layers::of(before, &client.enrollment);
            let new = Layers::of(after, &client.enrollment);
            if old == new {
                continue;
            }
            let old = Effective::new(before, client, fleet);
            let new = Effective::new(after, client, fleet);
            let machine = Machine { name: client.enrollment.name.clone(), client: client.enrollment.client };

            let rules = changed_retention(&old.resolved, &new.resolved);
            if !rules.is_empty() {
                preview.retention.push(RetentionChange { machine: machine.clone(), rules });
            }
            if client.is_ended() {
                continue;
            }

            for effect in effects(&old, &new) {
                preview.effects.entry(effect).or_default().insert(machine.clone());
            }
            affected.insert(machine);
        }
        Self { affected: Some(affected), ..preview }
    }

    /// Whether any machine gets another storage. Only then does [`Fleet::unusable`] matter.
    pub fn has_moves(&self) -> bool {
        self.effects.keys().any(|effect| matches!(effect, Effect::Moves { .. }))
    }
}

/// One machine under one set of policies.
struct Effective<'a> {
    client: &'a ClientStatus,
    fleet: &'a Fleet<'a>,
    layers: Layers,
    resolved: Resolved,
    values: Values,
    storage: Option<&'a Storage>,
}

impl<'a> Effective<'a> {
    fn new(policies: &Policies, client: &'a ClientStatus, fleet: &'a Fleet<'a>) -> Self {
        let layers = Layers::as_read_by(policies, client);
        let resolved = layers.resolve();
        let values = resolved.values();
        let storage = fleet.records.storage_for(values.storage.as_deref(), &client.enrollment.domain).ok();
        Self { client, fleet, layers, resolved, values, storage }
    }
}

fn effects(old: &Effective<'_>, new: &Effective<'_>) -> Vec<Effect> {
    let existing = old.obstacles();
    let mut effects = new.obstacles();
    effects.retain(|effect| !existing.contains(effect));
    effects.extend(dropped_sources(old, new));
    effects.extend(new.storage.into_iter().flat_map(|to| storage_effects(old.storage, to)));
    effects
}

fn dropped_sources(old: &Effective<'_>, new: &Effective<'_>) -> Option<Effect> {
    let remaining = new.resolved.items("sources");
    let is_covered = |path: &str| remaining.iter().any(|source| covers(&source.text, path, new.layers.system));
    let dropped = old.resolved.items("sources").iter().filter(|source| !is_covered(&source.text));
    let dropped: Vec<String> = dropped.map(|source| shown_value(&source.text)).collect();
    // A machine without any source has an obstacle instead.
    (!dropped.is_empty() && !remaining.is_empty()).then_some(Effect::DropsSources(dropped))
}

/// Whether a source is certain to contain all of `path`, which may have wildcards too.
fn covers(source: &str, path: &str, system: System) -> bool {
    let [source, path] =
        [source, path].map(|text| if system.ignores_case() { text.to_lowercase() } else { text.into() });
    let mut names = path.split_terminator('/');
    source.split_terminator('/').all(|wanted| names.next().is_some_and(|name| covers_name(wanted, name)))
}

/// Only `*` is evaluated, so another wildcard can cause a needless warning, but cannot hide a dropped source.
fn covers_name(pattern: &str, name: &str) -> bool {
    if pattern == name || pattern == "*" {
        return true;
    }
    let Some((prefix, later)) = pattern.split_once('*').filter(|_| !has_wildcard(name)) else { return false };
    let (middle, suffix) = later.rsplit_once('*').unwrap_or(("", later));
    let Some(inner) = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) else { return false };
    middle.split('*').try_fold(inner, |rest, part| rest.split_once(part).map(|(_, after)| after)).is_some()
}

fn storage_effects(from: Option<&Storage>, to: &Storage) -> Vec<Effect> {
    if from.is_some_and(|from| from.repository == to.repository) {
        return Vec::new();
    }
    let moves = Effect::Moves { from: from.map(|from| from.name.clone()), to: to.name.clone() };
    let mut effects = vec![moves, Effect::NeedsNewKit];

    let before = from.map(copy_names).unwrap_or_default();
    let after = copy_names(to);
    if after.len() < before.len() {
        effects.push(Effect::LosesCopy { before, after });
    }
    effects
}

fn copy_names(storage: &Storage) -> Vec<String> {
    storage.copies().into_iter().map(|copy| copy.storage.name).collect()
}

fn changed_retention(old: &Resolved, new: &Resolved) -> Vec<(String, String)> {
    let names = FIELDS.iter().map(|field| field.name).filter(|name| retention::depends_on(name));
    let changed = names.filter(|name| old.texts(name) != new.texts(name));
    changed.map(|name| (name.into(), new.texts(name).concat())).collect()
}

/// The program and version in a client's last report.
fn reported_agent(client: &ClientStatus) -> Option<String> {
    Some(client.health()?.report?.1.agent)
}
