//! The exclusion rules of a backup, as the command line and the policy give them. `matcher` applies them.
//!
//! `rule_files` reads ignore files and markers, `protected` and `tool_data` recognise directories that need no pattern,
//! and `rule_record` stores the rules in the manifest, from which `rule_replay` applies them again.

pub(super) mod built_in;
pub(super) mod container_layers;
pub(super) mod matcher;
pub(super) mod protected;
pub(super) mod reach;
pub(super) mod review;
pub(super) mod rule_files;
mod rule_record;
pub(crate) mod rule_replay;
pub(super) mod tool_data;

use std::{collections::BTreeMap, io};

use env::{Files, files::Kind};
use patterns::Pattern;
use protocol::{
    codec::extensions::Extensions,
    path::{OsString, Path, PathBuf},
};

use self::{
    built_in::DefaultExclusions,
    matcher::{ExclusionMatcher, WalkedSource},
    protected::ProtectedDirs,
};
use crate::{error::RepoError, spelling::DiskSpeller};

/// The exclusion rules of a backup, or of one path section in a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupRules {
    /// Gitignore patterns. Those of a backup are relative to each outermost source, and one that starts with `/` also
    /// matches as an absolute path. Those of a section are relative to the root directory.
    pub patterns: Vec<String>,
    /// Patterns of a backup that ignore letter case. They follow `patterns`.
    pub caseless_patterns: Vec<String>,
    /// Whether all patterns, sections and ignore files ignore letter case. A backup sets this by its system.
    pub ignores_case: bool,
    /// The patterns of a section that take precedence over ignore files: fixed by an admin, or given with `--set`.
    pub overriding_patterns: Vec<String>,
    /// Excludes other file systems than that of the source. A mount point is kept as an empty directory.
    pub one_file_system: bool,
    /// Excludes the content of a directory that has a `CACHEDIR.TAG`, except for the tag.
    pub excludes_caches: bool,
    /// Excludes the content of a directory that has one of these marker files, except for the marker.
    pub marker_files: Vec<OsString>,
    /// Disables all ignore files.
    pub no_ignore_files: bool,
    /// The names of ignore files besides `.nuthatchignore`.
    pub ignore_file_names: Vec<OsString>,
    /// Excludes files that are longer than this, in bytes.
    pub largest_file: Option<u64>,
    /// The patterns of a section for files that are read even if their metadata is unchanged.
    pub always_read: Vec<String>,
    /// The patterns of a section for files that are not reported if they change while they are read.
    pub allow_inconsistent: Vec<String>,
    /// The policy's rules at and below some paths, parents first. The deepest such section applies.
    pub path_rules: Vec<(PathBuf, BackupRules)>,
    /// Sources that were reached through a symbolic link, each with the path of the link. Rules apply under both.
    pub aliases: Vec<(PathBuf, PathBuf)>,
    /// Sources that are block devices, or links to them. Each is stored as a regular file with the device's content.
    pub device_sources: Vec<PathBuf>,
    /// The names that identify the series in place of the sources, which wildcards may have selected.
    pub series_names: Option<Vec<PathBuf>>,
    /// The extensions of the manifest that describe the chosen series.
    pub series_extensions: Extensions,
    /// The number of the revision whose exclusions are in `path_rules`. None if the run has exclusions of its own.
    pub policy_revision: Option<u64>,
    /// Whether the series began with fewer sources.
    pub has_added_sources: bool,
    /// Whether the backup belongs to neither the policy nor a job.
    pub is_by_hand: bool,
    /// Whether the files that are walked include online copies of databases.
    pub has_online_copies: bool,
    /// The sources of a policy that were not found. The commit records them, so that retention holds their snapshots.
    pub missing_sources: Vec<PathBuf>,
    /// The sources that the machine has found itself. The objects of a built-in storage in them are excluded.
    pub found_sources: Vec<PathBuf>,
    /// The mounts and directories that the search for those sources has rejected, each with the reason. They are
    /// excluded unless a pattern includes them. The manifest does not record them, because mounts come and go.
    pub rejected_paths: BTreeMap<PathBuf, &'static str>,
    /// The new disks and folders that do not fit the storage. Each is excluded in the same way, and is a problem.
    pub waiting_paths: Vec<PathBuf>,
    /// The default exclusions of a section.
    pub defaults: DefaultExclusions,
    /// Warns of sources that are backed up although an exclusion matches them.
    pub reports_excluded_sources: bool,
    /// Directories that are excluded whatever the other rules say.
    pub protected_dirs: ProtectedDirs,
}

impl BackupRules {
    /// Refuses malformed patterns, and more patterns than can be tried on every name.
    pub fn check_patterns(&self) -> Result<(), RepoError> {
        ExclusionMatcher::new(self).map(drop)
    }

    /// Gives the sources their spelling on disk, here as well, so that each way of typing a path continues the same
    /// series. Blocks.
    pub fn use_on_disk_spelling(&mut self, files: &dyn Files, sources: &mut [PathBuf]) {
        let mut speller = DiskSpeller::new(files);
        let targets = self.aliases.iter_mut().map(|(target, _)| target);
        for path in sources.iter_mut().chain(targets).chain(self.series_names.iter_mut().flatten()) {
            *path = speller.spell(path);
        }
    }

    /// Returns whether a path within a source is excluded, with the text of the pattern that decides so, or `None` if
    /// no pattern matches. A backup decides in the same way, unless it finds an ignore file.
    pub fn deciding_pattern(
        &self,
        source: &Path,
        path: &Path,
        is_dir: bool,
    ) -> Result<Option<(bool, String)>, RepoError> {
        let matcher = ExclusionMatcher::new(self)?;
        Ok(deciding_pattern_within(&matcher, source, path, is_dir)
            .map(|pattern| (!pattern.is_negated, pattern.text.clone())))
    }

    /// Removes the paths that a pattern would exclude from a backup of `source`, which contains them.
    pub fn drop_excluded(
        &self,
        source: &Path,
        paths: &mut Vec<PathBuf>,
        is_dir: impl Fn(&Path) -> bool,
    ) -> Result<(), RepoError> {
        let matcher = ExclusionMatcher::new(self)?;
        paths.retain(|path| {
            deciding_pattern_within(&matcher, source, path, is_dir(path)).is_none_or(|pattern| pattern.is_negated)
        });
        Ok(())
    }

    /// Returns a test for the matches of a wildcard that are never backed up: protected directories, file systems such
    /// as `/proc`, and mounts of snapshots. As sources, they would be errors or be read in full. Blocks.
    pub fn unfit_source_test<'a>(&self, files: &'a dyn Files) -> impl Fn(&Path) -> bool + use<'a> {
        // The backup reports a data directory that cannot be read.
        let protected = self.protected_dirs.identify(files).ok();
        move |path: &Path| {
            let is_virtual = match files.stat(path) {
                Ok(metadata) if metadata.kind == Kind::Directory => {
                    files.directory(path).and_then(|directory| directory.is_virtual()).unwrap_or(false)
                }
                Ok(_) => false,
                // This error stands for another user's mount of snapshots.
                Err(error) => error.kind() == io::ErrorKind::CrossesDevices,
            };
            is_virtual
                || protected.as_ref().is_some_and(|protected| protected.protection_of_source(files, path).is_some())
        }
    }

    /// Describes the rules for display: the patterns, then the other rules as command-line options.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = self.patterns.clone();
        let options = [
            (self.one_file_system, "--one-file-system"),
            (self.excludes_caches, "--exclude-caches"),
            (self.no_ignore_files, "--no-ignore-files"),
        ];
        lines.extend(options.iter().filter(|(is_set, _)| *is_set).map(|(_, option)| (*option).into()));
        lines.extend(self.marker_files.iter().map(|name| format!("--exclude-if-present {}", name.to_string_lossy())));
        lines.extend(self.caseless_patterns.iter().map(|pattern| format!("--iexclude {pattern}")));
        lines.extend(self.ignore_file_names.iter().map(|name| format!("ignore_file_names={}", name.to_string_lossy())));
        lines.extend(self.largest_file.map(|bytes| format!("largest_file={bytes}B")));
        let mut root_rules = Vec::new();
        for (path, rules) in &self.path_rules {
            // Omit the rules already listed for the root directory.
            let descriptions: Vec<String> =
                rules.describe().into_iter().filter(|description| !root_rules.contains(description)).collect();
            if !descriptions.is_empty() {
                lines.push(format!("[{}: {}]", path.display(), descriptions.join(" ")));
            }
            if path.parent().is_none() {
                root_rules.extend(descriptions);
            }
        }
        lines
    }
}

/// The pattern that decides on a path in a walk from `source`, without ignore files. The exclusion of a directory on
/// the way takes precedence. Returns `None` if no pattern applies.
pub(super) fn deciding_pattern_within<'a>(
    matcher: &'a ExclusionMatcher,
    source: &Path,
    path: &Path,
    is_dir: bool,
) -> Option<&'a Pattern> {
    let sources: [WalkedSource; 1] = [matcher.prepare_source(source, &[])];
    let ancestors: Vec<&Path> = path.ancestors().take_while(|candidate| *candidate != source).collect();
    let mut deciding_pattern = None;
    for ancestor in ancestors.into_iter().rev() {
        deciding_pattern = matcher.deciding_pattern(ancestor, &|| is_dir || ancestor != path, &sources, None);
        if deciding_pattern.is_some_and(|pattern| !pattern.is_negated) {
            // A backup does not enter an excluded directory.
            break;
        }
    }
    deciding_pattern
}
