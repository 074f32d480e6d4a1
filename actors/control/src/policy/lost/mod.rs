//! Finds the settings that a machine loses when its cluster goes back to older policies, in a rebuild or a rollback.
//!
//! Only the machine still knows the newer policy, so it compares the two.
//!
//! Invariant: a setting stays lost until the policy has it again, or until an admin confirms the policy without it.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use protocol::{
    ids::ClientId,
    job::JobName,
    limits,
    path::Path,
    record::{Layer, Selector},
    replicated::PolicyLoss,
};
use serde::{Deserialize, Serialize};

use super::{PolicyLayers, ResolvedSettings, source_text::covers};
use crate::advice::word;

/// The lists whose items exclude files.
const EXCLUDING_LISTS: [&str; 3] = ["exclude", "exclude_if_present", "ignore_file_names"];

/// The position of a policy in the cluster's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyPosition {
    /// The number of the keyset.
    pub keyset: u64,
    /// The revision of the policies.
    pub revision: u64,
}

/// The policy that a machine has followed last, and what it has lost. The machine stores it, so its format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowedPolicy {
    client: Option<ClientId>,
    position: PolicyPosition,
    token_tags: Vec<String>,
    layers: Vec<(Selector, Layer)>,
    /// Whether the machine has since refused the records of its only orchestrator as outdated.
    pub is_ahead_of_server: bool,
    lost: Vec<LostSetting>,
    /// The revision in which the machine last lost a setting.
    lost_in_revision: u64,
}

/// A lost setting, as the edit that brings it back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LostSetting {
    job: JobName,
    /// The path, if it is a setting of one.
    path: Option<String>,
    field: String,
    edit: Edit,
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Edit {
    Set,
    Add,
    Remove,
}

impl FollowedPolicy {
    /// Records a policy that the machine has accepted, and compares it with the last one if the cluster has gone back.
    pub fn follow(&mut self, client: ClientId, position: PolicyPosition, policy: &PolicyLayers) {
        if self.client != Some(client) {
            *self = Self { client: Some(client), ..Self::default() };
        } else if position < self.position && !self.is_ahead_of_server {
            // Another process has recorded a newer policy since this one was fetched.
            return;
        } else if self.has_gone_back(position, policy) {
            let (token_tags, layers) = (self.token_tags.clone(), self.layers.clone());
            let earlier = PolicyLayers { token_tags, layers, system: policy.system };
            for setting in lost_settings(&earlier, policy) {
                if !self.lost.contains(&setting) {
                    self.lost.push(setting);
                }
            }
            self.lost_in_revision = position.revision;
        }

        let is_confirmed = policy.resolve().values().confirmed_revision >= Some(self.lost_in_revision);
        self.lost.retain(|setting| !is_confirmed && setting.is_missing_from(policy));
        self.position = position;
        self.token_tags.clone_from(&policy.token_tags);
        self.layers.clone_from(&policy.layers);
        self.is_ahead_of_server = false;
    }

    fn has_gone_back(&self, position: PolicyPosition, policy: &PolicyLayers) -> bool {
        let is_rebuilt = position.keyset > self.position.keyset.saturating_add(limits::KEYSETS_SKIPPED);
        let is_revision_reused = position.revision == self.position.revision && policy.layers != self.layers;
        is_rebuilt || is_revision_reused || self.is_ahead_of_server
    }

    /// The loss to report, if there is one.
    pub fn loss(&self) -> Option<PolicyLoss> {
        let loss = PolicyLoss { settings: self.lost.len() as u64, revision: self.lost_in_revision };
        (!self.lost.is_empty()).then_some(loss)
    }

    /// The commands with which an admin brings the lost settings back.
    pub fn restoring_commands(&self) -> Vec<String> {
        let Some(client) = self.client else { return Vec::new() };
        self.lost.iter().map(|setting| setting.restoring_command(&client)).collect()
    }
}

impl LostSetting {
    fn is_missing_from(&self, policy: &PolicyLayers) -> bool {
        let texts = resolve(&policy.of_job(&self.job), self.path.as_deref()).texts(&self.field);
        if self.field == "sources" {
            return !texts.iter().any(|source| covers(source, &self.value, policy.system));
        }
        texts.contains(&self.value) == (self.edit == Edit::Remove)
    }

    /// Whether the edit of `other` also brings this setting back, because jobs and paths inherit exclusions.
    fn is_inherited_from(&self, other: &Self) -> bool {
        let is_same_edit = (&self.field, self.edit, &self.value) == (&other.field, other.edit, &other.value);
        let is_of_job = ["sources", "schedule"].contains(&self.field.as_str());
        let is_job_covered = other.job == self.job || (other.job.is_main() && !is_of_job);
        is_same_edit && is_job_covered && (other.path.is_none() || other.path == self.path)
    }

    fn restoring_command(&self, client: &ClientId) -> String {
        let mut command = format!("nuthatch policy set client:{}", client.short());
        if let Some(path) = &self.path {
            command += &format!(" --path {}", word(path));
        } else if !self.job.is_main() {
            command += &format!(" --job {}", self.job);
        }
        let operator = match self.edit {
            Edit::Set => "=",
            Edit::Add => "+=",
            Edit::Remove => "-=",
        };
        format!("{command} {}", word(&format!("{}{operator}{}", self.field, self.value)))
    }
}

fn resolve(layers: &PolicyLayers, path: Option<&str>) -> ResolvedSettings {
    path.map_or_else(|| layers.resolve(), |path| layers.resolve_at(Path::new(path)))
}

/// The settings by which `earlier` backs up more than `current`.
fn lost_settings(earlier: &PolicyLayers, current: &PolicyLayers) -> Vec<LostSetting> {
    let sections = earlier.layers.iter().chain(&current.layers).flat_map(|(_, layer)| layer.paths.keys());
    let paths: BTreeSet<Option<&str>> = sections.map(|path| Some(path.as_str())).chain([None]).collect();

    let mut lost: Vec<LostSetting> = Vec::new();
    for job in earlier.jobs() {
        let current_job = current.of_job(&job.name);
        for path in &paths {
            for (field, edit, value) in widening_edits(&resolve(&job.layers, *path), &resolve(&current_job, *path)) {
                let path = path.map(str::to_owned);
                let setting = LostSetting { job: job.name.clone(), path, field: field.into(), edit, value };
                if setting.is_missing_from(current) && !lost.iter().any(|other| setting.is_inherited_from(other)) {
                    lost.push(setting);
                }
            }
        }
    }
    lost
}

/// The edits after which `current` selects all that `earlier` does. Some of them may change nothing.
fn widening_edits(earlier: &ResolvedSettings, current: &ResolvedSettings) -> Vec<(&'static str, Edit, String)> {
    let mut edits: Vec<_> = earlier.texts("sources").into_iter().map(|source| ("sources", Edit::Add, source)).collect();
    for field in EXCLUDING_LISTS {
        let is_inclusion = |item: &String| field == "exclude" && item.starts_with('!');
        let earlier_items = earlier.texts(field);
        for item in current.texts(field) {
            if !is_inclusion(&item) && !earlier_items.contains(&item) {
                edits.push((field, Edit::Remove, item));
            }
        }
        edits.extend(earlier_items.into_iter().filter(is_inclusion).map(|item| (field, Edit::Add, item)));
    }

    let (before, now) = (earlier.values(), current.values());
    let is_unscheduled = now.schedule.is_manual() || now.sources.is_empty();
    let is_narrower_by_field = [
        ("schedule", is_unscheduled && !before.schedule.is_manual()),
        ("largest_file", now.largest_file.unwrap_or(u64::MAX) < before.largest_file.unwrap_or(u64::MAX)),
        ("one_file_system", now.one_file_system),
        ("exclude_caches", now.exclude_caches),
        ("ignore_files", now.ignore_files),
    ];
    for (field, _) in is_narrower_by_field.into_iter().filter(|(_, is_narrower)| *is_narrower) {
        edits.extend(earlier.texts(field).into_iter().map(|value| (field, Edit::Set, value)));
    }
    edits
}
