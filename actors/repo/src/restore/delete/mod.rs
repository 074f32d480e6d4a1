//! Deletes what a restored snapshot lacks. `plan_deletion` examines the target before the restore, and
//! [`DeletionPlan::execute`] deletes after it, so a preview and a real run decide on the same state of the files.
//!
//! Invariant: a path is deleted only if the backup listed its directory, did not omit it, and would have stored it.
//! Everything is reached from the open target by single names, so no symbolic link is followed.

mod examine;
mod execute;
mod mounts;
mod own_directories;
mod target;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use env::files::{FileTime, IMMUTABLE_FLAGS, Kind, Metadata};
use protocol::{
    format::{
        manifest::Omissions,
        tree::{Entry, EntryContent},
    },
    limits,
    path::{OsString, Path, PathBuf},
};

pub use self::execute::DeletionOutcome;
use self::{
    examine::{DeletionPlanner, DeletionScope, StoredDirectory},
    mounts::StoredMounts,
};
use super::{
    DataDirGuard, RestoreOutcome, RestoreRun,
    attributes::platform::RestorePlatforms,
    plan::{respell_paths, select::RestoreSelector},
};
use crate::{
    backup::{BackupRules, rule_replay::RuleReplay},
    context::RepoContext,
    error::RepoError,
    paths,
    problems::FileProblems,
    spelling::on_disk_spelling,
    view::{
        SnapshotView, chunk_cache::ChunkCache, file::SnapshotFileReader, snapshot::Snapshot, trees::DirectoryStream,
    },
};

/// The most steps of a plan, which is held in memory at about 100 bytes for each.
const STEPS_MAX: usize = 2_000_000;
/// The number of spared paths that a plan names. The rest are counted.
const SPARED_NAMED_MAX: usize = 10_000;

/// The cache for the chunks of ignore files, which are at most 1 MiB long.
const CACHE_BYTES: u64 = 8 << 20;

/// The paths of a target that a snapshot lacks.
#[derive(Debug, Default)]
pub struct DeletionPlan {
    target: PathBuf,
    /// The target as the restore spells it, which may be in another case.
    typed_target: PathBuf,
    /// The device and inode of the target.
    target_identity: (u64, u64),
    /// A depth-first walk from the target.
    steps: Vec<DeletionStep>,
    /// The paths among them, relative to the target, at which the snapshot has another kind of entry.
    obstacles: BTreeSet<PathBuf>,
    /// The number of paths that are kept although the snapshot lacks them. A directory counts as one.
    pub spared_count: u64,
    /// The first of those paths, each with the reason.
    pub spared_paths: Vec<(PathBuf, String)>,
    /// The paths that could not be examined, and are therefore kept.
    pub problems: FileProblems,
    /// Whether the target has a lock or an entry of another kind, which only a dry run can show to be no obstacle.
    pub may_be_hindered: bool,
}

#[derive(Debug)]
enum DeletionStep {
    /// Opens the directory with this name, device and inode.
    Enter(OsString, (u64, u64)),
    /// Removes something other than a directory.
    Remove(OsString, FileFingerprint),
    /// Closes the directory, and possibly removes it.
    Leave { remove: bool },
}

/// The attributes that show whether a file was replaced or written to. Removing another hard link changes its ctime.
#[derive(Debug, PartialEq, Eq)]
struct FileFingerprint {
    kind: Kind,
    device: u64,
    inode: u64,
    len: u64,
    mtime: FileTime,
}

impl FileFingerprint {
    fn of(metadata: &Metadata) -> Self {
        Self {
            kind: metadata.kind,
            device: metadata.device,
            inode: metadata.inode,
            len: metadata.len,
            mtime: metadata.mtime,
        }
    }

    fn file_bytes(&self) -> u64 {
        if self.kind == Kind::File { self.len } else { 0 }
    }
}

impl DeletionPlan {
    /// Adds the plan of another layer for the same target.
    pub fn append(&mut self, other: Self) {
        self.steps.extend(other.steps);
        self.obstacles.extend(other.obstacles);
        self.may_be_hindered |= other.may_be_hindered;
        self.spared_count += other.spared_count;
        self.spared_paths.extend(other.spared_paths);
        self.problems.merge(other.problems);
    }

    /// The paths that [`Self::set_obstacles_aside`] frees, as the restore spells them.
    pub fn obstacles(&self) -> BTreeSet<PathBuf> {
        self.obstacles.iter().map(|relative| self.typed_target.join(relative)).collect()
    }

    /// Calls `visit` with each path to be deleted and whether it is a directory, a directory after its contents.
    /// Returns the totals that the deletion would have.
    pub fn preview(&self, mut visit: impl FnMut(&Path, bool)) -> DeletionOutcome {
        let mut path = self.target.clone();
        let mut outcome = DeletionOutcome::default();
        for step in &self.steps {
            match step {
                DeletionStep::Enter(name, _) => path.push(name),
                DeletionStep::Remove(name, fingerprint) => {
                    visit(&path.join(name), false);
                    outcome.count_deleted(fingerprint.file_bytes());
                }
                DeletionStep::Leave { remove } => {
                    if *remove {
                        visit(&path, true);
                        outcome.count_deleted(0);
                    }
                    path.pop();
                }
            }
        }
        outcome
    }

    /// Whether the restore has no problems other than leftover SQLite journals that this plan deletes. After any other
    /// problem nothing may be deleted, because an extra file may be the only good copy.
    pub fn resolves_all_problems(&self, restored: &RestoreOutcome) -> bool {
        let mut stale = self.stale_journals(restored);
        // Each stale journal is also counted as one problem.
        if restored.problems.count > stale.len() as u64 {
            return false;
        }
        if !stale.is_empty() {
            self.preview(|path, _| _ = stale.remove(path));
        }
        stale.is_empty()
    }

    /// The paths of a restore's stale journals, as this plan spells them.
    pub fn stale_journals(&self, restored: &RestoreOutcome) -> BTreeSet<PathBuf> {
        let respelled = |path: &Path| match path.strip_prefix(&self.typed_target) {
            Ok(relative) => self.target.join(relative),
            Err(_) => path.to_path_buf(),
        };
        restored.stale_journals.iter().map(|journal| respelled(&journal.path)).collect()
    }

    fn spare(&mut self, path: PathBuf, reason: impl Into<String>) {
        self.spared_count += 1;
        if self.spared_paths.len() < SPARED_NAMED_MAX {
            self.spared_paths.push((path, reason.into()));
        }
    }
}

/// Finds what is to be deleted after the restore `run`, and changes nothing. `mount_points` are relative to the target:
/// a bind mount cannot be recognized by its device.
#[env::boxed]
pub async fn plan_deletion(
    context: RepoContext,
    run: RestoreRun,
    mount_points: BTreeSet<PathBuf>,
) -> Result<DeletionPlan, RepoError> {
    let cancel = run.cancel.clone();
    let planned = cancel.run_until_cancelled(Box::pin(build_plan(context, run, mount_points))).await;
    planned.unwrap_or_else(|| Err(RepoError::cancelled()))
}

async fn build_plan(
    context: RepoContext,
    mut run: RestoreRun,
    mount_points: BTreeSet<PathBuf>,
) -> Result<DeletionPlan, RepoError> {
    let view = Arc::new(SnapshotView::new(context.clone(), run.segments.clone()));
    let snapshot = view.open_snapshot(run.snapshot).await?;
    let rules = recorded_rules(&snapshot, context.keys.guest_excerpt.is_some())?;
    let system = context.files.system();
    if RestorePlatforms::new(&snapshot.manifest, run.path.as_deref(), system).starts_above_drives {
        return Err(RepoError::invalid(
            "--delete cannot be used with the root of a Windows snapshot. Nothing was changed. Name a directory in it, \
             as in latest:C:\\Users",
        ));
    }

    Box::pin(respell_paths(&view, &snapshot, &mut run)).await?;
    let typed_target = run.target.clone();
    if system.ignores_case() {
        // The guards compare the target's path with paths of the snapshot.
        let files = context.files.clone();
        let typed = run.target.clone();
        run.target = context.run_blocking(move || on_disk_spelling(&*files, &typed)).await;
    }

    let start: PathBuf = run.path.as_deref().unwrap_or(Path::new("/")).components().collect();
    let entry = view.require_entry(&snapshot, &start).await?;
    if !matches!(entry.what, EntryContent::Directory { .. }) {
        return Err(RepoError::invalid(format!("--delete needs a directory, and {} is not one", start.display())));
    }

    let all_sources = snapshot.manifest.paths.iter().map(|path| PathBuf::from(paths::to_os_string(path)));
    let overlaps_start = |source: &PathBuf| source.starts_with(&start) || start.starts_with(source);
    let sources: BTreeSet<PathBuf> = all_sources.filter(overlaps_start).collect();
    let selector = RestoreSelector::new(&run.options.selection, Some(&start), &run.target, system.ignores_case())?;
    let files = context.files.clone();
    let target = run.target.clone();
    let data_dirs = run.options.data_dirs.clone();
    let scope_start = start.clone();
    let stored_mounts = StoredMounts::of(&snapshot.manifest);
    let mut counterparts = Vec::new();
    for path in mounts::stored_counterparts(&start, &entry, &run.target) {
        let stored = view.require_entry(&snapshot, &path).await?;
        counterparts.push((path, stored));
    }
    let may_keep = run.options.overwrite.may_keep_existing();

    // Check that the target is safe to delete in, and set up the planner. Both may block.
    let prepare = move || {
        let data_dirs = DataDirGuard::new(&*files, &data_dirs);
        data_dirs.check_target(&*files, &target)?;
        own_directories::refuse_own_directory(&*files, &target)?;
        target::refuse_link(&*files, &target, &scope_start, |path| {
            sources.iter().any(|source| path.starts_with(source))
        })?;
        let is_in_mount_table = mount_points.contains(Path::new(""));
        stored_mounts.check_target(&*files, &target, is_in_mount_table, &counterparts)?;
        let backup_rules = RuleReplay::new(&*files, sources.iter(), &rules)?;
        let plan = DeletionPlan { target, typed_target, ..DeletionPlan::default() };
        let scope = DeletionScope {
            start: scope_start,
            sources,
            backup_rules,
            selector,
            data_dirs,
            mount_points,
            stored_mounts,
            may_keep_existing: may_keep,
        };
        Ok::<_, RepoError>(DeletionPlanner::new(files, scope, plan))
    };
    let mut planner = context.run_blocking(prepare).await?;
    let reader = StoredDirectoryReader { view, cache: ChunkCache::new(CACHE_BYTES) };

    // The exclusions between the source and the start apply as well.
    let mut ancestors: Vec<&Path> = start.ancestors().skip(1).filter(|path| planner.is_in_source(path)).collect();
    while let Some(path) = ancestors.pop() {
        let entry = reader.view.require_entry(&snapshot, path).await?;
        let stored = reader.read(entry, planner.ignore_file_names(path)).await?;
        let path = path.to_owned();
        planner = context.run_blocking(move || planner.apply_ancestor_rules(&path, &stored)).await;
    }

    let stored = reader.read(entry, planner.ignore_file_names(&start)).await?;
    let files = context.files.clone();
    let path = run.target.clone();
    let refuse_parent_target = move || {
        target::refuse_parent(&*files, &path, &start, |name| stored.entries.contains_key(name)).map(|()| stored)
    };
    let stored = context.run_blocking(refuse_parent_target).await?;

    // The planner walks the target on a blocking thread, and returns whenever it needs a directory of the snapshot.
    let open_error = |error: io::Error| RepoError::invalid(format!("cannot open {}: {error}", run.target.display()));
    let (mut planner, mut needed) = context.run_blocking(move || planner.start(stored)).await.map_err(open_error)?;
    while let Some((path, entry)) = needed {
        let stored = reader.read(entry, planner.ignore_file_names(&path)).await?;
        (planner, needed) = context.run_blocking(move || planner.resume(stored)).await;
    }
    planner.finish()
}

/// The exclusion rules of the backup that made a snapshot. Fails if the snapshot does not show what that backup left
/// out, because `--delete` would then remove files that were never backed up.
fn recorded_rules(snapshot: &Snapshot, is_share: bool) -> Result<BackupRules, RepoError> {
    let manifest = &snapshot.manifest;
    let has_omitted = !manifest.excludes.is_empty() || manifest.stats.excluded > 0 || manifest.stats.problems > 0;
    let reason = match BackupRules::from_manifest(manifest)? {
        _ if !snapshot.commit.complete => "it is partial, so it lacks files that its backup had not reached",
        _ if snapshot.is_foreign() => "it was imported, so its exclusions are unknown",
        _ if is_share => "a share does not show its exclusions",
        Some(rules) => return Ok(rules),
        None if !has_omitted => return Ok(BackupRules::default()),
        None => {
            "its backup had exclusions or unreadable files, and the snapshot does not record them in full (it is very \
             old, or its rules are very long)"
        }
    };
    Err(RepoError::invalid(format!(
        "--delete cannot be used with snapshot {}: {reason}. Nothing was changed. Restore without --delete, or into an \
         empty directory",
        snapshot.id.short()
    )))
}

/// Reads directories of the snapshot. Any damage is an error, because a name could hide in it.
struct StoredDirectoryReader {
    view: Arc<SnapshotView>,
    cache: ChunkCache,
}

impl StoredDirectoryReader {
    /// Reads the names in a stored directory, those that its backup omitted, and the contents of its ignore files.
    async fn read(&self, directory: Entry, ignore_file_names: Vec<OsString>) -> Result<StoredDirectory, RepoError> {
        let omissions = directory.more.read::<Omissions>("omissions", Omissions::TAG);
        // `None` means that any name may have been omitted. A record of a later version may mean anything.
        let omitted = match omissions.unwrap_or(Some(Omissions::Unknown)) {
            // The backup found the directory's contents missing, as when its disk was not mounted.
            _ if directory.unsettled => None,
            Some(Omissions::Unknown) => None,
            Some(Omissions::Names(digests)) => Some(digests.into_iter().collect()),
            None => Some(BTreeSet::new()),
        };
        let locks = directory.flags_on(self.view.context.files.system()) & IMMUTABLE_FLAGS;
        let mut stored =
            StoredDirectory { entries: BTreeMap::new(), omitted_digests: omitted, ignore_files: Vec::new(), locks };
        let EntryContent::Directory { content } = directory.what else { return Ok(stored) };
        let mut stream = DirectoryStream::new(content);
        while let Some(entry) = stream.next(&self.view.trees).await? {
            let name = paths::to_os_string(&entry.name);
            if let EntryContent::File { len, content } = &entry.what
                && ignore_file_names.contains(&name)
                && *len <= limits::EXCLUDES_BYTES_MAX as u64
            {
                let mut file = SnapshotFileReader::new(self.view.clone(), self.cache.clone(), content.clone());
                stored.ignore_files.push((name.clone(), file.read_at(0, *len as usize).await?));
            }
            stored.entries.insert(name, matches!(entry.what, EntryContent::Directory { .. }).then(|| Box::new(entry)));
        }
        Ok(stored)
    }
}
