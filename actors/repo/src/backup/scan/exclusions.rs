//! Applies the exclusion rules during the walk, and reports the rules that have no effect.
//!
//! Invariant: a path that a pattern or `one_file_system` excludes is not opened, and its file system is not asked
//! about it, so an excluded mount that hangs cannot block the backup.

use std::{cell::LazyCell, io, sync::Arc};

use env::files::{Directory, Kind, Metadata, Name, Names};
use patterns::{Finding, IsDirectory, Pattern, Usage};
use protocol::{
    limits,
    path::{OsStr, Path},
};

use super::{Scanner, describe, frame::Within};
use crate::{
    backup::{
        matcher::Source,
        protected::Protection,
        review,
        rule_files::{self, IgnoreFile},
        tool_data,
    },
    data_dirs::DataDir,
    paths,
};

/// The total length of the ignore files that apply at one path. Compiled patterns take ten times as much memory.
const PATTERNS_BYTES_MAX: usize = 4 * limits::EXCLUDES_BYTES_MAX;
/// The reason why the contents of a mount point are excluded.
pub(super) const OTHER_FILE_SYSTEM: &str = "it is another file system";
/// The reason why a file is excluded by its size.
pub(super) const TOO_LARGE: &str = "it is larger than the policy's largest_file";

/// The exclusion of a path by a pattern.
struct Exclusion {
    reason: String,
    /// The pattern, if it is one of the policy's defaults.
    default: Option<String>,
}

impl Scanner {
    /// The sorted names in a directory that are to be visited, and whether those are all of its names. The next
    /// frame must be that of this directory.
    pub(super) fn list(
        &mut self,
        path: &Path,
        directory: &dyn Directory,
        metadata: &Metadata,
        prefetched: Option<Names>,
    ) -> io::Result<(Names, bool)> {
        // A prefetched directory is on the file system of its parent, which has been checked.
        let is_virtual = || prefetched.is_none() && directory.is_virtual().unwrap_or(false);
        if self.is_other_device(metadata) && (self.is_one_file_system(path) || is_virtual()) {
            self.skipped.excluded += 1;
            self.report_emptied(path, None, OTHER_FILE_SYSTEM);
            return Ok((Names::default(), false));
        }
        if let Some(names) = self.list_skeleton(path, directory, metadata) {
            return Ok((names?, false));
        }

        let mut names = match prefetched {
            Some(names) => names,
            None => self.latency.sorted_names(directory, usize::MAX)?,
        };

        let report = |name: &OsStr, error: &io::Error| {
            let marker = path.join(name);
            let reason = describe(error);
            self.progress.warn(format!("{} is ignored, so its directory is backed up: {reason}.", marker.display()));
        };
        let listing = (directory, metadata, &names);
        let marker = self.matcher.rules_at(path).find_map(|rules| rule_files::marker(rules, listing, &report));
        let marker = marker.map(ToOwned::to_owned);
        if let Some(marker) = &marker {
            self.skipped.excluded += names.len() as u64 - 1;
            let reason = format!("it contains {}", marker.to_string_lossy());
            let others: Names = names.iter().filter(|name| *name != marker.as_os_str()).collect();
            self.report_emptied(path, Some((directory, &others)), &reason);
            names = [marker].into_iter().collect();
        }

        for name in IgnoreFile::names(&self.matcher, path).iter().filter(|name| names.has(name)) {
            self.read_ignore_file(path, name, directory, metadata);
        }
        Ok((names, marker.is_none()))
    }

    /// Examines the directory that the walk has just listed and entered. Returns whether it has the keys of a role.
    pub(super) fn recognize_data_dir(&mut self) -> bool {
        let Some(frame) = self.stack.last_mut() else { return false };
        let names = frame.waiting.names();
        frame.data_dir = frame.directory.as_deref().and_then(|directory| DataDir::recognize(directory, Some(names)));
        frame.data_dir.is_some()
    }

    /// Whether a directory is on another file system than its source. Files are not compared, because an overlay shows
    /// them with the devices of its layers.
    pub(super) fn is_other_device(&self, metadata: &Metadata) -> bool {
        metadata.kind == Kind::Directory && self.within.last().is_some_and(|within| within.device != metadata.device)
    }

    pub(super) fn is_one_file_system(&self, path: &Path) -> bool {
        self.matcher.any_rule_at(path, |rules| rules.one_file_system)
    }

    /// The cached attributes of a mount point whose contents `one_file_system` or a default pattern excludes.
    pub(super) fn excluded_mount(&self, here: &dyn Directory, path: &Path) -> Option<Metadata> {
        let cached = || here.stat_cached(Name::last_of(path).ok()?).ok();
        if self.is_one_file_system(path) {
            if !self.stack.last()?.waiting.names().may_be_directory(path.file_name()?) {
                return None;
            }
            return cached().filter(|metadata| self.is_other_device(metadata));
        }
        if !self.is_skeleton_end(path) {
            return None;
        }
        let device = here.metadata().ok()?.device;
        cached().filter(|metadata| metadata.kind == Kind::Directory && metadata.device != device)
    }

    /// Applies an ignore file of the directory `above`, which the walk is about to enter. A file or line that cannot be
    /// used is reported as a problem.
    fn read_ignore_file(&mut self, above: &Path, name: &OsStr, directory: &dyn Directory, metadata: &Metadata) {
        let path = above.join(name);
        let held: usize = self.ignore_files.iter().map(|(_, file)| file.len).sum();
        match IgnoreFile::read(above, name, directory, metadata, self.matcher.rules().ignores_case) {
            Ok((file, _)) if held + file.len > PATTERNS_BYTES_MAX => {
                self.problem(
                    &path,
                    "its patterns are not used: together with the ignore files in parent directories, they exceed \
                     the size limit",
                );
            }
            Ok((file, errors)) => {
                for reason in errors {
                    self.problem(&path, reason);
                }
                let is_in_source = self.sources.last().is_some_and(|source| source.path == above);
                for warning in review::of_ignore_file(&self.matcher, &file, is_in_source) {
                    self.progress.warn(warning);
                }
                self.ignore_files.push((self.stack.len() + 1, Arc::new(file)));
            }
            Err(error) => self.problem(&path, format!("its patterns are not used: {}", describe(&error))),
        }
    }

    /// The reason, if a listed entry of the directory being walked is excluded by its name, and nothing of it is kept.
    /// `was_stored` says whether the previous backup has the entry.
    pub(super) fn exclusion_of_listed(
        &mut self,
        here: &dyn Directory,
        path: &Path,
        was_stored: bool,
    ) -> Option<String> {
        let name = path.file_name()?;
        let frame = self.stack.last()?;
        if let Some(data_dir) = frame.data_dir.filter(|data_dir| data_dir.withholds(name)) {
            return Some(Protection::Role(data_dir.role).reason());
        }
        let Some(Exclusion { reason, default }) = self.excluding_pattern(here, path, &self.sources) else {
            let relative = paths::below(path, &self.sources.first()?.path);
            self.review.walk.passed(path, relative, &|| frame.waiting.names().may_be_directory(name));
            return None;
        };
        let Some(pattern) = default else { return Some(reason) };
        if self.enter_skeleton(here, path, &pattern, &reason) {
            return None;
        }
        if was_stored {
            self.record_newly_excluded(here, path);
        }
        Some(reason)
    }

    /// The reason, if a pattern excludes an entry of the directory being walked, which lies in `sources`.
    pub(super) fn exclusion_by_pattern(&self, here: &dyn Directory, path: &Path, sources: &[Source]) -> Option<String> {
        self.excluding_pattern(here, path, sources).map(|exclusion| exclusion.reason)
    }

    /// The exclusion of an entry of `here` by a pattern, or `None` if no pattern excludes it. It also warns of a
    /// pattern in an ignore file that a stronger one overrules.
    fn excluding_pattern(&self, here: &dyn Directory, path: &Path, sources: &[Source]) -> Option<Exclusion> {
        let stat_entry = || Name::last_of(path).and_then(|name| here.stat_cached(name));
        let is_dir = LazyCell::new(|| stat_entry().is_ok_and(|found| found.kind == Kind::Directory));
        let ignored = self.nearest_ignore_pattern(path, &|| *is_dir);
        let decided = self.matcher.decide(path, &|| *is_dir, sources, ignored.map(|(_, pattern)| pattern));
        if let Some(((file, overruled), decided)) = ignored.zip(decided)
            && overruled.is_negated != decided.is_negated
        {
            let finding = Finding::Overruled { pattern: overruled.text.clone(), by: decided.text.clone() };
            self.progress.warn(file.warning(&finding));
        }

        let pattern = decided.filter(|pattern| !pattern.is_negated)?;
        let mut default = None;
        let reason = match ignored.filter(|(_, own)| std::ptr::eq(*own, pattern)) {
            Some((file, _)) => format!("it matches '{}' in {}", pattern.text, file.path().display()),
            None if self.matcher.command_line().list().iter().any(|own| std::ptr::eq(own, pattern)) => {
                self.report_anchored(path, &|| *is_dir, sources, pattern, ignored.map(|(_, pattern)| pattern));
                format!("it matches '{}' on the command line", pattern.text)
            }
            None => {
                let mut defaults = self.matcher.rules_at(path).flat_map(|rules| &rules.built_in.patterns);
                default = defaults.find(|text| **text == pattern.text).cloned();
                format!("it matches '{}' in the policy", pattern.text)
            }
        };
        Some(Exclusion { reason, default })
    }

    /// The reason, if an entry is another tool's snapshot or layers, and no pattern includes it again.
    fn exclusion_of_tool_data(&mut self, here: &dyn Directory, path: &Path, metadata: &Metadata) -> Option<String> {
        let reason = tool_data::exclusion(&self.matcher, &self.sources.last()?.path, here, path, metadata)?;
        if self.matcher.decide(path, &|| true, &self.sources, None).is_some_and(|pattern| pattern.is_negated) {
            return None;
        }
        self.record_newly_excluded(here, path);
        // `restore --delete` must also spare the snapshots that the tool makes later.
        self.stack.last_mut()?.omitted.set_unknown();
        Some(reason.into())
    }

    /// The reason, if an entry of the directory being walked is excluded by its size, identity or structure.
    pub(super) fn exclusion_by_metadata(
        &mut self,
        here: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<String> {
        if let Some(reason) = self.exclusion_of_tool_data(here, path, metadata) {
            return Some(reason);
        }
        let protection = self.protected.of_entry(here, path, metadata);
        if protection == Some(Protection::Storage) {
            self.progress.warn(format!("{} is excluded: {}.", path.display(), Protection::Storage.reason()));
        }
        let is_too_large = metadata.kind == Kind::File && self.matcher.is_too_large(path, metadata.len);
        protection.map(Protection::reason).or_else(|| is_too_large.then(|| TOO_LARGE.into()))
    }

    /// Excludes an entry that no backup stores. This is a problem only if it was named as a source.
    pub(super) fn leave_out(&mut self, path: &Path, reason: &str) {
        self.skipped.excluded += 1;
        if self.within.last().is_some_and(|source| source.depth > self.stack.len()) {
            self.problem(path, reason);
        } else if let Ok(here) = self.here() {
            self.report_excluded(&*here, path, reason);
        }
    }

    /// Whether a path is a source whose block device is to be read.
    pub(super) fn is_device(&self, path: &Path) -> bool {
        self.matcher.rules().devices.iter().any(|device| device == path)
    }

    /// Whether the ignore files alone would exclude a path.
    pub(super) fn is_ignored(&self, path: &Path, is_dir: bool) -> bool {
        self.nearest_ignore_pattern(path, &|| is_dir).is_some_and(|(_, pattern)| !pattern.is_negated)
    }

    fn nearest_ignore_pattern(&self, path: &Path, is_dir: IsDirectory<'_>) -> Option<(&IgnoreFile, &Pattern)> {
        self.ignore_files_at(usize::MAX).find_map(|file| Some((&**file, file.decide(path, is_dir)?)))
    }

    /// The ignore files that apply in the open directory at a stack depth, the nearest first.
    pub(super) fn ignore_files_at(&self, depth: usize) -> impl Iterator<Item = &Arc<IgnoreFile>> {
        let apart = self.within.iter().rfind(|source| source.is_apart && source.depth <= depth);
        let depths = apart.map_or(0, |source| source.depth)..=depth;
        self.ignore_files.iter().rev().filter(move |(at, _)| depths.contains(at)).map(|(_, file)| file)
    }

    /// Starts the walk of a source whose frame will be the next.
    pub(super) fn enter_source(&mut self, path: &Path, device: u64, is_apart: bool) {
        self.within.push(Within { depth: self.stack.len() + 1, device, is_apart });
        self.sources.push(self.matcher.source(path, &self.sources));
    }

    /// Forgets the sources and ignore files of directories that are no longer open.
    pub(super) fn drop_closed_rules(&mut self) {
        let open = self.stack.len();
        self.within.pop_if(|within| within.depth > open);
        self.sources.truncate(self.within.len());
        self.ignore_files.truncate(self.ignore_files.partition_point(|(depth, _)| *depth <= open));
    }

    /// Reports a source as a problem if it is protected, and returns whether it is.
    pub(super) fn refuse_protected(&mut self, path: &Path) -> bool {
        let protection = self.protected.of_source(&*self.files, path);
        protection.inspect(|protection| self.problem(path, protection.reason())).is_some()
    }

    /// Warns if the command line leaves nothing of a directory that is about to be entered as an outermost source.
    pub(super) fn report_emptied_source(&self, source: &Path) {
        if self.sources.is_empty()
            && let Some(warning) = review::of_source(&self.matcher, source)
        {
            self.progress.warn(warning);
        }
    }

    /// Warns if a pattern of the command line that is meant for the system has excluded a directory in a source.
    fn report_anchored(
        &self,
        path: &Path,
        is_dir: IsDirectory<'_>,
        sources: &[Source],
        pattern: &Pattern,
        ignored: Option<&Pattern>,
    ) {
        if pattern.is_rooted
            && self.matcher.is_included_without_anchors(path, is_dir, sources, ignored)
            && let Some(warning) = self.review.of_anchored(&*self.files, pattern, path, is_dir)
        {
            self.progress.warn(warning);
        }
    }

    /// Warns of patterns on the command line that the whole walk has not matched, if they name a path or look mistaken.
    pub(super) fn report_unmatched(&self) {
        for finding in self.review.walk.findings(self.matcher.command_line(), Usage::Backup) {
            self.progress.warn(finding.to_string());
        }
    }
}
