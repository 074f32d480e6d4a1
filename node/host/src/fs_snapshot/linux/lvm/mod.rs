//! LVM snapshots of ext4 and XFS volumes. LVM freezes the file system while it takes one.
//!
//! A thin snapshot shares its origin's pool. A `thick` one has a fixed area for the blocks that change during the
//! backup, and becomes invalid when that is full.

mod overflows;
mod thick;

use std::{io, path::PathBuf, time::Duration};

use ::env::fs_snapshot::VolumeState;
use serde::Deserialize;

use self::overflows::OverflowRecord;
use super::{
    FsSnapshotRun, SnapshotCandidate, block_layers, failed_volume,
    programs::{self, command},
    workspace::SnapshotWorkspace,
};

const LVS_COLUMNS: &str = "vg_name,lv_name,lv_attr,lv_size,lv_dm_path,lv_kernel_major,lv_kernel_minor,lv_tags,origin,\
                       pool_lv,data_percent,metadata_percent,vg_extent_size,vg_free_count";
/// A fuller thin pool gets no snapshot, because a full pool stops the writes to all its volumes.
const POOL_PERCENT_MAX: f64 = 90.0;
/// A backup gives up its thin snapshot when the pool gets fuller than this.
const POOL_PERCENT_ABORT: f64 = 95.0;
/// The time for which a check is retried, so that one failure of `lvs` does not end a long backup.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A row of `lvs`, whose JSON format has only strings. With `compact_output` in lvm.conf, empty ones are omitted.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct LogicalVolume {
    vg_name: String,
    lv_name: String,
    lv_attr: String,
    lv_size: String,
    lv_dm_path: String,
    lv_kernel_major: String,
    lv_kernel_minor: String,
    lv_tags: String,
    origin: String,
    pool_lv: String,
    data_percent: String,
    metadata_percent: String,
    vg_extent_size: String,
    vg_free_count: String,
}

impl LogicalVolume {
    fn full_name(&self) -> String {
        format!("{}/{}", self.vg_name, self.lv_name)
    }

    /// Whether it is a thin volume. Cached and VDO volumes have a pool too, so the target type, which is the seventh
    /// attribute, decides.
    fn is_thin(&self) -> bool {
        !self.pool_lv.is_empty() && self.lv_attr.chars().nth(6) == Some('t')
    }

    /// Whether a snapshot is still usable. The fifth attribute is its state: active, or suspended while LVM extends it.
    fn is_valid(&self) -> bool {
        matches!(self.lv_attr.chars().nth(4), Some('a' | 's'))
    }
}

/// Lists the logical volumes of one group, or of all.
fn list_volumes(group: Option<&str>) -> io::Result<Vec<LogicalVolume>> {
    #[derive(Deserialize)]
    struct Output {
        report: Vec<Report>,
    }
    #[derive(Deserialize)]
    struct Report {
        lv: Vec<LogicalVolume>,
    }
    let arguments = ["--reportformat", "json", "--units", "b", "--nosuffix", "--options", LVS_COLUMNS, "--"];
    let output = programs::run(command("lvs").args(arguments).args(group))?;
    let output: Output = serde_json::from_slice(&output)
        .map_err(|error| io::Error::other(format!("the output of lvs is not understood: {error}")))?;
    Ok(output.report.into_iter().flat_map(|report| report.lv).collect())
}

/// The current state of one logical volume.
fn read_volume(group: &str, name: &str) -> io::Result<LogicalVolume> {
    let listed = list_volumes(Some(group))?.into_iter().find(|volume| volume.lv_name == name);
    listed.ok_or_else(|| io::Error::other(format!("lvs does not list {group}/{name}")))
}

/// The machine's logical volumes, listed on first use.
#[derive(Default)]
pub struct LvmInventory(Option<io::Result<Vec<LogicalVolume>>>);

impl LvmInventory {
    /// The logical volume with this `MAJOR:MINOR`, or `None` if there is none or `lvs` is not installed. Another
    /// failure of `lvs` is an error only for a device that sysfs shows to be a logical volume.
    pub fn find(&mut self, device: &str) -> Result<Option<LogicalVolume>, String> {
        let has_number =
            |volume: &&LogicalVolume| format!("{}:{}", volume.lv_kernel_major, volume.lv_kernel_minor) == device;
        match self.0.get_or_insert_with(|| list_volumes(None)) {
            Ok(volumes) => Ok(volumes.iter().find(has_number).cloned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(_) if !block_layers::is_logical_volume(device) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Takes and mounts the snapshots of the candidates that are on LVM, and returns them.
pub(super) fn take(run: &mut FsSnapshotRun<'_>, candidates: &[SnapshotCandidate<'_>]) -> Vec<LvmSnapshot> {
    let overflows = OverflowRecord::of(run.disk);
    // A volume that gets no snapshot must not take a share of the free space.
    let mut origins = Vec::new();
    for candidate in candidates {
        let Some(origin) = &candidate.logical_volume else { continue };
        let may_do_harm = !origin.is_thin() && !run.scope.is_required;
        let harm = if may_do_harm { thick::reason_to_decline(candidate.mount) } else { None };
        match harm {
            Some(reason) => candidate.mark_all_mounts(&VolumeState::Declined(reason), &mut run.volumes),
            None => origins.push((candidate, origin)),
        }
    }

    let mut snapshots = Vec::new();
    for (number, (candidate, origin)) in origins.iter().enumerate() {
        let sharers = origins.iter().filter(|(_, other)| other.vg_name == origin.vg_name && !other.is_thin()).count();
        let demands = thick::SizeDemands {
            snapshot_count: sharers as u64,
            own_write_bytes: thick::own_write_bytes(run.disk, candidate.mount),
            overflowed_bytes: overflows.largest_bytes(&origin.full_name()),
            is_required: run.scope.is_required,
        };
        let name = format!("{}-{number}", run.workspace.snapshot_name());
        let mounted = lvcreate_options(origin, &demands).and_then(|options| {
            create_and_mount(run, origin, &name, &candidate.mount.file_system, &options).map_err(failed_volume)
        });
        match mounted {
            Ok((volume, point)) => {
                match candidate.mount.keep_busy() {
                    Ok(descriptor) => {
                        run.descriptors.push(descriptor);
                        candidate.redirect_to_snapshot("lvm", &point, run);
                    }
                    Err(error) => candidate.mark_failed(&error, &mut run.volumes),
                }
                let yielding_to = (!run.scope.is_required).then(|| candidate.mount.point.clone());
                snapshots.push(LvmSnapshot {
                    volume,
                    optional_origin_point: yielding_to,
                    overflows: overflows.clone(),
                });
            }
            Err(state) => candidate.mark_all_mounts(&state, &mut run.volumes),
        }
    }
    snapshots
}

/// The options of `lvcreate` for the kind of snapshot, or the reason why there is no space for it.
fn lvcreate_options(origin: &LogicalVolume, demands: &thick::SizeDemands) -> Result<Vec<String>, VolumeState> {
    if !origin.is_thin() {
        return Ok(vec!["--extents".into(), thick::choose_extents(origin, demands)?.to_string()]);
    }
    read_volume(&origin.vg_name, &origin.pool_lv)
        .and_then(|pool| check_pool(&pool, POOL_PERCENT_MAX))
        .map_err(failed_volume)?;
    // The skip flag stays set, so that a reboot does not activate a second device with the origin's UUID.
    Ok(["--activate", "y", "--setactivationskip", "y", "--ignoreactivationskip"].map(String::from).into())
}

/// Takes and mounts one snapshot. The device stays writable, because even a read-only mount may replay the journal.
fn create_and_mount(
    run: &mut FsSnapshotRun<'_>,
    origin: &LogicalVolume,
    name: &str,
    file_system: &str,
    options: &[String],
) -> io::Result<(LogicalVolume, PathBuf)> {
    let mut create = command("lvcreate");
    create.args(["--snapshot", "--name", name, "--addtag", &run.workspace.snapshot_name()]).args(options);
    run.journal.record(|locations| locations.volume_groups.insert(origin.vg_name.clone()))?;
    run.workspace.run(create.arg(origin.full_name()))?;
    let snapshot = read_volume(&origin.vg_name, name)?;
    let options = if file_system == "xfs" { "ro,nouuid" } else { "ro" };
    let point = run.workspace.mount(name, file_system, options, &snapshot.lv_dm_path).inspect_err(|_| {
        // Nothing would watch the unused snapshot grow. If this fails, the removal at the end tries again.
        let _ = run.workspace.run(command("lvremove").arg("--yes").arg(snapshot.full_name()));
    })?;
    Ok((snapshot, point))
}

fn check_pool(pool: &LogicalVolume, limit: f64) -> io::Result<()> {
    let is_full = |percent: &str| percent.parse::<f64>().is_ok_and(|percent| percent > limit);
    if is_full(&pool.data_percent) || is_full(&pool.metadata_percent) {
        Err(io::Error::other(format!("the thin pool {} is over {limit}% full", pool.full_name())))
    } else {
        Ok(())
    }
}

/// A snapshot that a backup reads.
pub struct LvmSnapshot {
    volume: LogicalVolume,
    /// The origin's mount point, if the snapshot is optional and so must not keep that file system from growing.
    optional_origin_point: Option<PathBuf>,
    overflows: OverflowRecord,
}

impl LvmSnapshot {
    /// Fails if the snapshot is invalid or must be given up. An invalid one never recovers, so this covers all earlier
    /// reads.
    pub fn check(&self) -> Result<(), String> {
        if self.volume.is_thin() { self.check_thin() } else { self.check_thick() }
    }

    /// Fails if the thin pool is fuller than `POOL_PERCENT_ABORT`, or its state cannot be read.
    fn check_thin(&self) -> Result<(), String> {
        let LogicalVolume { vg_name, pool_lv, .. } = &self.volume;
        let pool = programs::retry(CHECK_TIMEOUT, || read_volume(vg_name, pool_lv)).map_err(|error| {
            format!("cannot confirm that the thin pool {vg_name}/{pool_lv} has free space: {error}")
        })?;
        check_pool(&pool, POOL_PERCENT_ABORT)
            .map_err(|error| format!("{error}, so the snapshot in it was given up. Extend the pool"))
    }

    /// Fails if the snapshot has overflowed or its state cannot be read. An optional snapshot also fails if its origin
    /// is nearly full.
    fn check_thick(&self) -> Result<(), String> {
        let LogicalVolume { vg_name, lv_name, origin, .. } = &self.volume;
        let origin = format!("{vg_name}/{origin}");
        let state = programs::retry(CHECK_TIMEOUT, || read_volume(vg_name, lv_name))
            .map_err(|error| format!("cannot confirm that the LVM snapshot of {origin} is intact: {error}"))?;
        if !state.is_valid() {
            self.overflows.record(&origin, state.lv_size.parse().unwrap_or_default());
            return Err(format!(
                "the LVM snapshot of {origin} overflowed during the backup. Add free space to the volume group, or \
                 back up when less is written"
            ));
        }
        if self.optional_origin_point.as_deref().is_some_and(thick::has_filled_up) {
            return Err(format!(
                "{origin} is nearly full, so its LVM snapshot was given up to let lvextend enlarge it"
            ));
        }
        Ok(())
    }
}

/// Removes the volumes of a group that have both the workspace's name and its tag.
pub fn remove(workspace: &SnapshotWorkspace, group: &str) -> io::Result<()> {
    let name = workspace.snapshot_name();
    let is_ours =
        |volume: &&LogicalVolume| volume.lv_name.starts_with(&name) && volume.lv_tags.split(',').any(|tag| tag == name);
    let own_snapshots: Vec<String> =
        list_volumes(Some(group))?.iter().filter(is_ours).map(LogicalVolume::full_name).collect();
    if !own_snapshots.is_empty() {
        workspace.run(command("lvremove").arg("--yes").args(own_snapshots))?;
    }
    Ok(())
}
