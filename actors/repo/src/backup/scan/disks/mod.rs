//! Tracks the disks that a backup reads or misses, so that retention keeps the snapshots that still have them.
//!
//! The commit's coverage names them by digests. `volumes` numbers the file systems for the entries of trees.

mod correction;
pub(super) mod volumes;

use std::{collections::BTreeSet, sync::Arc};

use env::files::{Directory, Metadata};
use protocol::{
    limits,
    path::{Path, PathBuf},
    replicated::Coverage,
};
use tokio_util::sync::CancellationToken;

use self::{correction::UnexplainedLoss, volumes::VolumeTable};
use super::{exclusions::WalkRules, output::report::WalkReport};
use crate::{backup::rules::BackupRules, keys::RepoKeys, paths, view::snapshot::Snapshot};

/// Containers and services mount and unmount file systems below these directories all the time.
const TRANSIENT_MOUNT_DIRS: [&str; 3] = ["/run/user", "/snap", "/var/snap"];
/// So do these programs, below their directories in `/var/lib`.
const MOUNTING_PROGRAMS: &str = "buildkit ceph containerd containers docker flatpak incus k0s kubelet lxc lxd machines \
                                 mock nfs os-prober rancher schroot snapd";
/// The directories of those programs to which an admin may give a disk.
const PROGRAM_DATA_DIRS: [&str; 3] = ["containers/storage", "containers/storage/volumes", "docker/volumes"];
/// Directories with these names hold file system snapshots, which a wildcard may match while they are rotated.
const SNAPSHOT_DIR_NAMES: [&str; 3] = [".snapshots", ".zfs", "snapshots"];
/// The name that stands for the sources that were added to a series. No mount point has it, because it is relative.
const ADDED_SOURCES: &str = "added";

/// The disks that the parent snapshots lead a backup to expect.
#[derive(Default)]
pub struct ExpectedDisks {
    /// The mount points of the previous backup that this one has not come to yet.
    unseen_mounts: BTreeSet<PathBuf>,
    /// The digests of the paths that were missing, unreadable or newly empty in the previous backup.
    missing_before: BTreeSet<u64>,
    /// Whether a parent snapshot could not be read, so that nothing shows what this backup lacks.
    pub has_unread_parent: bool,
    /// The targets of sources that are symbolic links. Such a link may lead to another subvolume each time.
    pub link_targets: Vec<PathBuf>,
    /// Present if the previous backup may have data that the default exclusions now cover.
    unexplained_loss: Option<UnexplainedLoss>,
}

impl ExpectedDisks {
    /// Takes from an earlier backup of the series the paths that it missed, and the mount points that this one should
    /// find again. The latter apply only if that backup was complete and had the same exclusions.
    pub fn expect_from(&mut self, parent: &Snapshot, keys: &RepoKeys, rules: &BackupRules) {
        self.missing_before.extend(parent.commit.coverage.emptied.clone());
        if !parent.commit.complete {
            return;
        }
        let mounted_digests = parent.commit.coverage.mounted.clone();
        let volume_paths = parent.manifest.volumes.iter().map(|path| PathBuf::from(paths::to_os_string(path)));
        let mount_points: BTreeSet<PathBuf> =
            volume_paths.filter(|path| mounted_digests.contains(&digest(keys, path))).collect();
        // A series without this mark may predate the present default exclusions.
        if !mounted_digests.contains(&Coverage::CORRECTED_DEFAULTS) {
            self.unexplained_loss = Some(UnexplainedLoss::new(&parent.manifest.stats, mount_points.clone()));
        }
        if rules.match_manifest(&parent.manifest) {
            self.unseen_mounts = mount_points;
        }
    }

    /// Stops expecting the mount points at and below a path.
    fn stop_expecting(&mut self, path: &Path) {
        self.unseen_mounts.retain(|mount_point| !mount_point.starts_with(path));
    }
}

/// Builds the coverage of one backup: the disks that it has read, and the sources that it lacks.
pub struct CoverageTracker {
    keys: Arc<RepoKeys>,
    disks: ExpectedDisks,
    coverage: Coverage,
}

impl CoverageTracker {
    pub fn new(keys: Arc<RepoKeys>, disks: ExpectedDisks) -> Self {
        Self { keys, disks, coverage: Coverage::default() }
    }

    pub fn to_coverage(&self) -> Coverage {
        self.coverage.clone()
    }

    pub fn has_unread_parent(&self) -> bool {
        self.disks.has_unread_parent
    }

    /// Whether the previous backup had a mount point here.
    pub fn expects_mount_at(&self, path: &Path) -> bool {
        self.disks.unseen_mounts.contains(path)
    }

    /// Records a directory as a disk that this backup has read, if it is a mount point, so that a later backup can
    /// notice its absence. This must come before its volume gets a number, which makes its device no longer new.
    pub fn record_if_mount_point(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        metadata: &Metadata,
        volumes: &VolumeTable,
        rules: &WalkRules,
    ) {
        let is_tracked = self.expects_mount_at(path)
            || volumes.is_new_device(metadata.device) && !self.is_transient_mount(path, rules);
        let is_mount_point = || parent_dir.metadata().is_ok_and(|parent| parent.device != metadata.device);
        if is_tracked && is_mount_point() {
            self.disks.unseen_mounts.remove(path);
            if let Some(unexplained_loss) = &mut self.disks.unexplained_loss {
                unexplained_loss.mounts.remove(path);
            }
            push_unless_full(&mut self.coverage.mounted, digest(&self.keys, path));
        }
    }

    /// Carries over the mount points at and below a directory that keeps its previous contents.
    pub fn keep_mounts_below(&mut self, path: &Path) {
        for mount_point in self.disks.unseen_mounts.extract_if(.., |mount_point| mount_point.starts_with(path)) {
            push_unless_full(&mut self.coverage.mounted, digest(&self.keys, &mount_point));
        }
    }

    /// Records a source or mount point that was reported as missing, unreadable or newly empty. Retention then keeps
    /// the snapshots that have it.
    pub fn record_missing(&mut self, path: &Path) {
        self.disks.stop_expecting(path);
        let path_digest = digest(&self.keys, path);
        if !self.coverage.emptied.contains(&path_digest) {
            push_unless_full(&mut self.coverage.emptied, path_digest);
        }
    }

    /// Whether the previous backup lacked a source. Its tree then cannot show that the source once had files.
    pub fn was_missing_before(&self, source: &Path) -> bool {
        self.disks.missing_before.contains(&digest(&self.keys, source))
    }

    /// Reports and records sources that the snapshot will lack.
    pub fn report_missing_sources(&mut self, sources: Vec<PathBuf>, reason: &str, report: &mut WalkReport) {
        for source in sources {
            report.add_problem(&source, reason);
            self.record_missing(&source);
        }
    }

    /// Accounts for an entry that a built-in rule excludes and that the previous release would have stored, so that
    /// retention does not take its absence for a loss of data.
    pub fn record_default_exclusion(
        &mut self,
        parent_dir: &dyn Directory,
        path: &Path,
        report: &WalkReport,
        end_part: &CancellationToken,
    ) {
        self.disks.stop_expecting(path);
        let Some(unexplained_loss) = &mut self.disks.unexplained_loss else { return };
        unexplained_loss.mounts.retain(|mount_point| !mount_point.starts_with(path));
        if !report.is_dry_run() {
            unexplained_loss.subtract_files(parent_dir, path, 0, report.progress(), end_part);
        }
    }

    /// Completes the commit's record of the disks that were read or missed, from which retention learns which earlier
    /// snapshots to keep. It also reports the expected mount points that the finished walk has not found.
    pub fn finish(&mut self, rules: &BackupRules, report: &mut WalkReport) {
        for source in &rules.missing_sources {
            self.record_missing(source);
        }
        for path in &rules.waiting_paths {
            report.add_problem(
                path,
                "it is new and does not fit the storage; an admin must add it to the policy's `sources` or `exclude`",
            );
        }
        // The added sources are recorded as if they were a disk. If an earlier release continues the series without
        // them, retention sees a missing disk and keeps the snapshots that have them.
        if rules.has_added_sources {
            self.coverage.mounted.truncate(limits::COVERAGE_MAX - 1);
            self.coverage.mounted.insert(0, digest(&self.keys, Path::new(ADDED_SOURCES)));
        }

        // The mark tells retention that the default exclusions explain whatever the series has lost in size.
        let progress = report.progress();
        let is_explained = |unexplained_loss: &UnexplainedLoss| {
            unexplained_loss.is_explained_by(progress.files.get(), progress.bytes.get())
        };
        if !self.disks.has_unread_parent && self.disks.unexplained_loss.as_ref().is_none_or(is_explained) {
            self.coverage.mounted.truncate(limits::COVERAGE_MAX - 1);
            self.coverage.mounted.push(Coverage::CORRECTED_DEFAULTS);
        }
        for path in std::mem::take(&mut self.disks.unseen_mounts) {
            report.add_problem(&path, "the last backup had a disk here that is now missing; check that it is mounted");
        }
    }

    /// Whether mounts at this path come and go by design. Those in hidden directories are snapshots or containers.
    fn is_transient_mount(&self, path: &Path, rules: &WalkRules) -> bool {
        let source_depth = rules.innermost_source().map_or(usize::MAX, |source| source.depth);
        let names_below_source = || path.iter().skip(source_depth);
        let is_below_source = names_below_source().next().is_some();

        let is_in_transient = is_below_source && (is_mounted_by_program(path) || rules.is_in_layers(path));
        let is_hidden = names_below_source().any(|name| name.as_encoded_bytes().starts_with(b"."));
        let mut ancestor_names = path.parent().into_iter().flat_map(|parent| parent.iter());
        let is_in_snapshots = ancestor_names.any(|name| SNAPSHOT_DIR_NAMES.iter().any(|directory| name == *directory));
        let leads_to_link_target = self.disks.link_targets.iter().any(|target| target.starts_with(path));
        is_in_transient || is_hidden || is_in_snapshots || leads_to_link_target
    }
}

/// Whether a mount point lies where a program makes and removes its own mounts.
fn is_mounted_by_program(path: &Path) -> bool {
    let Ok(below_var_lib) = path.strip_prefix("/var/lib") else {
        return TRANSIENT_MOUNT_DIRS.iter().any(|directory| path.starts_with(directory));
    };
    let is_inside = |program: &str| below_var_lib.starts_with(program) && below_var_lib != Path::new(program);
    MOUNTING_PROGRAMS.split(' ').any(is_inside)
        && !PROGRAM_DATA_DIRS.iter().any(|directory| below_var_lib == Path::new(directory))
}

fn push_unless_full(digests: &mut Vec<u64>, digest: u64) {
    if digests.len() < limits::COVERAGE_MAX {
        digests.push(digest);
    }
}

/// A digest that only the client can compute, and that stays the same when its keys are rotated.
pub fn digest(keys: &RepoKeys, path: &Path) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = keys.series_id(&["coverage".into(), path.into()]).0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}
