//! Resolves a policy's sources on this machine: links, wildcards, devices and missing paths.

use std::{collections::BTreeSet, sync::Arc};

use control::policy::{OTHER_LOCAL_DATA, PolicyLayers, SettingOrigin, shown_value};
use env::{
    Env, Files,
    files::{Kind, Metadata, Mount},
};
use protocol::{
    format::guest,
    path::{Component, OsString, Path, PathBuf},
    record::Selector,
    system::System,
};
use repo::{BackupRules, ProtectedDirs, RepoError, RunProgress, SourceWildcard};

use super::{
    discovery::{Findings, SourceSearch},
    request::BackupRequest,
};
use crate::{
    policy::{is_device_name, path_rules},
    state::formats::FoundSources,
};

/// Links that are followed from a source.
const LINKS_MAX: usize = 8;
const WILDCARD_PREFIX: &str = "wildcard:";

/// A policy's sources, resolved on this machine.
#[derive(Default)]
pub(crate) struct ResolvedSources {
    /// The files of the host, in which the sources lie if this process runs in a container.
    pub host_files: Option<Arc<dyn Files>>,
    /// The existing sources. Symbolic links are resolved, because a source such as `/home` means its content.
    existing: Vec<PathBuf>,
    /// The sources that are symbolic links: the target of each, and the link.
    aliases: Vec<(PathBuf, PathBuf)>,
    /// Those of `existing` that are block devices, or links to them.
    devices: Vec<PathBuf>,
    /// A reason for each source that cannot be backed up.
    pub missing_reasons: Vec<String>,
    /// The paths and wildcards that those reasons are about.
    missing_paths: Vec<PathBuf>,
    /// The names that identify the series: each path and each wildcard. A missing source stays among them, because
    /// retention notices a loss only within a series.
    series_names: Vec<PathBuf>,
    /// The policy's exclusions.
    path_rules: Vec<(PathBuf, BackupRules)>,
    system: System,
    /// The result of the search for further default sources.
    pub(super) findings: Findings,
    /// The rules that the search has applied.
    pub(super) search_rules: BackupRules,
    /// The found paths that do not fit the storage.
    pub(super) waiting: Vec<PathBuf>,
}

impl ResolvedSources {
    /// Resolves the sources on this machine, or on its host if it is a container. Blocks.
    pub fn resolve_on_host(
        env: &Env,
        layers: &PolicyLayers,
        protected: &ProtectedDirs,
        progress: &RunProgress,
    ) -> Self {
        let configured: Vec<PathBuf> =
            layers.resolve().items("sources").iter().map(|item| (&item.text).into()).collect();
        let host_files = env.host.outside_container(&configured);
        if let Some(warning) = env.host.missed_mounts_warning() {
            progress.warn(warning);
        }
        let files = &**host_files.as_ref().unwrap_or(&env.files);
        let former_disks = FoundSources::load(env).disks.iter().map(PathBuf::from).collect();
        let sources = Self::resolve_with_mounts(files, files.mounts(), &former_disks, layers, protected, progress);
        Self { host_files, ..sources }
    }

    /// Resolves the sources. Blocks.
    pub fn resolve(
        files: &dyn Files,
        layers: &PolicyLayers,
        protected: &ProtectedDirs,
        progress: &RunProgress,
    ) -> Self {
        Self::resolve_with_mounts(files, files.mounts(), &BTreeSet::new(), layers, protected, progress)
    }

    /// Resolves the sources, and searches a machine with these mounts for the rest of the default sources. Blocks.
    pub(super) fn resolve_with_mounts(
        files: &dyn Files,
        mounts: Option<Vec<Mount>>,
        former_disks: &BTreeSet<PathBuf>,
        layers: &PolicyLayers,
        protected: &ProtectedDirs,
        progress: &RunProgress,
    ) -> Self {
        let mut sources =
            Self { path_rules: path_rules(layers, |resolved| resolved), system: layers.system, ..Self::default() };
        let resolved = layers.resolve();
        if resolved.falls_back_to_default_sources() {
            let defaults: Vec<String> = resolved.items("sources").iter().map(|item| shown_value(&item.text)).collect();
            progress.warn(format!(
                "The policy's sources are for another system, so this machine backs up its defaults: {} and \
                 {OTHER_LOCAL_DATA}.",
                defaults.join(", ")
            ));
        }

        let mut listed = Vec::new();
        let mut named = Vec::new();
        for item in resolved.items("sources") {
            let is_default = item.origin == SettingOrigin::Default;
            let count_before = sources.existing.len();
            sources.add_source(files, &item.text, is_default, protected, progress);
            let of_origin = if is_default { &mut listed } else { &mut named };
            of_origin.extend_from_slice(&sources.existing[count_before..]);
        }
        if let Some((scope, mounts)) = layers.discovery().zip(mounts) {
            // As patterns they are in the manifest, so retention does not take a newly skipped path for a loss.
            for (_, section) in &mut sources.path_rules {
                section.patterns.splice(0..0, scope.patterns());
            }
            sources.search_rules = sources.exclusion_rules(protected);
            progress.record_access(Some(Path::new("/")));
            let rules = &sources.search_rules;
            let search = SourceSearch {
                files,
                mounts: &mounts,
                scope: &scope,
                listed: &listed,
                named: &named,
                former_disks,
                rules,
            };
            sources.findings = search.run();
        }
        progress.record_access(None);
        sources.existing.sort();
        sources.existing.dedup();
        sources
    }

    /// Resolves one source of the policy, which is a path or a wildcard. A default source may be absent.
    fn add_source(
        &mut self,
        files: &dyn Files,
        source: &str,
        is_default: bool,
        protected: &ProtectedDirs,
        progress: &RunProgress,
    ) {
        let text = shown_value(source);
        let typed = Path::new(source);
        // Each walk asks libvirt for the guests, and reports those that are missing.
        if guest::name_in(typed).is_some() {
            self.series_names.push(typed.into());
            self.existing.push(typed.into());
            return;
        }
        progress.record_access(Some(typed));
        let respelled = (!source.is_ascii()).then(|| repo::on_disk_spelling(files, typed));
        let literal = respelled.as_deref().unwrap_or(typed);
        let wildcard = SourceWildcard::parse_on(source, self.system);
        let target = resolve_links(files, literal);
        // The literal path cannot be examined if a directory on the way may not be searched.
        if let Some(wildcard) = &wildcard
            && files.stat(literal).is_err()
        {
            self.add_wildcard_matches(files, source, wildcard, protected);
            return;
        }

        match target {
            Ok(Some(path)) => {
                let has_other_matches =
                    wildcard.is_some_and(|wildcard| wildcard.expand(files).paths.iter().any(|other| other != literal));
                if has_other_matches {
                    progress.warn(format!(
                        "The source {text} exists under exactly that name, so the other paths that it matches are not \
                         backed up."
                    ));
                }
                self.series_names.push(if path == literal { path.clone() } else { link_name(literal) });
                let kind = files.stat(&path).map(|metadata| metadata.kind);
                if matches!(kind, Ok(Kind::CharDevice | Kind::Fifo | Kind::Socket)) {
                    let why = format!("{text} is a pipe, a socket or a character device, which a backup cannot read");
                    self.add_missing(literal, why);
                } else {
                    self.add_named(files, path, literal);
                }
            }
            Ok(None) if is_default => {}
            Ok(None) => {
                self.series_names.push(literal.into());
                self.add_missing(literal, format!("{text} does not exist"));
            }
            Err(why) => {
                let is_link = files.stat(literal).is_ok_and(|metadata| metadata.kind == Kind::Symlink);
                self.series_names.push(if is_link { link_name(literal) } else { literal.into() });
                self.add_missing(literal, format!("{text} {why}"));
            }
        }
    }

    /// Makes them the sources of a request, with the policy's exclusions. Fails if there are none.
    pub fn apply_to(mut self, request: &mut BackupRequest) -> Result<(), RepoError> {
        let layers = vec![(Selector::Cluster, request.overrides.clone())];
        let overrides = PolicyLayers { layers, system: self.system, ..PolicyLayers::default() }.resolve();
        if let Some(source) = overrides.foreign_sources.first() {
            return Err(RepoError::invalid(format!(
                "the source {} is for another system: name a path of this machine",
                shown_value(&source.text)
            )));
        }
        request.rules.found_sources = self.add_found();
        if self.existing.is_empty() {
            let why =
                format!("none of the policy's sources exists on this machine: {}", self.missing_reasons.join("; "));
            return Err(RepoError::invalid(why.trim_end_matches(": ")));
        }
        request.sources = self.existing;
        request.rules.path_rules = self.path_rules;
        request.rules.aliases = self.aliases;
        request.rules.device_sources = self.devices;
        request.rules.missing_sources = self.missing_paths;
        request.rules.rejected_paths = self.findings.rejected;
        request.rules.waiting_paths = self.waiting;
        request.rules.series_names = Some(self.series_names);
        Ok(())
    }

    /// Adds the found paths that do not wait, and that the walk does not reach from another source. Returns them.
    fn add_found(&mut self) -> Vec<PathBuf> {
        let mut added = Vec::new();
        for found in self.findings.found.iter().filter(|found| !self.waiting.contains(&found.path)) {
            let is_barrier = |path: &Path| {
                self.findings.rejected.contains_key(path) || self.waiting.iter().any(|waiting| waiting == path)
            };
            let mut on_the_way = found.path.ancestors().take_while(|ancestor| !is_barrier(ancestor));
            if !on_the_way.any(|ancestor| self.existing.iter().any(|source| source == ancestor)) {
                self.existing.push(found.path.clone());
                added.push(found.path.clone());
            }
        }
        self.existing.sort();
        added
    }

    /// The rules by which a path that nobody has named can be excluded.
    fn exclusion_rules(&self, protected: &ProtectedDirs) -> BackupRules {
        BackupRules {
            path_rules: self.path_rules.clone(),
            protected_dirs: protected.clone(),
            ignores_case: self.system.ignores_case(),
            ..BackupRules::default()
        }
    }

    /// Adds a source, and has it read if it is a block device.
    fn add_named(&mut self, files: &dyn Files, mut path: PathBuf, named: &Path) {
        if files.stat(&path).is_ok_and(|metadata| metadata.kind == Kind::BlockDevice) {
            // The target of a link such as /dev/vg0/root can change at each boot.
            if is_device_name(named) {
                path = named.into();
            }
            self.devices.push(path.clone());
        }
        self.add_existing(path, named);
    }

    fn add_existing(&mut self, path: PathBuf, named: &Path) {
        if path != named {
            self.aliases.push((path.clone(), named.into()));
        }
        self.existing.push(path);
    }

    /// Records a source that cannot be backed up.
    fn add_missing(&mut self, path: &Path, reason: String) {
        self.missing_reasons.push(reason);
        self.missing_paths.push(path.into());
    }

    /// Adds the matches of a wildcard. Nobody has named them, so the policy's patterns can exclude them.
    fn add_wildcard_matches(
        &mut self,
        files: &dyn Files,
        text: &str,
        wildcard: &SourceWildcard,
        protected: &ProtectedDirs,
    ) {
        let missing_before = self.missing_reasons.len();
        let found_before = self.existing.len();
        let written = Path::new(text);
        let mut expansion = wildcard.expand(files);
        if expansion.paths.is_empty() && expansion.errors.is_empty() {
            self.add_missing(written, format!("{} matches nothing", shown_value(text)));
        }
        for error in &expansion.errors {
            self.add_missing(written, format!("{}: {error}", shown_value(text)));
        }
        let rules = self.exclusion_rules(protected);
        let is_dir = |path: &Path| files.stat(path).is_ok_and(|metadata| metadata.kind == Kind::Directory);
        // The backup reports malformed patterns.
        let _ = rules.drop_excluded(wildcard.base(), &mut expansion.paths, is_dir);
        expansion.paths.retain(|path| !repo::is_unnamed_snapshot(files, written, path));
        let is_unfit = rules.unfit_source_test(files);
        for matched in expansion.paths {
            match resolve_links(files, &matched) {
                Ok(Some(path)) if is_unfit(&path) => {}
                // A wildcard elsewhere is not meant to read whole disks.
                Ok(Some(path)) if is_device_name(written) => self.add_named(files, path, &matched),
                Ok(Some(path)) => self.add_existing(path, &matched),
                Ok(None) => {}
                Err(why) => self.add_missing(&matched, format!("{} {why}", matched.display())),
            }
        }
        if self.existing.len() > found_before || self.missing_reasons.len() > missing_before {
            self.series_names.push(wildcard_name(written));
        }
    }
}

/// The paths that the default sources of a machine cover besides the listed ones, for its hooks.
pub(super) async fn found_paths(env: &Env, policy: &PolicyLayers) -> Vec<String> {
    if policy.discovery().is_none() {
        return Vec::new();
    }
    let host_env = env.clone();
    let policy = policy.clone();
    let search = move || {
        ResolvedSources::resolve_on_host(&host_env, &policy, &ProtectedDirs::default(), &RunProgress::default())
            .add_found()
    };
    env::run_blocking(&*env.blocking, search).await.iter().map(|path| path.to_string_lossy().into_owned()).collect()
}

/// The name in a series of a source that is reached through a symbolic link, wherever that leads today. The prefix
/// keeps it apart from backups of the link itself.
pub(super) fn link_name(link: &Path) -> PathBuf {
    let mut name = OsString::from("link:");
    name.push(link);
    name.into()
}

/// The name in a series of a wildcard. The prefix keeps it apart from the series of the literal path.
fn wildcard_name(wildcard: &Path) -> PathBuf {
    let mut name = OsString::from(WILDCARD_PREFIX);
    name.push(wildcard);
    name.into()
}

/// Whether a name in a series is that of a wildcard.
pub(super) fn is_wildcard_name(name: &[u8]) -> bool {
    name.starts_with(WILDCARD_PREFIX.as_bytes())
}

/// The names that a source can have in a series.
pub(super) fn series_names_of(source: &Path) -> [PathBuf; 3] {
    [source.into(), link_name(source), wildcard_name(source)]
}

/// Resolves symbolic links. Returns None for a missing path, and leaves other I/O errors to the backup.
fn resolve_links(files: &dyn Files, path: &Path) -> Result<Option<PathBuf>, &'static str> {
    const BROKEN: &str = "is a broken symbolic link";
    // Otherwise a user could plant a link that makes root back up files that the user cannot read.
    let is_foreign = |metadata: &Metadata| metadata.kind == Kind::Symlink && metadata.uid != 0 && files.may_set_owner();
    let mut path = path.to_owned();
    for links in 0..LINKS_MAX {
        let is_below_foreign_link =
            path.ancestors().skip(1).any(|above| files.stat(above).is_ok_and(|metadata| is_foreign(&metadata)));
        if is_below_foreign_link {
            return Err("is below a symbolic link that root does not own: name the link's target instead");
        }
        let link = match files.stat(&path) {
            Ok(metadata) if metadata.kind == Kind::Symlink => metadata,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return if links == 0 { Ok(None) } else { Err(BROKEN) };
            }
            _ => return Ok(Some(path)),
        };

        let target =
            files.open_parent(&path).and_then(|(directory, name)| directory.read_link(name)).map_err(|_| BROKEN)?;
        // The link may have been swapped between the check of its owner and the read.
        let is_same = |current: Metadata| (current.inode, current.ctime) == (link.inode, link.ctime);
        if is_foreign(&link) || !files.stat(&path).is_ok_and(is_same) {
            return Err("is a symbolic link that root does not own: name its target instead");
        }
        path = link_destination(path, Path::new(&target));
    }
    Err(BROKEN)
}

/// The path to which a link with this target leads. `..` is resolved without looking at the disk.
fn link_destination(link: PathBuf, target: &Path) -> PathBuf {
    let mut path = link;
    path.pop();
    for part in target.components() {
        match part {
            Component::ParentDir => _ = path.pop(),
            Component::CurDir => {}
            part => path.push(part),
        }
    }
    path
}

#[cfg(test)]
#[path = "sources_tests.rs"]
mod tests;
