//! Conversion of Kopia's policies to one layer for the cluster and one for each host.
//!
//! Kopia schedules and retains each source separately, while Nuthatch does so for each job. A host gets either a job for
//! each group of sources with the same rules, or the union of their schedules and the highest of their retention counts.
//!
//! Invariant: every setting is either converted or reported, and no retention count becomes lower.

use std::collections::{BTreeMap, BTreeSet};

use control::policy::{self, PolicyLayers};
use protocol::{
    path::Path,
    record::{Layer, Setting, Value},
};

use super::{
    export::{KopiaFileRules, KopiaPolicyExport, KopiaScheduling, KopiaTarget, TargetSnapshots},
    patterns::{self, RuleBase},
    review_notes::ReviewNotes,
    runs::{HostPaths, retention_settings, schedule_settings},
};

pub(super) type SettingsByField = BTreeMap<String, Setting>;

/// The one default exclusion that a source keeps, because it covers the data of Nuthatch's own services.
const OWN_DATA: &str = "/var/lib/nuthatch*";

/// The contents of one policy file.
pub struct ConvertedPolicy {
    /// `None` for the cluster's policy.
    pub host: Option<String>,
    /// The settings that could be converted.
    pub layer: Layer,
    /// The settings that were dropped or behave differently.
    pub review_notes: ReviewNotes,
}

/// The treatment of a host's sources if they differ in schedule or retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceGrouping {
    /// One run backs up all of them.
    Combined,
    /// Those with the same rules become one job.
    AsJobs,
}

/// Converts all policies. The cluster's comes first. `present` is the policy that the cluster has now.
pub fn convert(export: &KopiaPolicyExport, mode: SourceGrouping, present: &Layer) -> Vec<ConvertedPolicy> {
    let keep_within = present.settings.get("keep_within").filter(|setting| !setting.fixed);
    let cluster = convert_cluster(export, present);
    let hosts: BTreeSet<&str> = export.0.keys().map(|target| &*target.host).filter(|host| !host.is_empty()).collect();
    let hosts: Vec<_> =
        hosts.into_iter().map(|host| convert_host(export, host, &cluster.layer.settings, keep_within, mode)).collect();
    [cluster].into_iter().chain(hosts).collect()
}

fn convert_cluster(export: &KopiaPolicyExport, present: &Layer) -> ConvertedPolicy {
    let target = KopiaTarget::default();
    let mut notes = ReviewNotes::default();
    match export.0.get(&target) {
        Some(policy) => notes.add_unconverted(&target, policy),
        None => notes.add(&target, "policy", "The export has no global policy, so Kopia's defaults were assumed."),
    }
    let global = [(&target, export.effective(&target))];
    let files = &global[0].1.files;
    let mut settings = file_settings(files, &target, &mut notes);
    settings.extend(retention_settings(&global, &mut notes));
    if global[0].1.scheduling != KopiaScheduling::default() || !present.settings.contains_key("schedule") {
        settings.extend(schedule_settings(&global, &mut notes));
    }
    let exclude = patterns::convert(&files.ignore, RuleBase::Unknown, &target, &mut notes);
    if !exclude.is_empty() {
        settings.extend([list_setting("exclude", false, exclude)]);
    }
    if !export.knows_sources() {
        let message = "Sources without a policy of their own are missing, and will not be backed up. To add them, give \
                       the output of `kopia snapshot list --all --json` with --snapshots.";
        notes.add(&target, "sources", message);
    }
    ConvertedPolicy { host: None, layer: Layer { settings, paths: BTreeMap::new() }, review_notes: notes }
}

/// Converts the policies of a host, its users and its paths to one layer. Settings that equal those of the `cluster`
/// are left out.
fn convert_host(
    export: &KopiaPolicyExport,
    host: &str,
    cluster: &SettingsByField,
    keep_within: Option<&Setting>,
    mode: SourceGrouping,
) -> ConvertedPolicy {
    let machine = KopiaTarget::host(host);
    let mut notes = ReviewNotes::default();
    let HostTargets { accounts, sources, streams, subdirectories } = HostTargets::find(export, &machine, &mut notes);

    let files = export.effective(&machine).files;
    let inherited = file_settings(&files, &machine, &mut notes);
    let mut settings = inherited.clone();
    let host_paths = HostPaths {
        machine: &machine,
        accounts: &accounts,
        sources: &sources,
        streams: &streams,
        subdirectories: if export.knows_sources() { &[] } else { &subdirectories },
        keep_within,
    };
    settings.extend(host_paths.backup_settings(export, mode, &mut notes));
    settings.retain(|name, setting| cluster.get(name) != Some(setting));

    let mut exclusions = HostExclusions::convert(export, &machine, cluster, &mut notes);
    if !sources.is_empty() {
        exclusions.remove_defaults();
    }
    settings.extend(change_exclusions(exclusions.remove, exclusions.add));

    for user in accounts.iter().skip(1).filter(|user| export.effective(user).files != files) {
        let message = "A policy cannot select a user, so these rules apply only to the user's sources in this file.";
        notes.add(user, "files", message);
    }
    let mut paths = path_sections(export, &sources, &subdirectories, &inherited, &mut notes);
    keep_other_exclusions(&mut paths, &exclusions.in_force);
    notes.0.sort_by(|one, other| one.target.cmp(&other.target));
    ConvertedPolicy { host: Some(host.into()), layer: Layer { settings, paths }, review_notes: notes }
}

/// The targets of one host's policies, by kind.
struct HostTargets<'a> {
    /// The host itself, and then its users.
    accounts: Vec<&'a KopiaTarget>,
    sources: Vec<&'a KopiaTarget>,
    /// The sources that were read from standard input.
    streams: Vec<&'a KopiaTarget>,
    /// The paths that are backed up as part of a source.
    subdirectories: Vec<&'a KopiaTarget>,
}

impl<'a> HostTargets<'a> {
    /// Also reports the settings of these targets that cannot be converted.
    fn find(export: &'a KopiaPolicyExport, machine: &'a KopiaTarget, notes: &mut ReviewNotes) -> Self {
        let mut accounts = vec![machine];
        let mut paths = Vec::new();
        let mut streams = Vec::new();
        let following = export.0.range(machine.clone()..);
        for (target, policy) in following.take_while(|(target, _)| target.host == machine.host) {
            notes.add_unconverted(target, policy);
            if target == machine {
                continue;
            }
            if target.path.is_empty() {
                accounts.push(target);
            } else if policy::field("sources").and_then(|field| field.check(&target.path)).is_err() {
                notes.add(target, "policy", "The policy was not converted, because this is not an absolute Unix path.");
            } else if policy.snapshots == TargetSnapshots::OfStream {
                let message =
                    "It was read from standard input. In its script, use `nuthatch backup --stdin-from-command`.";
                notes.add(target, "sources", message);
                streams.push(target);
            } else {
                paths.push(target);
            }
        }

        // A policy for a path that Kopia has never backed up only passes its settings to the sources below it.
        let is_absent = |target: &KopiaTarget| export.0[target].snapshots == TargetSnapshots::Absent;
        let backed_up: Vec<&KopiaTarget> = paths.iter().copied().filter(|target| !is_absent(target)).collect();
        for target in
            paths.extract_if(.., |target| is_absent(target) && outermost_containing(target, &backed_up).is_none())
        {
            notes.add(target, "sources", "Kopia has no snapshot of this path, so it did not become a source.");
        }
        let (sources, subdirectories) = paths.iter().partition(|target| is_source(export, target, &backed_up, notes));
        Self { accounts, sources, streams, subdirectories }
    }
}

/// The changes that a host makes to the cluster's `exclude`.
struct HostExclusions {
    add: Vec<String>,
    remove: Vec<String>,
    /// The converted rules that apply to the host after these changes.
    in_force: Vec<String>,
}

impl HostExclusions {
    fn convert(
        export: &KopiaPolicyExport,
        machine: &KopiaTarget,
        cluster: &SettingsByField,
        notes: &mut ReviewNotes,
    ) -> Self {
        let global = added_exclusions(cluster);
        let ignore = export.effective(machine).files.ignore;
        if ignore == export.effective(&KopiaTarget::default()).files.ignore {
            return Self { add: Vec::new(), remove: Vec::new(), in_force: global.to_vec() };
        }
        // In Kopia the host's rules replace the global ones.
        let add = patterns::convert(&ignore, RuleBase::Unknown, machine, notes);
        let remove: Vec<String> = global.iter().filter(|rule| !add.contains(rule)).cloned().collect();
        let in_force = global.iter().chain(&add).filter(|rule| !remove.contains(rule)).cloned().collect();
        Self { add, remove, in_force }
    }

    /// Removes Nuthatch's default exclusions, because Kopia backed those files up. `OWN_DATA` and the converted rules
    /// stay.
    fn remove_defaults(&mut self) {
        for rule in PolicyLayers::default().resolve().texts("exclude") {
            if rule != OWN_DATA && !self.in_force.contains(&rule) {
                self.remove.push(rule);
            }
        }
    }
}

/// The outermost path of the same user that contains a target.
fn outermost_containing<'a>(target: &KopiaTarget, all: &[&'a KopiaTarget]) -> Option<&'a KopiaTarget> {
    let contains = |outer: &&KopiaTarget| outer.path != target.path && Path::new(&target.path).starts_with(&outer.path);
    all.iter().copied().filter(|outer| outer.user == target.user).find(contains)
}

/// Whether a path is a source of its own. Only the list of snapshots says so for a path inside another. Without that
/// list, it is taken to be one if it has its own schedule or retention.
fn is_source(export: &KopiaPolicyExport, target: &KopiaTarget, all: &[&KopiaTarget], notes: &mut ReviewNotes) -> bool {
    let Some(outer) = outermost_containing(target, all) else { return true };
    let policy = &export.0[target];
    let is_source = if policy.snapshots == TargetSnapshots::Unknown {
        policy.scheduling != KopiaScheduling::default() || policy.retention.counts().iter().any(Option::is_some)
    } else {
        policy.snapshots == TargetSnapshots::OfFiles
    };
    let message = if is_source {
        format!("It is a source of its own, so only its own rules apply there, and not those of {}.", outer.path)
    } else {
        format!("It is inside the source {}, whose ignore rules also apply there.", outer.path)
    };
    notes.add(target, "sources", message);
    is_source
}

/// The `[path]` sections of a host. A section leaves out the values that it inherits from the machine's settings.
fn path_sections(
    export: &KopiaPolicyExport,
    sources: &[&KopiaTarget],
    subdirectories: &[&KopiaTarget],
    machine: &SettingsByField,
    notes: &mut ReviewNotes,
) -> BTreeMap<String, SettingsByField> {
    let mut sections = BTreeMap::new();
    for target in sources.iter().chain(subdirectories) {
        let mut files = export.effective(target).files;
        let is_source = sources.contains(target);
        if !is_source && let Some(policy) = export.0.get(*target) {
            // Inside a source, Kopia adds a directory's rules to those above it, and does not inherit this switch.
            files.ignore = policy.files.ignore.clone();
            files.one_file_system = policy.files.one_file_system;
        }
        let base = if is_source { RuleBase::Source(&target.path) } else { RuleBase::Subdirectory(&target.path) };
        let exclude = patterns::convert(&files.ignore, base, target, notes);
        let mut settings = file_settings(&files, target, notes);
        if is_source || !exclude.is_empty() {
            settings.extend([list_setting("exclude", is_source, exclude)]);
        }
        if sections.get(&target.path).is_some_and(|other| *other != settings) {
            let message = "Another user has different rules for this path, so nothing is excluded there.";
            notes.add(target, "files", message);
            settings = file_settings(
                &KopiaFileRules { ignore_cache_dirs: Some(false), ..KopiaFileRules::default() },
                target,
                notes,
            );
            settings.extend([list_setting("exclude", true, Vec::new())]);
        }
        sections.insert(target.path.clone(), settings);
    }
    let complete = sections.clone();
    for (path, settings) in &mut sections {
        let outer = Path::new(path).ancestors().skip(1).find_map(|outer| complete.get(outer.to_str()?));
        settings.retain(|name, setting| name == "exclude" || outer.unwrap_or(machine).get(name) != Some(setting));
    }
    sections
}

/// Turns each section that replaces `exclude` into one that removes only the converted rules that it would inherit:
/// those of the `machine` and of outer sections. Exclusions that an admin adds to the cluster then apply there too.
fn keep_other_exclusions(sections: &mut BTreeMap<String, SettingsByField>, machine: &[String]) {
    let before = sections.clone();
    for (path, settings) in sections.iter_mut() {
        let Some(Value::List { replace: true, add, .. }) = settings.get("exclude").map(|setting| setting.value.clone())
        else {
            continue;
        };
        let outer = Path::new(path).ancestors().skip(1).filter_map(|outer| before.get(outer.to_str()?));
        let inherited = machine.iter().chain(outer.flat_map(added_exclusions));
        let remove: BTreeSet<String> = inherited.filter(|rule| !add.contains(rule)).cloned().collect();
        settings.remove("exclude");
        settings.extend(change_exclusions(remove.into_iter().collect(), add));
    }
    sections.retain(|_, settings| !settings.is_empty());
}

fn added_exclusions(settings: &SettingsByField) -> &[String] {
    match settings.get("exclude").map(|setting| &setting.value) {
        Some(Value::List { add, .. }) => add,
        _ => &[],
    }
}

/// The field `exclude`, unless there is nothing to change.
fn change_exclusions(remove: Vec<String>, add: Vec<String>) -> Option<(String, Setting)> {
    let is_needed = !remove.is_empty() || !add.is_empty();
    is_needed.then(|| ("exclude".into(), Setting { value: Value::List { replace: false, remove, add }, fixed: false }))
}

/// The settings that can be set for a path, except for `exclude`.
fn file_settings(files: &KopiaFileRules, target: &KopiaTarget, notes: &mut ReviewNotes) -> SettingsByField {
    let mut names = files.ignore_dot_files.clone();
    names.retain(|name| check_or_report("ignore_file_names", name, (target, "files.ignoreDotFiles"), notes));
    let largest = if files.max_file_size == 0 { "none".into() } else { format!("{}B", files.max_file_size) };
    SettingsByField::from([
        list_setting("ignore_file_names", true, names),
        single_setting("exclude_caches", files.ignore_cache_dirs.unwrap_or(true)),
        single_setting("one_file_system", files.one_file_system.unwrap_or(false)),
        single_setting("largest_file", largest),
    ])
}

/// Whether a field accepts a value. If not, that is reported for the target and the setting of `origin`.
pub(super) fn check_or_report(field: &str, value: &str, origin: (&KopiaTarget, &str), notes: &mut ReviewNotes) -> bool {
    let checked = policy::field(field).and_then(|field| field.check(value));
    checked.map_err(|why| notes.add(origin.0, origin.1, format!("{value:?} was left out: {why}."))).is_ok()
}

pub(super) fn single_setting(field: &str, value: impl ToString) -> (String, Setting) {
    (field.into(), Setting { value: Value::One(value.to_string()), fixed: false })
}

pub(super) fn list_setting(field: &str, replace: bool, add: Vec<String>) -> (String, Setting) {
    (field.into(), Setting { value: Value::List { replace, remove: Vec::new(), add }, fixed: false })
}
