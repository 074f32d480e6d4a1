//! Tracks the disks that a backup reads or misses, so that retention keeps the snapshots that still have them.

use std::collections::BTreeSet;

use env::files::{Directory, Metadata};
use protocol::{
    limits,
    path::{Path, PathBuf},
    replicated::Coverage,
};

use super::{Scanner, correction::Correction};
use crate::{backup::rules::Rules, keys::Keys, paths, view::snapshot::Snapshot};

/// Containers and services mount and unmount file systems below these directories all the time.
const TRANSIENT: [&str; 4] = ["/run/user", "/snap", "/var/lib", "/var/snap"];
/// Directories with these names hold file system snapshots, which a wildcard may match while they are rotated.
const SNAPSHOTS: [&str; 3] = [".snapshots", ".zfs", "snapshots"];
/// The name that stands for the sources that were added to a series. No mount point has it, because it is relative.
const ADDED_SOURCES: &str = "added";

/// The disks of one backup.
#[derive(Default)]
pub struct Disks {
    /// The mount points of the previous backup that this one has not come to yet.
    expected: BTreeSet<PathBuf>,
    /// The digests of the paths that were missing, unreadable or newly empty in the previous backup.
    emptied_before: BTreeSet<u64>,
    /// Whether a parent snapshot could not be read, so that nothing shows what this backup lacks.
    pub has_unread_parent: bool,
    /// The targets of sources that are symbolic links. Such a link may lead to another subvolume each time.
    pub linked: Vec<PathBuf>,
    pub(super) coverage: Coverage,
    /// Present if the previous backup may have data that the default exclusions now cover.
    pub(super) correction: Option<Correction>,
}

impl Disks {
    /// Expects the mount points of an earlier backup of the series, if that was complete and had the same exclusions.
    pub fn expect_from(&mut self, parent: &Snapshot, keys: &Keys, rules: &Rules) {
        self.emptied_before.extend(parent.commit.coverage().emptied);
        if !parent.commit.complete {
            return;
        }
        let mounted = parent.commit.coverage().mounted;
        let paths = parent.manifest.volumes.iter().map(|path| PathBuf::from(paths::os(path)));
        let mounts: BTreeSet<PathBuf> = paths.filter(|path| mounted.contains(&digest(keys, path))).collect();
        if !mounted.contains(&Coverage::CORRECTED_DEFAULTS) {
            self.correction = Some(Correction::new(&parent.manifest.stats, mounts.clone()));
        }
        if rules.are_those_of(&parent.manifest) {
            self.expected = mounts;
        }
    }

    /// Stops expecting the mount points at and below a path.
    pub(super) fn stop_expecting(&mut self, path: &Path) {
        self.expected.retain(|mount| !mount.starts_with(path));
    }

    /// Whether the previous backup had a mount point here.
    pub(super) fn is_expected(&self, path: &Path) -> bool {
        self.expected.contains(path)
    }
}

impl Scanner {
    /// Records a directory in `parent` if it is a mount point. This must come before its volume gets a number.
    pub(super) fn record_mount(&mut self, parent: &dyn Directory, path: &Path, metadata: &Metadata) {
        let is_mount = || parent.metadata().is_ok_and(|above| above.device != metadata.device);
        let is_expected = self.disks.is_expected(path);
        if (is_expected || self.volumes.is_new(metadata.device) && !self.is_transient(path)) && is_mount() {
            self.disks.expected.remove(path);
            if let Some(correction) = &mut self.disks.correction {
                correction.mounts.remove(path);
            }
            push(&mut self.disks.coverage.mounted, digest(&self.keys, path));
        }
    }

    /// Carries over the mount points at and below a directory that keeps its previous contents.
    pub(super) fn keep_mounts(&mut self, path: &Path) {
        for mount in self.disks.expected.extract_if(.., |mount| mount.starts_with(path)) {
            push(&mut self.disks.coverage.mounted, digest(&self.keys, &mount));
        }
    }

    /// Records a source or mount point that was reported as missing, unreadable or newly empty.
    pub(super) fn record_emptied(&mut self, path: &Path) {
        self.disks.stop_expecting(path);
        let digest = digest(&self.keys, path);
        if !self.disks.coverage.emptied.contains(&digest) {
            push(&mut self.disks.coverage.emptied, digest);
        }
    }

    /// Whether the previous backup lacked a source. Its tree then cannot show that the source once had files.
    pub(super) fn was_emptied(&self, source: &Path) -> bool {
        self.disks.emptied_before.contains(&digest(&self.keys, source))
    }

    /// Records an entry that cannot be read, if it is a source.
    pub(super) fn record_if_source(&mut self, path: &Path) {
        if self.sources.last().is_some_and(|source| source.path == path) {
            self.record_emptied(path);
        }
    }

    /// Reports and records sources that the snapshot will lack.
    pub(super) fn report_missing_sources(&mut self, sources: Vec<PathBuf>, reason: &str) {
        for source in sources {
            self.problem(&source, reason);
            self.record_emptied(&source);
        }
    }

    /// Completes the coverage, and reports the expected mount points that the finished walk has not found.
    pub(super) fn report_missing_mounts(&mut self) {
        for source in self.matcher.rules().missing_sources.clone() {
            self.record_emptied(&source);
        }
        // An earlier release can rejoin the series without the added sources. Retention then sees a disk that is missing.
        if self.matcher.rules().has_added_sources {
            let mounted = &mut self.disks.coverage.mounted;
            mounted.truncate(limits::COVERAGE_MAX - 1);
            mounted.insert(0, digest(&self.keys, Path::new(ADDED_SOURCES)));
        }
        let is_explained = |rest: &Correction| rest.is_explained(self.progress.files.get(), self.progress.bytes.get());
        if !self.disks.has_unread_parent && self.disks.correction.as_ref().is_none_or(is_explained) {
            let mounted = &mut self.disks.coverage.mounted;
            mounted.truncate(limits::COVERAGE_MAX - 1);
            mounted.push(Coverage::CORRECTED_DEFAULTS);
        }
        for path in std::mem::take(&mut self.disks.expected) {
            self.problem(&path, "the last backup had a disk here that is now missing; check that it is mounted");
        }
    }

    /// Whether mounts at this path come and go by design. Those in hidden directories are snapshots or containers.
    fn is_transient(&self, path: &Path) -> bool {
        let source_depth = self.within.last().map_or(usize::MAX, |source| source.depth);
        let below_source = || path.iter().skip(source_depth);
        let is_below_source = below_source().next().is_some();

        let is_in_transient = is_below_source && TRANSIENT.iter().any(|directory| path.starts_with(directory));
        let is_hidden = below_source().any(|name| name.as_encoded_bytes().starts_with(b"."));
        let mut ancestors = path.parent().into_iter().flat_map(|parent| parent.iter());
        let is_in_snapshots = ancestors.any(|name| SNAPSHOTS.iter().any(|directory| name == *directory));
        let leads_to_link_target = self.disks.linked.iter().any(|target| target.starts_with(path));
        is_in_transient || is_hidden || is_in_snapshots || leads_to_link_target
    }
}

fn push(digests: &mut Vec<u64>, digest: u64) {
    if digests.len() < limits::COVERAGE_MAX {
        digests.push(digest);
    }
}

/// A digest that only the client can compute, and that stays the same when its keys are rotated.
pub fn digest(keys: &Keys, path: &Path) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = keys.series(&["coverage".into(), path.into()]).0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}
