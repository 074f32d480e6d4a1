//! Backups through file system snapshots. The host takes the snapshots; this module tells it what the backup will read,
//! and presents the result as the machine's ordinary file tree. Everything here blocks.

mod redirect;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, OnceLock},
};

use env::{
    Env, Files,
    files::{Directory, SourceFile},
    fs_snapshot::{FsSnapshotScope, ONLY_MOUNT_POINTS, Snapshots, VolumeState, volume_containing},
};
use protocol::{
    format::{guest, reading::Reading},
    path::{OsString, Path, PathBuf},
    system::System,
    time::UnixMillis,
};

use self::redirect::SnapshotRedirects;
use super::{
    rules::{BackupRules, deciding_pattern_within, matcher::ExclusionMatcher, tool_data},
    sources,
};
use crate::{error::RepoError, paths, progress::RunProgress};

/// The sources of a backup, resolved so that they can be compared with the mount table.
pub struct FsSnapshotPlan {
    matcher: ExclusionMatcher,
    /// The sources as they were named, by their real paths.
    sources_by_real_path: BTreeMap<PathBuf, Vec<PathBuf>>,
    /// The sources whose content is in no mounted volume.
    unmounted_sources: Vec<PathBuf>,
}

impl FsSnapshotPlan {
    /// Resolves the sources. This changes nothing, so the caller may abandon it if a source hangs.
    pub fn new(
        files: &dyn Files,
        named_sources: &[PathBuf],
        rules: &BackupRules,
        progress: &RunProgress,
    ) -> Result<Self, RepoError> {
        let (matcher, _) = sources::prepare_rules(files, named_sources, rules, progress)?;
        let mut plan = Self { matcher, sources_by_real_path: BTreeMap::new(), unmounted_sources: Vec::new() };
        let identity = |path: &Path| files.stat(path).ok().map(|metadata| (metadata.device, metadata.inode));
        for source in named_sources {
            // QEMU provides the moment of a guest.
            if guest::name_in(source).is_some() {
                continue;
            }
            progress.record_access(Some(source));
            // Opening a source triggers its automount, which puts it into the mount table.
            if files.stat(source).is_ok_and(|metadata| metadata.kind == env::files::Kind::Directory) {
                let _ = files.directory(source);
            }
            let real_path = paths::resolve_parents(files, source);
            // A link such as /proc/PID/root does not lead where its text says.
            let is_misleading_link = || real_path != *source && identity(&real_path) != identity(source);
            if rules.device_sources.contains(source) || is_misleading_link() {
                plan.unmounted_sources.push(source.clone());
            } else {
                plan.sources_by_real_path.entry(real_path).or_default().push(source.clone());
            }
        }
        progress.record_access(None);
        Ok(plan)
    }

    /// Has the host take the snapshots. The caller must have the backup lock, and have the host remove them later.
    pub fn take_snapshots(self, env: &Env, is_required: bool, progress: &RunProgress) -> FsSnapshotFiles {
        self.take_snapshots_with(env, is_required, progress, |scope| env.host.take_snapshots(&*env.disk, scope))
    }

    /// Takes no snapshot, and records this reason for reading every source live.
    pub fn read_live(self, env: &Env, reason: &str, progress: &RunProgress) -> FsSnapshotFiles {
        let volumes = [(PathBuf::from("/"), VolumeState::Declined(reason.into()))].into();
        let is_required = false;
        self.take_snapshots_with(env, is_required, progress, |_| Snapshots { volumes, guard: None })
    }

    /// Calls `take` for the snapshots of the volumes that the walk will enter, and builds the file tree that reads from
    /// them. A failed snapshot causes a warning here only if snapshots are optional.
    fn take_snapshots_with(
        self,
        env: &Env,
        is_required: bool,
        progress: &RunProgress,
        take: impl FnOnce(FsSnapshotScope<'_>) -> Snapshots,
    ) -> FsSnapshotFiles {
        let taken_at = env.clock.now();
        let mapped_inodes = env.files.mapped();
        let real_paths: BTreeSet<PathBuf> = self.sources_by_real_path.keys().cloned().collect();
        let walk_enters =
            |path: &Path| self.walked_path_of_mount(path).is_some() && !self.is_tool_data(&*env.files, path);
        let Snapshots { mut volumes, guard } =
            take(FsSnapshotScope { sources: &real_paths, enters: &walk_enters, is_required });
        let redirects = Arc::new(SnapshotRedirects::new(env.files.clone(), &mut volumes, guard));
        let volumes = self.volumes_by_stored_path(&volumes);
        for (path, volume) in &volumes {
            if !is_required && let VolumeState::Failed(error) = volume {
                progress.warn(format!("The file system snapshot of {} failed: {error}.", path.display()));
            }
        }
        FsSnapshotFiles { redirects, volumes, taken_at, mapped_inodes, is_required, first_failure: OnceLock::new() }
    }

    /// The path under which the walk enters a file system that is mounted below a source, unless that is excluded.
    fn walked_path_of_mount(&self, mount_point: &Path) -> Option<PathBuf> {
        let (real_path, sources) = volume_containing(&self.sources_by_real_path, mount_point.parent()?)?;
        sources.iter().find_map(|source| {
            let path = source.join(mount_point.strip_prefix(real_path).ok()?);
            let is_dir = true;
            let is_excluded = self.matcher.rules_at(&path).any(|rules| rules.one_file_system)
                || deciding_pattern_within(&self.matcher, source, &path, is_dir)
                    .is_some_and(|pattern| !pattern.is_negated);
            (!is_excluded).then_some(path)
        })
    }

    /// Whether the walk leaves a mount out as another tool's snapshot or layer, under each name of its source.
    fn is_tool_data(&self, files: &dyn Files, mount_point: &Path) -> bool {
        let Some((real_path, sources)) =
            mount_point.parent().and_then(|parent| volume_containing(&self.sources_by_real_path, parent))
        else {
            return false;
        };
        let Ok(relative_path) = mount_point.strip_prefix(real_path) else { return false };
        sources
            .iter()
            .all(|source| tool_data::contains_mount(&self.matcher, files, source, &source.join(relative_path)))
    }

    /// The volume of each source, and the volumes that the walk enters, by the paths that the backup stores.
    fn volumes_by_stored_path(&self, volumes: &BTreeMap<PathBuf, VolumeState>) -> BTreeMap<PathBuf, VolumeState> {
        let unmounted = VolumeState::Unsupported("it is not on a mounted volume".into());
        let needed_volumes = volumes.iter().filter(|(_, volume)| **volume != VolumeState::Unneeded);
        let mut volumes_by_path: BTreeMap<PathBuf, VolumeState> = needed_volumes
            .filter_map(|(path, volume)| Some((self.walked_path_of_mount(path)?, volume.clone())))
            .collect();
        for (real_path, sources) in &self.sources_by_real_path {
            let volume = volume_containing(volumes, real_path).map_or(&unmounted, |(_, volume)| volume);
            volumes_by_path.extend(sources.iter().map(|source| (source.clone(), volume.clone())));
        }
        volumes_by_path.extend(self.unmounted_sources.iter().map(|source| (source.clone(), unmounted.clone())));
        volumes_by_path
    }
}

/// The machine's files, read-only, with each volume that has a snapshot replaced by that snapshot.
pub struct FsSnapshotFiles {
    redirects: Arc<SnapshotRedirects>,
    /// The volumes that the backup reads.
    volumes: BTreeMap<PathBuf, VolumeState>,
    taken_at: UnixMillis,
    /// The files that were mapped for writing at that time.
    mapped_inodes: Option<BTreeSet<u64>>,
    is_required: bool,
    /// The first error of [`Files::confirm_readings`].
    first_failure: OnceLock<String>,
}

impl FsSnapshotFiles {
    /// Whether any snapshot was taken.
    pub fn has_snapshots(&self) -> bool {
        self.volumes.values().any(|volume| matches!(volume, VolumeState::Snapshot { .. }))
    }

    /// A path that the backup reads live, if there is one. Exempt volumes count, because a hook may have mounted them
    /// and another may remove them. Snapper's read-only subvolumes do not, and nor does a volume without files.
    pub fn first_live_path(&self) -> Option<&Path> {
        let live_volume = self.volumes.iter().find(|(path, volume)| match volume {
            VolumeState::Snapshot { .. } => false,
            _ if **volume == ONLY_MOUNT_POINTS => false,
            // Snapper's subvolumes are at `.snapshots/NUMBER/snapshot`.
            VolumeState::Exempt(_) => !path.iter().any(|name| name == ".snapshots") || !path.ends_with("snapshot"),
            _ => true,
        });
        live_volume.map(|(path, _)| path.as_path())
    }

    /// A path whose snapshot the host has declined, if there is one.
    pub fn first_declined_path(&self) -> Option<&Path> {
        let declined = self.volumes.iter().find(|(_, volume)| matches!(volume, VolumeState::Declined(_)));
        declined.map(|(path, _)| path.as_path())
    }

    /// Whether the backup fails without snapshots.
    pub fn is_required(&self) -> bool {
        self.is_required
    }

    /// Whether [`Files::confirm_readings`] has failed.
    pub fn has_failed(&self) -> bool {
        self.first_failure.get().is_some()
    }

    /// The way to do without a path. Excluding it alone would also drop the volumes below it.
    fn advice_to_omit(&self, path: &Path) -> String {
        let mut volumes_below = self.volumes.iter().filter(|(other, _)| other.starts_with(path));
        match volumes_below.find(|(_, volume)| matches!(volume, VolumeState::Snapshot { .. })) {
            Some((child, _)) => {
                format!(
                    "Exclude the path but name the datasets or volumes below it, such as {}, as sources",
                    child.display()
                )
            }
            None => "Exclude the path".into(),
        }
    }

    /// Lists the method by which each volume was read. Fails if a snapshot has become invalid, or if snapshots are
    /// required and a volume that is not exempt has none.
    fn check_and_list_readings(&self) -> Result<Vec<Reading>, String> {
        // A backup whose snapshots are optional starts again by itself.
        let advice = if self.is_required { ". Run the backup again, or set fs_snapshot=auto" } else { "" };
        self.redirects.check_snapshots_valid().map_err(|loss| loss + advice)?;

        let missed_volume =
            VolumeState::Failed("it was not known to be in the backup when the snapshots were taken".into());
        let exceptions = self.redirects.lock_exceptions();
        let mut readings = Vec::new();
        let mut exempt_readings = Vec::new();
        for (path, volume) in
            self.volumes.iter().chain(exceptions.missed_volumes.iter().map(|path| (path, &missed_volume)))
        {
            let (method, reason) = match volume {
                VolumeState::Unsupported(reason) | VolumeState::Declined(reason) | VolumeState::Failed(reason) => {
                    if self.is_required {
                        return Err(format!(
                            "fs_snapshot is required, but {} has no file system snapshot: {reason}. {}, or set \
                             fs_snapshot=auto",
                            path.display(),
                            self.advice_to_omit(path)
                        ));
                    }
                    (Reading::LIVE, reason.as_str())
                }
                VolumeState::Exempt(reason) => {
                    exempt_readings.push(new_reading(path, Reading::LIVE, reason));
                    continue;
                }
                VolumeState::Snapshot { method, .. } => (*method, ""),
                VolumeState::Unneeded => continue,
            };
            readings.push(new_reading(path, method, reason));
        }

        // A long list is cut short, so the paths that lack a snapshot come first, and those that need none last.
        readings.sort_by_key(|reading| reading.method != Reading::LIVE);
        readings.extend(exceptions.reflinked_files.iter().map(|path| new_reading(path, Reading::REFLINK, "")));
        readings.append(&mut exempt_readings);
        Ok(readings)
    }
}

fn new_reading(path: &Path, method: &str, reason: &str) -> Reading {
    Reading { path: path.to_string_lossy().into_owned(), method: method.into(), reason: reason.into() }
}

impl Files for FsSnapshotFiles {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        self.redirects.open_directory(path)
    }

    fn snapshot_time(&self) -> Option<UnixMillis> {
        Some(self.taken_at)
    }

    fn confirm_readings(&self) -> Result<Vec<Reading>, String> {
        if let Some(failure) = self.first_failure.get() {
            return Err(failure.clone());
        }
        self.check_and_list_readings().map_err(|error| self.first_failure.get_or_init(|| error).clone())
    }

    /// A mapping that has ended since the snapshot may have changed its file without a trace, so it still counts.
    fn mapped(&self) -> Option<BTreeSet<u64>> {
        Some(self.mapped_inodes.as_ref()? | &self.redirects.live_files.mapped()?)
    }

    fn system(&self) -> System {
        self.redirects.live_files.system()
    }

    fn may_set_owner(&self) -> bool {
        self.redirects.live_files.may_set_owner()
    }

    fn block_device(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        self.redirects.live_files.block_device(path)
    }

    fn own_user(&self) -> Option<u32> {
        self.redirects.live_files.own_user()
    }

    fn user(&self, id: u32) -> Option<OsString> {
        self.redirects.live_files.user(id)
    }

    fn group(&self, id: u32) -> Option<OsString> {
        self.redirects.live_files.group(id)
    }
}
