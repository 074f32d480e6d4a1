//! Applies the exclusion rules during the walk, and reports the rules that have no effect.
//!
//! Invariant: a path that a pattern or `one_file_system` excludes is not opened, and its file system is not asked
//! about it, so an excluded mount that hangs cannot block the backup.

pub(super) mod dropped_paths;
mod excluded_sources;
mod layers;
pub(super) mod listing;
pub(super) mod pattern_scope;
mod skeletons;

use std::{cell::LazyCell, sync::Arc};

use env::{
    Files,
    files::{Directory, Kind, Metadata, Name},
};
use patterns::{IsDirectory, Pattern, PatternFinding, PatternUsage};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::Path,
};

use self::{excluded_sources::ExcludedSources, layers::LayerRoutes, skeletons::OpenSkeleton};
use super::{
    directory::{DirectoryStack, frame::ScanFrame},
    is_directory,
};
use crate::{
    backup::rules::{
        matcher::{ExclusionMatcher, WalkedSource},
        protected::{ProtectedIdentities, ProtectionReason},
        review::{self, OptionsReview},
        rule_files::IgnoreFile,
        tool_data,
    },
    paths,
    progress::RunProgress,
};

/// The reason why the contents of a mount point are excluded.
pub const OTHER_FILE_SYSTEM: &str = "it is another file system";
/// The reason why a file is excluded by its size.
pub(super) const TOO_LARGE: &str = "it is larger than the policy's largest_file";

/// The exclusion of a path by its name.
pub struct NameExclusion {
    pub reason: String,
    /// The pattern, if it is one of the policy's defaults.
    pub default_pattern: Option<String>,
}

/// The source that is being walked.
pub struct OpenSource {
    /// The stack depth of its frame.
    pub depth: usize,
    /// The file system that it is on.
    pub device: u64,
    /// Whether ignore files above it would exclude it. Their patterns then do not apply inside it.
    pub is_ignored_above: bool,
}

/// The exclusion rules that apply at the position of the walk.
pub struct WalkRules {
    files: Arc<dyn Files>,
    /// Receives the warnings about rules.
    progress: Arc<RunProgress>,
    matcher: Arc<ExclusionMatcher>,
    protected_dirs: Arc<ProtectedIdentities>,
    /// The sources that contain the current directory, outermost first.
    open_sources: Vec<OpenSource>,
    /// The same sources, as the matcher needs them.
    matcher_sources: Vec<WalkedSource>,
    /// The ignore files of the open directories, deepest last, each with the stack depth of its directory.
    ignore_files: Vec<(usize, Arc<IgnoreFile>)>,
    skeleton: Option<OpenSkeleton>,
    layer_routes: LayerRoutes,
    excluded_sources: ExcludedSources,
    options_review: OptionsReview,
}

impl WalkRules {
    pub fn new(
        files: Arc<dyn Files>,
        progress: Arc<RunProgress>,
        matcher: ExclusionMatcher,
        protected_dirs: ProtectedIdentities,
    ) -> Self {
        Self {
            files,
            progress,
            options_review: OptionsReview::new(&matcher),
            matcher: Arc::new(matcher),
            protected_dirs: Arc::new(protected_dirs),
            open_sources: Vec::new(),
            matcher_sources: Vec::new(),
            ignore_files: Vec::new(),
            skeleton: None,
            layer_routes: LayerRoutes::new(),
            excluded_sources: ExcludedSources::default(),
        }
    }

    pub fn matcher(&self) -> &Arc<ExclusionMatcher> {
        &self.matcher
    }

    pub fn protected_dirs(&self) -> &Arc<ProtectedIdentities> {
        &self.protected_dirs
    }

    /// Starts the walk of a source whose frame will be the next on the stack.
    pub fn enter_source(&mut self, path: &Path, device: u64, is_ignored_above: bool, stack: &DirectoryStack) {
        self.open_sources.push(OpenSource { depth: stack.depth() + 1, device, is_ignored_above });
        self.matcher_sources.push(self.matcher.prepare_source(path, &self.matcher_sources));
    }

    /// Forgets the sources and ignore files of directories that are no longer open.
    pub fn leave_closed_directories(&mut self, stack: &DirectoryStack) {
        self.open_sources.pop_if(|source| source.depth > stack.depth());
        self.matcher_sources.truncate(self.open_sources.len());
        let open_file_count = self.ignore_files.partition_point(|(depth, _)| *depth <= stack.depth());
        self.ignore_files.truncate(open_file_count);
    }

    pub fn is_inside_source(&self) -> bool {
        !self.open_sources.is_empty()
    }

    pub fn innermost_source(&self) -> Option<&OpenSource> {
        self.open_sources.last()
    }

    pub fn is_innermost_source(&self, path: &Path) -> bool {
        self.matcher_sources.last().is_some_and(|source| source.path == path)
    }

    pub fn set_source_device(&mut self, device: u64) {
        if let Some(source) = self.open_sources.last_mut() {
            source.device = device;
        }
    }

    /// The sources that contain the open directory at a stack depth, outermost first.
    pub fn sources_at_depth(&self, depth: usize) -> &[WalkedSource] {
        &self.matcher_sources[..self.open_sources.partition_point(|source| source.depth <= depth)]
    }

    /// The device of the innermost source that contains the open directory at a stack depth.
    pub fn source_device_at_depth(&self, depth: usize) -> Option<u64> {
        Some(self.open_sources[..self.sources_at_depth(depth).len()].last()?.device)
    }

    /// The ignore files that apply in the open directory at a stack depth, the nearest first.
    pub fn ignore_files_at_depth(&self, depth: usize) -> impl Iterator<Item = &Arc<IgnoreFile>> {
        // A source that was named in spite of the ignore files above it is not subject to them.
        let exempt_source = self.open_sources.iter().rfind(|source| source.is_ignored_above && source.depth <= depth);
        let depths = exempt_source.map_or(0, |source| source.depth)..=depth;
        self.ignore_files.iter().rev().filter(move |(file_depth, _)| depths.contains(file_depth)).map(|(_, file)| file)
    }

    /// Whether a path is a source whose block device is to be read.
    pub fn is_device_source(&self, path: &Path) -> bool {
        self.matcher.rules().device_sources.iter().any(|device| device == path)
    }

    /// Whether a directory is on another file system than its source. Files are not compared, because an overlay shows
    /// them with the devices of its layers.
    fn is_on_other_file_system(&self, metadata: &Metadata) -> bool {
        metadata.kind == Kind::Directory
            && self.innermost_source().is_some_and(|source| source.device != metadata.device)
    }

    fn stays_on_one_file_system(&self, path: &Path) -> bool {
        self.matcher.any_rule_at(path, |rules| rules.one_file_system)
    }

    /// Returns the attributes of `path` if it is a mount point whose contents `one_file_system` or a default pattern
    /// excludes. They come from the kernel's cache, so that a mount whose server hangs cannot block the backup.
    pub fn stat_excluded_mount(
        &self,
        parent_dir: &dyn Directory,
        path: &Path,
        stack: &DirectoryStack,
    ) -> Option<Metadata> {
        let cached_metadata = || parent_dir.stat_cached(Name::last_of(path).ok()?).ok();
        if self.stays_on_one_file_system(path) {
            // The type in the listing saves a system call for each file.
            if !stack.current()?.pending_names.all_names().may_be_directory(path.file_name()?) {
                return None;
            }
            return cached_metadata().filter(|metadata| self.is_on_other_file_system(metadata));
        }
        if !self.skeleton_excludes_mount_at(path) {
            return None;
        }
        let parent_device = parent_dir.metadata().ok()?.device;
        cached_metadata().filter(|metadata| metadata.kind == Kind::Directory && metadata.device != parent_device)
    }

    /// Returns the reason if a listed entry of the current directory is excluded by its name: it is one of Nuthatch's
    /// own keys, or a pattern matches it. Returns `None` if the walk must visit it.
    pub fn exclusion_by_name(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        frame: &ScanFrame,
    ) -> Option<NameExclusion> {
        let name = path.file_name()?;
        if let Some(data_dir) = frame.data_dir.filter(|data_dir| data_dir.is_left_out_of_backups(name)) {
            return Some(NameExclusion {
                reason: ProtectionReason::RoleKeys(data_dir.role).reason(),
                default_pattern: None,
            });
        }
        let Some(exclusion) = self.exclusion_by_pattern(parent_dir, path) else {
            // The review uses the included paths to find mistaken patterns on the command line.
            let relative_path = paths::relative_to(path, &self.matcher_sources.first()?.path);
            self.options_review
                .walk
                .record_included(path, relative_path, &|| frame.pending_names.all_names().may_be_directory(name));
            return None;
        };
        // A default pattern may keep the directory itself, and exclude only its files.
        if let Some(pattern) = &exclusion.default_pattern
            && (self.enter_skeleton(parent_dir, path, pattern, &exclusion.reason)
                || self.enter_layers(parent_dir, path))
        {
            return None;
        }
        Some(exclusion)
    }

    /// The exclusion of an entry of the current directory by a pattern, if there is one.
    pub fn exclusion_by_pattern(&self, parent_dir: &dyn Directory, path: &Path) -> Option<NameExclusion> {
        self.exclusion_in_sources(parent_dir, path, &self.matcher_sources)
    }

    /// The exclusion by a pattern of an entry that lies in `sources`, if there is one. It also warns of a pattern in an
    /// ignore file that a stronger one overrules.
    pub fn exclusion_in_sources(
        &self,
        parent_dir: &dyn Directory,
        path: &Path,
        sources: &[WalkedSource],
    ) -> Option<NameExclusion> {
        let stat_entry = || Name::last_of(path).and_then(|name| parent_dir.stat_cached(name));
        let is_dir = LazyCell::new(|| stat_entry().is_ok_and(|metadata| metadata.kind == Kind::Directory));
        let ignore_match = self.nearest_ignore_pattern(path, &|| *is_dir);
        let ignore_pattern = ignore_match.map(|(_, pattern)| pattern);
        let deciding_pattern = self.matcher.deciding_pattern(path, &|| *is_dir, sources, ignore_pattern)?;
        if let Some((ignore_file, overruled)) = ignore_match
            && overruled.is_negated != deciding_pattern.is_negated
        {
            let finding =
                PatternFinding::Overruled { pattern: overruled.text.clone(), by: deciding_pattern.text.clone() };
            self.progress.warn(ignore_file.warning(&finding));
        }
        if deciding_pattern.is_negated {
            return None;
        }

        // The same text may be in several lists, so the address tells where the pattern comes from.
        let is_deciding = |pattern: &Pattern| std::ptr::eq(pattern, deciding_pattern);
        let text = &deciding_pattern.text;
        let mut default_pattern = None;
        let reason = match ignore_match {
            Some((ignore_file, pattern)) if is_deciding(pattern) => {
                format!("it matches '{text}' in {}", ignore_file.path().display())
            }
            _ if self.matcher.command_line_patterns().list().iter().any(is_deciding) => {
                self.warn_if_anchored_at_source(path, &|| *is_dir, sources, deciding_pattern, ignore_pattern);
                format!("it matches '{text}' on the command line")
            }
            _ if let Some(reason) = self.matcher.rejection_reason(path) => reason.into(),
            _ => {
                let mut defaults = self.matcher.rules_at(path).flat_map(|rules| &rules.defaults.patterns);
                default_pattern = defaults.find(|default| *default == text).cloned();
                format!("it matches '{text}' in the policy")
            }
        };
        Some(NameExclusion { reason, default_pattern })
    }

    /// The reason, if an entry is another tool's snapshot or layers, and no pattern includes it again.
    pub fn exclusion_as_tool_data(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<String> {
        let source = &self.matcher_sources.last()?.path;
        let reason = tool_data::exclusion_reason(&self.matcher, source, parent_dir, path, metadata)?;
        let is_dir = || true;
        let ignore_file_pattern = None;
        let deciding_pattern = self.matcher.deciding_pattern(path, &is_dir, &self.matcher_sources, ignore_file_pattern);
        let is_included_again = deciding_pattern.is_some_and(|pattern| pattern.is_negated);
        (!is_included_again && !self.enter_layers(parent_dir, path)).then(|| reason.into())
    }

    /// The reason, if an entry is a protected directory or file, or is too large.
    pub fn exclusion_by_identity_or_size(
        &self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
    ) -> Option<String> {
        let protection = self.protected_dirs.protection_of_entry(parent_dir, path, metadata);
        if protection == Some(ProtectionReason::Storage) {
            self.progress.warn(format!("{} is excluded: {}.", path.display(), ProtectionReason::Storage.reason()));
        }
        let is_too_large = metadata.kind == Kind::File && self.matcher.is_too_large(path, metadata.len);
        protection.map(ProtectionReason::reason).or_else(|| is_too_large.then(|| TOO_LARGE.into()))
    }

    /// The reason why a source must not be backed up, or `None` if it may.
    pub fn protection_of_source(&self, source: &Path) -> Option<ProtectionReason> {
        self.protected_dirs.protection_of_source(&*self.files, source)
    }

    /// Whether today's rules exclude a parent snapshot's entry that would stand in for an unreadable one.
    pub fn excludes_kept_entry(&self, path: &Path, entry: &Entry) -> bool {
        let is_excluded_by_pattern =
            match self.matcher.deciding_pattern(path, &|| is_directory(entry), &self.matcher_sources, None) {
                Some(pattern) => !pattern.is_negated,
                None => self.ignore_files_exclude(path, is_directory(entry)),
            };
        is_excluded_by_pattern
            || matches!(entry.what, EntryContent::File { len, .. } if self.matcher.is_too_large(path, len))
    }

    /// Whether the ignore files alone would exclude a path.
    pub fn ignore_files_exclude(&self, path: &Path, is_dir: bool) -> bool {
        self.nearest_ignore_pattern(path, &|| is_dir).is_some_and(|(_, pattern)| !pattern.is_negated)
    }

    fn nearest_ignore_pattern(&self, path: &Path, is_dir: IsDirectory<'_>) -> Option<(&IgnoreFile, &Pattern)> {
        self.ignore_files_at_depth(usize::MAX).find_map(|file| Some((&**file, file.deciding_pattern(path, is_dir)?)))
    }

    /// Warns if the command line leaves nothing of a directory that is about to be entered as an outermost source.
    pub fn warn_if_source_is_emptied(&self, source: &Path) {
        if !self.is_inside_source()
            && let Some(warning) = review::emptied_source_warning(&self.matcher, source)
        {
            self.progress.warn(warning);
        }
    }

    /// Warns if a pattern of the command line that is meant for the system has excluded a directory in a source.
    fn warn_if_anchored_at_source(
        &self,
        path: &Path,
        is_dir: IsDirectory<'_>,
        sources: &[WalkedSource],
        pattern: &Pattern,
        ignore_pattern: Option<&Pattern>,
    ) {
        if pattern.is_rooted
            && self.matcher.is_included_without_anchors(path, is_dir, sources, ignore_pattern)
            && let Some(warning) = self.options_review.anchored_pattern_warning(&*self.files, pattern, path, is_dir)
        {
            self.progress.warn(warning);
        }
    }

    /// Warns of patterns on the command line that the whole walk has not matched, if they name a path or look mistaken.
    pub fn warn_of_unmatched_patterns(&self) {
        for finding in self.options_review.walk.findings(self.matcher.command_line_patterns(), PatternUsage::Backup) {
            self.progress.warn(finding.to_string());
        }
    }
}
