//! A client's policy, and its translation into the rules of a backup.

use control::policy::{ClientAttributes, KeptDirectory, PolicyLayers, ResolvedSettings, SettingOrigin};
use protocol::{
    ids::PublicKey,
    job::JobName,
    path::{OsString, Path, PathBuf},
    record::{Layer, Order, Selector},
};
use repo::{BackupRules, DefaultExclusions, SkeletonShape};

/// The signed policies and orders of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedPolicy {
    /// The number of the policy index; 0 if there is none.
    pub index_number: u64,
    /// The client.
    pub member: ClientAttributes,
    /// Its policies.
    pub layers: PolicyLayers,
    /// Its verified orders with their authors, oldest first.
    pub orders: Vec<(Order, PublicKey)>,
    /// The number of the keyset against which these were verified.
    pub keyset_number: u64,
    /// The key whose releases the root lets it install.
    pub release_key: Option<PublicKey>,
}

impl SignedPolicy {
    /// The policies of a job, with one run's overrides as the last layer.
    pub fn layers_for_run(&self, job: &JobName, overrides: &Layer) -> PolicyLayers {
        let mut layers = self.layers.of_job(job);
        layers.layers.push((Selector::Client(self.member.client), overrides.clone()));
        layers
    }
}

/// The bound on concurrent requests in each direction, if a policy sets one.
pub(crate) fn transfer_limit(resolved: &ResolvedSettings) -> Option<usize> {
    let is_set = resolved.items("transfers").iter().any(|item| item.origin != SettingOrigin::Default);
    is_set.then(|| resolved.values().transfers.into())
}

/// The exclusion rules for each policy path, from the root down. `adjust` can change each resolved policy.
pub fn path_rules(
    layers: &PolicyLayers,
    adjust: impl Fn(ResolvedSettings) -> ResolvedSettings,
) -> Vec<(PathBuf, BackupRules)> {
    let mut paths = layers.paths();
    paths.insert("/".into());
    let rules = |path: &Path| {
        let resolved = adjust(layers.resolve_at(path));
        let values = resolved.values();
        let fixed = resolved.items("exclude").iter().zip(&values.exclude).filter(|(item, _)| item.fixed);
        BackupRules {
            overriding_patterns: fixed.map(|(_, pattern)| pattern.clone()).collect(),
            patterns: values.exclude,
            one_file_system: values.one_file_system,
            excludes_caches: values.exclude_caches,
            marker_files: values.exclude_if_present.into_iter().map(OsString::from).flat_map(repo::all_forms).collect(),
            no_ignore_files: !values.ignore_files,
            ignore_file_names: values.ignore_file_names.into_iter().map(OsString::from).collect(),
            largest_file: values.largest_file,
            always_read: values.always_read,
            allow_inconsistent: values.allow_inconsistent,
            defaults: built_in_rules(&resolved),
            ..BackupRules::default()
        }
    };
    let mut by_path: Vec<(PathBuf, BackupRules)> = paths.into_iter().map(|path| (path.clone(), rules(&path))).collect();
    if layers.system.ignores_case() {
        // By bytes, `/Users/ada` sorts before its parent `/users`.
        by_path.sort_by_key(|(path, _)| path.components().count());
    }
    if by_path.iter().all(|(_, rules)| *rules == BackupRules::default()) { Vec::new() } else { by_path }
}

fn built_in_rules(resolved: &ResolvedSettings) -> DefaultExclusions {
    let skeleton = |KeptDirectory { pattern, depth, whole }| SkeletonShape { pattern, depth, stored_in_full: whole };
    DefaultExclusions {
        patterns: resolved.default_exclusions().map(Into::into).collect(),
        skeletons: resolved.kept_directories().map(skeleton).collect(),
        docker_layers: resolved.excludes_docker_layers(),
        podman_layers: resolved.excludes_podman_layers(),
    }
}

/// The exclude patterns that `--set` adds for one run.
pub(super) fn override_patterns(overrides: &Layer) -> Vec<String> {
    let layers = PolicyLayers { layers: vec![(Selector::Cluster, overrides.clone())], ..PolicyLayers::default() };
    layers.resolve().without_default_exclusions().values().exclude
}

/// Whether a path is in the part of /dev where only root can create or replace a link.
pub fn is_device_name(path: &Path) -> bool {
    let is_shared = path.starts_with("/dev/shm") || path.starts_with("/dev/mqueue");
    path.starts_with("/dev") && !is_shared && path.iter().all(|name| name != "..")
}
