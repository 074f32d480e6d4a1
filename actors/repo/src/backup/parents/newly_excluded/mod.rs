//! Measures the part of the last complete snapshot that a change of the policy excludes, so that it counts as no loss.
//!
//! Invariant: the result depends only on the signed policy and on that snapshot. Ignore files and markers count as the
//! snapshot has them, because malware can supply new ones.

mod amount;
mod rules;

use std::sync::Arc;

use protocol::{
    format::{
        guest::DiskDoubt,
        manifest::{BackupStats, ExcludedFiles, PathProblem},
        tree::{Directory, Entry, EntryContent, Names},
    },
    limits,
    path::PathBuf,
    replicated::{Excluded, TornPaths},
    time::UnixMillis,
};

use self::{
    amount::ExcludedSize,
    rules::{ChangedRules, DirectoryRules},
};
use crate::{
    backup::{BackupRun, rules::BackupRules, scan::coverage_digest},
    context::RepoContext,
    error::{RepoError, RepoErrorKind},
    index::IndexSegments,
    paths,
    problems::FileProblems,
    view::{SnapshotView, snapshot::Snapshot},
};

/// The space that a manifest's extensions have for doubts about disks. The oldest ones make way.
const DOUBTS_BYTES_MAX: usize = 8 << 10;

/// The last complete snapshot of a backup's series, as far as the next commit depends on it.
#[derive(Default)]
pub struct LastCompleteSnapshot {
    pub torn_paths: TornPaths,
    excluded_files: ExcludedFiles,
    disk_doubts: Vec<DiskDoubt>,
    /// The snapshot and the revision of the policy, if the exclusions have changed since.
    exclusions_changed_since: Option<(Box<Snapshot>, u64)>,
    /// Its totals, if it has the live files of databases that this backup tries to copy online.
    before_online_copies: Option<BackupStats>,
}

/// Whether a manifest's program is a release that stored the live files of databases.
fn predates_online_copies(program: &str) -> bool {
    let minor_version =
        program.strip_prefix("nuthatch/0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    minor_version.is_some_and(|minor| minor < 9)
}

fn lacks_online_copy(problems: &[PathProblem]) -> bool {
    problems.iter().any(|problem| problem.reason.starts_with(FileProblems::NO_ONLINE_COPY))
}

impl LastCompleteSnapshot {
    pub fn new(snapshot: Option<Box<Snapshot>>, rules: &BackupRules) -> Self {
        let Some(snapshot) = snapshot else { return Self::default() };
        let excluded_files = snapshot.manifest.excluded_files;
        let torn_paths = snapshot.commit.torn_paths.clone();
        let disk_doubts = snapshot.manifest.disk_doubts.clone();
        let has_live_databases = rules.has_online_copies
            && (predates_online_copies(&snapshot.manifest.program) || lacks_online_copy(&snapshot.manifest.problems));
        let before_online_copies = has_live_databases.then_some(snapshot.manifest.stats);
        let changed = match rules.policy_revision {
            Some(revision) if !rules.match_manifest(&snapshot.manifest) => Some((snapshot, revision)),
            _ => None,
        };
        Self { torn_paths, excluded_files, disk_doubts, exclusions_changed_since: changed, before_online_copies }
    }

    /// The doubts for the manifest of a backup that began at this time, and has raised the `new` ones.
    pub fn disk_doubts_with(&self, new: Vec<DiskDoubt>, started_at: UnixMillis) -> Vec<DiskDoubt> {
        let new = new.into_iter().map(|doubt| DiskDoubt { before: started_at, ..doubt });
        let mut bytes_left = DOUBTS_BYTES_MAX;
        let fits = |doubt: &DiskDoubt| {
            bytes_left = bytes_left.saturating_sub(size_of::<DiskDoubt>() + doubt.guest.len() + doubt.path.len());
            bytes_left > 0
        };
        new.chain(self.disk_doubts.iter().cloned()).take_while(fits).collect()
    }

    /// Adds the live files that online copies have replaced to a running total of excluded files. Otherwise a restore would
    /// warn of a loss, and recommend the snapshot with the inconsistent files.
    pub fn add_replaced_by_online_copies(
        &self,
        total: &mut ExcludedFiles,
        stats: &BackupStats,
        problems: &FileProblems,
    ) {
        if let Some(before) = self.before_online_copies.filter(|_| !lacks_online_copy(&problems.listed)) {
            let unchanged_bytes = stats.bytes_source.saturating_sub(stats.bytes_read);
            total.files = total.files.saturating_add(before.files.saturating_sub(stats.files_unchanged));
            total.bytes = total.bytes.saturating_add(before.bytes_source.saturating_sub(unchanged_bytes));
        }
    }

    /// Measures the part of the last complete snapshot that a changed policy now excludes, so that retention does not
    /// take it for a loss. Returns that part, if any, and the series' running total of files that were excluded so.
    pub async fn measure_newly_excluded(
        &self,
        context: &RepoContext,
        run: &BackupRun,
    ) -> Result<(Option<Excluded>, ExcludedFiles), RepoError> {
        let (snapshot, revision) = match &self.exclusions_changed_since {
            // Exclusions do not apply to a stream.
            Some(changed) if run.stream.is_none() => changed,
            _ => return Ok((None, self.excluded_files)),
        };
        let view = Arc::new(SnapshotView::new(context.clone(), IndexSegments::of_view(&run.lease.view)));
        let rules = ChangedRules::new(context, run, snapshot).await?;
        let mut walk = NewlyExcludedWalk {
            view,
            rules,
            excluded_size: ExcludedSize::default(),
            remaining_mounts: mount_points_with_digests(context, snapshot),
            excluded_mounts: Vec::new(),
        };
        walk.run(snapshot).await?;

        let NewlyExcludedWalk { view, excluded_size, excluded_mounts: mounts, .. } = walk;
        let (data, nodes, files) = excluded_size.finish(&view).await?;
        let excluded = Excluded { base: snapshot.commit.sequence, revision: *revision, data, nodes, mounts };
        let is_empty = data.chunks == 0 && nodes.bytes == 0 && excluded.mounts.is_empty();
        let series_total = ExcludedFiles {
            files: self.excluded_files.files.saturating_add(files.files),
            bytes: self.excluded_files.bytes.saturating_add(files.bytes),
        };
        Ok(((!is_empty).then_some(excluded), series_total))
    }
}

/// The mount points that a snapshot's coverage names, each with its digest.
fn mount_points_with_digests(context: &RepoContext, snapshot: &Snapshot) -> Vec<(PathBuf, u64)> {
    let mounted_digests = snapshot.commit.coverage.mounted.clone();
    let volumes = snapshot.manifest.volumes.iter().map(|path| PathBuf::from(paths::to_os_string(path)));
    let with_digests = volumes.map(|path| {
        let digest = coverage_digest(&context.keys, &path);
        (path, digest)
    });
    with_digests.filter(|(_, digest)| mounted_digests.contains(digest)).collect()
}

/// A directory whose remaining nodes and entries are still to be visited. The next of each is the last.
struct ExclusionWalkFrame {
    scope: DirectoryRules,
    branches: Directory,
    subdirectories: Vec<(Entry, bool)>,
}

struct NewlyExcludedWalk {
    view: Arc<SnapshotView>,
    rules: ChangedRules,
    excluded_size: ExcludedSize,
    /// The mount points that are not known to be excluded yet.
    remaining_mounts: Vec<(PathBuf, u64)>,
    excluded_mounts: Vec<u64>,
}

impl NewlyExcludedWalk {
    /// Walks the snapshot's tree depth first, and sums the entries that the new rules exclude.
    async fn run(&mut self, snapshot: &Snapshot) -> Result<(), RepoError> {
        let is_excluded = false;
        let root =
            self.enter_directory(&DirectoryRules::default(), "/".into(), &snapshot.manifest.root, is_excluded).await?;
        let mut stack = vec![root];
        loop {
            let depth = stack.len();
            let Some(frame) = stack.last_mut() else { return Ok(()) };
            if let Some((entry, is_excluded)) = frame.subdirectories.pop() {
                let path = paths::join(&frame.scope.path, &entry.name);
                if depth < limits::TREE_DEPTH_MAX {
                    let child_frame = self.enter_directory(&frame.scope, path, &entry, is_excluded).await?;
                    stack.push(child_frame);
                }
            } else if frame.branches.is_empty() {
                stack.pop();
            } else {
                self.count_next_node(frame).await?;
            }
        }
    }

    /// Returns the frame for a stored directory. If it is a mount point whose contents are now excluded, this records
    /// it, so that retention does not take it for a missing disk.
    async fn enter_directory(
        &mut self,
        parent_scope: &DirectoryRules,
        path: PathBuf,
        entry: &Entry,
        is_excluded: bool,
    ) -> Result<ExclusionWalkFrame, RepoError> {
        let mut branches =
            if let EntryContent::Directory { content } = &entry.what { content.clone() } else { Vec::new() };
        branches.reverse();
        let scope = self.rules.rules_for_directory(&self.view, parent_scope, path, entry, is_excluded).await?;
        if scope.excludes_contents {
            let mounts_here = self.remaining_mounts.extract_if(.., |(mount, _)| *mount == scope.path);
            self.excluded_mounts.extend(mounts_here.map(|(_, digest)| digest));
        }
        Ok(ExclusionWalkFrame { scope, branches, subdirectories: Vec::new() })
    }

    /// Counts the excluded entries of a directory's next node.
    async fn count_next_node(&mut self, frame: &mut ExclusionWalkFrame) -> Result<(), RepoError> {
        let Some(branch) = frame.branches.pop() else { return Ok(()) };
        let Some(names) = unless_damaged(self.view.trees.node_names(&branch).await)? else { return Ok(()) };
        let entries = match names {
            Names::Entries(entries) => entries,
            Names::Branches(child_branches) => {
                frame.branches.extend(child_branches.into_iter().rev());
                return Ok(());
            }
        };

        let marked_entries = entries.into_iter().map(|entry| {
            let is_excluded = self.rules.excludes(&frame.scope, &entry);
            (entry, is_excluded)
        });
        let mut marked_entries: Vec<(Entry, bool)> = marked_entries.collect();
        self.excluded_size.add_node(&self.view, &branch.node, &marked_entries).await?;
        // Subdirectories are visited next, popped from the end. Excluded ones are too, to count their contents.
        marked_entries.retain(|(entry, _)| matches!(entry.what, EntryContent::Directory { .. }));
        marked_entries.reverse();
        frame.subdirectories = marked_entries;
        Ok(())
    }
}

/// Turns damaged or missing data into `None`. It then counts as not excluded, which can only keep more snapshots.
fn unless_damaged<T>(result: Result<T, RepoError>) -> Result<Option<T>, RepoError> {
    match result {
        Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => Ok(None),
        result => result.map(Some),
    }
}
