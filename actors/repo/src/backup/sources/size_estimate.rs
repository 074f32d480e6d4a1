//! Estimates the size of a backup for the progress display, and that of a new disk before it is backed up.
//!
//! Invariant: it opens no file that is backed up, skips inaccessible entries, and works in short steps so that it stops
//! soon after it is cancelled.

use std::{collections::BTreeSet, sync::Arc};

use env::{
    Blocking, Files,
    files::{Directory, Kind, Metadata, Name, Names},
    run_blocking,
};
use protocol::path::{Path, PathBuf};

use super::prepare_rules;
use crate::{
    backup::rules::{
        BackupRules,
        matcher::{ExclusionMatcher, WalkedSource},
        protected::ProtectedIdentities,
        rule_files::{self, IgnoreFile},
        tool_data,
    },
    data_dirs::DataDir,
    progress::RunProgress,
};

/// The number of entries examined in one step.
const STEP_NAMES: usize = 1000;
/// The estimate is suspended once the backup has extended its lead in so many steps in a row. It would repeat the
/// backup's `stat` of every name, and finish too late to be shown.
const STEPS_BEHIND_MAX: u32 = 3;
/// Deeper directories are not counted, because each level holds a file descriptor.
const DEPTH_MAX: usize = 64;

/// Sums the file sizes in the sources and reports the total to `progress`. Returns the unfinished count if the backup
/// outruns it.
#[env::boxed]
pub async fn estimate_size(
    files: Arc<dyn Files>,
    blocking: &dyn Blocking,
    sources: &[PathBuf],
    rules: &BackupRules,
    progress: &RunProgress,
) -> Option<SuspendedSizeEstimate> {
    SuspendedSizeEstimate(new_estimator(files, blocking, sources, rules).await?).resume(blocking, progress).await
}

/// The bytes that the files to back up in a directory take on their disk. The count stops once it exceeds `limit`.
#[env::boxed]
pub async fn measure_size(
    files: Arc<dyn Files>,
    blocking: &dyn Blocking,
    directory: &Path,
    rules: &BackupRules,
    limit: u64,
    progress: &RunProgress,
) -> u64 {
    let Some(mut estimator) = new_estimator(files, blocking, &[directory.into()], rules).await else { return 0 };
    while !estimator.has_finished() && estimator.allocated_bytes <= limit {
        progress.record_access(Some(estimator.open_directories.last().map_or(directory, |frame| &frame.path)));
        estimator = run_blocking(blocking, move || estimator.step()).await;
    }
    progress.record_access(None);
    estimator.allocated_bytes
}

async fn new_estimator(
    files: Arc<dyn Files>,
    blocking: &dyn Blocking,
    sources: &[PathBuf],
    rules: &BackupRules,
) -> Option<Box<SizeEstimator>> {
    let source_files = files.clone();
    let paths = sources.to_vec();
    let rules = rules.clone();
    let prepared =
        run_blocking(blocking, move || prepare_rules(&*source_files, &paths, &rules, &RunProgress::default())).await;
    let (matcher, protected) = prepared.ok()?;
    let all_sources: BTreeSet<&Path> = sources.iter().map(PathBuf::as_path).collect();
    // A nested source would be counted twice.
    let is_outermost = |source: &&PathBuf| !source.ancestors().skip(1).any(|ancestor| all_sources.contains(ancestor));
    let sources = sources.iter().filter(is_outermost).cloned().collect();
    let estimator = SizeEstimator {
        files,
        matcher,
        protected_dirs: protected,
        pending_sources: sources,
        current_source: None,
        open_directories: Vec::new(),
        file_count: 0,
        bytes: 0,
        allocated_bytes: 0,
    };
    Some(Box::new(estimator))
}

/// An unfinished count. A backup that has passed its small files may take days for the large ones.
pub struct SuspendedSizeEstimate(Box<SizeEstimator>);

impl SuspendedSizeEstimate {
    /// Continues to sum the file sizes, and reports the total to `progress` at the end. Returns the unfinished estimate
    /// if the backup keeps gaining on it, because it would then finish too late to be shown.
    #[env::boxed]
    pub async fn resume(self, blocking: &dyn Blocking, progress: &RunProgress) -> Option<Self> {
        let Self(mut estimator) = self;
        let mut steps_falling_behind = 0;
        while !estimator.has_finished() {
            if steps_falling_behind == STEPS_BEHIND_MAX {
                return Some(Self(estimator));
            }
            let lag_before = estimator.files_behind_backup(progress);
            estimator = run_blocking(blocking, move || estimator.step()).await;
            steps_falling_behind =
                if estimator.files_behind_backup(progress) > lag_before { steps_falling_behind + 1 } else { 0 };
        }
        progress.set_estimated_bytes(estimator.bytes);
        None
    }
}

struct SizeEstimator {
    files: Arc<dyn Files>,
    matcher: ExclusionMatcher,
    protected_dirs: ProtectedIdentities,
    /// The sources not yet started.
    pending_sources: Vec<PathBuf>,
    /// The source that is being counted.
    current_source: Option<WalkedSource>,
    /// The stack of open directories, starting with the source.
    open_directories: Vec<EstimatorFrame>,
    file_count: u64,
    bytes: u64,
    /// The bytes without holes, and with a file of several links counted once.
    allocated_bytes: u64,
}

struct EstimatorFrame {
    path: PathBuf,
    directory: Arc<dyn Directory>,
    device: u64,
    names: Names,
    next_index: usize,
    ignore_files: Vec<IgnoreFile>,
}

impl SizeEstimator {
    fn has_finished(&self) -> bool {
        self.pending_sources.is_empty() && self.open_directories.is_empty()
    }

    fn step(mut self: Box<Self>) -> Box<Self> {
        for _ in 0..STEP_NAMES {
            self.examine_next_entry();
        }
        self
    }

    fn files_behind_backup(&self, progress: &RunProgress) -> u64 {
        progress.files.get().saturating_sub(self.file_count)
    }

    /// Examines the next entry, or starts the next source. The result only allows `?`: an entry that cannot be read is
    /// skipped, because the backup will report it.
    fn examine_next_entry(&mut self) -> Option<()> {
        let Some(frame) = self.open_directories.last_mut() else {
            let source = self
                .pending_sources
                .pop()
                .filter(|source| self.protected_dirs.protection_of_source(&*self.files, source).is_none())?;
            self.current_source = Some(self.matcher.prepare_source(&source, &[]));
            let metadata = self.files.stat(&source).ok()?;
            return match metadata.kind {
                Kind::Directory => self.enter_directory(self.files.directory(&source).ok()?, source),
                _ => self.add_if_file(&metadata),
            };
        };
        frame.next_index += 1;
        let Some(name) = frame.names.get(frame.next_index - 1) else { return self.open_directories.pop().map(drop) };
        let path = frame.path.join(name);
        let current_dir = frame.directory.clone();
        let name = Name::last_of(&path).ok()?;
        let metadata = self.stat_if_included(&*current_dir, &path)?;
        match metadata.kind {
            Kind::Directory if self.open_directories.len() < DEPTH_MAX => {
                self.enter_directory(current_dir.directory(name).ok()?, path)
            }
            _ => self.add_if_file(&metadata),
        }
    }

    fn add_if_file(&mut self, metadata: &Metadata) -> Option<()> {
        if metadata.kind != Kind::File {
            return None;
        }
        self.file_count += 1;
        self.bytes = self.bytes.saturating_add(metadata.len);
        let own_share = metadata.len.min(metadata.allocated) / metadata.links.max(1);
        self.allocated_bytes = self.allocated_bytes.saturating_add(own_share);
        Some(())
    }

    /// Lists a directory and makes it the current one. Returns `None` if it is unreadable or its contents are excluded.
    fn enter_directory(&mut self, directory: Arc<dyn Directory>, path: PathBuf) -> Option<()> {
        let metadata = directory.metadata().ok()?;
        let is_other_device = self.open_directories.first().is_some_and(|source| source.device != metadata.device);
        if is_other_device && directory.is_virtual().ok()? {
            return None;
        }

        let mut names = directory.names().ok()?;
        names.sort();
        let listing = (&*directory, &metadata, &names);
        let has_marker = self
            .matcher
            .rules_at(&path)
            .any(|rules| rule_files::find_trusted_marker(rules, listing, &|_, _| ()).is_some());
        if has_marker {
            return None;
        }
        if DataDir::recognize(&*directory, Some(&names)).is_some_and(|data_dir| data_dir.owns_all_entries) {
            return None;
        }

        let ignores_case = self.matcher.rules().ignores_case;
        let mut ignore_files = Vec::new();
        for name in IgnoreFile::names_in_effect(&self.matcher, &path) {
            if names.contains(&name)
                && let Ok((file, _)) = IgnoreFile::read(&path, &name, &*directory, &metadata, ignores_case)
            {
                ignore_files.push(file);
            }
        }
        self.open_directories.push(EstimatorFrame {
            path,
            directory,
            device: metadata.device,
            names,
            next_index: 0,
            ignore_files,
        });
        Some(())
    }

    /// The attributes of an entry, unless it is excluded. As in the walk, an excluded mount is not touched.
    fn stat_if_included(&self, current_dir: &dyn Directory, path: &Path) -> Option<Metadata> {
        let name = Name::last_of(path).ok()?;
        let cached_dir = || current_dir.stat_cached(name).ok().filter(|metadata| metadata.kind == Kind::Directory);
        let is_dir = || cached_dir().is_some();
        let ignore_files = self.open_directories.iter().flat_map(|frame| &frame.ignore_files);
        let ignore_pattern = ignore_files.rev().find_map(|file| file.deciding_pattern(path, &is_dir));
        let pattern = self.matcher.deciding_pattern(path, &is_dir, self.current_source.as_slice(), ignore_pattern);

        let source_device = self.open_directories.first()?.device;
        let names = &self.open_directories.last()?.names;
        let is_excluded_mount = || {
            self.matcher.rules_at(path).any(|rules| rules.one_file_system)
                && names.may_be_directory(name.as_os())
                && cached_dir().is_some_and(|metadata| metadata.device != source_device)
        };
        if pattern.is_some_and(|pattern| !pattern.is_negated) || is_excluded_mount() {
            return None;
        }

        let metadata = current_dir.stat(name).ok()?;
        let source = &self.current_source.as_ref()?.path;
        // A negated pattern overrides the built-in exclusions.
        if pattern.is_none()
            && tool_data::exclusion_reason(&self.matcher, source, current_dir, path, &metadata).is_some()
        {
            return None;
        }
        if metadata.kind == Kind::File && self.matcher.is_too_large(path, metadata.len) {
            return None;
        }
        if self.protected_dirs.protection_of_entry(current_dir, path, &metadata).is_some() {
            return None;
        }
        Some(metadata)
    }
}
