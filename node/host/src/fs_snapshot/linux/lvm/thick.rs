//! Decides whether a volume gets a thick snapshot, and how large that is.
//!
//! Every block that is first written to the origin takes space in the snapshot, even one that was free. LVM also
//! refuses to enlarge an active volume while it has such a snapshot.

use std::path::Path;

use ::env::{Disk, fs_snapshot::VolumeState};

use super::{super::local_storage, LogicalVolume};
use crate::{client_cache, mount_table::MountEntry};

/// A snapshot gets its origin's size divided by this, but at least `BYTES_WANTED`, if the group has it.
const ORIGIN_DIVISOR: u64 = 5;
const BYTES_WANTED: u64 = 4 << 30;
/// A smaller snapshot is not taken, because it would be likely to overflow.
const BYTES_MIN: u64 = 512 << 20;
/// Nor is one that is smaller than its origin's size divided by this.
const ORIGIN_DIVISOR_MAX: u64 = 50;
/// After an overflow, a snapshot is worth another try if it is so many times as large.
const OVERFLOW_GROWTH_FACTOR: u64 = 2;
/// A snapshot's table takes its origin's size divided by this: 16 bytes for each chunk of at least 4 KiB.
const TABLE_DIVISOR: u64 = 256;
/// The space for a snapshot's header and the end of its table, with the largest chunks.
const HEADER_BYTES: u64 = 1 << 20;
/// A fuller file system gets no optional snapshot, because it may have to be enlarged at any time.
const USED_PERCENT_MAX: u64 = 90;
/// A backup gives up an optional snapshot when the file system gets fuller than this.
const USED_PERCENT_ABORT: u64 = 95;

/// The reason not to take an optional snapshot of the volume that is mounted here, if there is one.
pub fn reason_to_decline(mount: &MountEntry) -> Option<String> {
    if let Some(storage) = local_storage::find_on_device(&mount.device) {
        let path = storage.display();
        return Some(format!(
            "the uploads to the storage in {path} would overflow a thick LVM snapshot of the same volume"
        ));
    }
    is_fuller_than(&mount.point, USED_PERCENT_MAX).then(|| {
        format!("it is over {USED_PERCENT_MAX}% full, and a thick LVM snapshot would keep lvextend from enlarging it")
    })
}

/// Whether the file system that is mounted here is so full that its optional snapshot must go.
pub fn has_filled_up(point: &Path) -> bool {
    is_fuller_than(point, USED_PERCENT_ABORT)
}

/// Whether the file system at `point` is more than `percent` full. Like `df`, it does not count the blocks that are
/// reserved for root.
fn is_fuller_than(point: &Path, percent: u64) -> bool {
    rustix::fs::statvfs(point).is_ok_and(|blocks| {
        let used = blocks.f_blocks.saturating_sub(blocks.f_bfree);
        used * 100 > (used + blocks.f_bavail) * percent
    })
}

/// The bytes that the backup itself may write to the volume that is mounted here: the cache in its data directory.
pub fn own_write_bytes(disk: &dyn Disk, mount: &MountEntry) -> u64 {
    let data_dir = disk.path().filter(|path| local_storage::is_on_device(path, &mount.device));
    data_dir.map_or(0, |path| client_cache(path).disk_bytes as u64)
}

/// The demands on the size of one snapshot.
pub struct SizeDemands {
    /// The number of snapshots that divide half of the group's free space. The other half lets LVM extend snapshots and
    /// pools.
    pub snapshot_count: u64,
    /// See [`own_write_bytes`].
    pub own_write_bytes: u64,
    /// The size of the origin's largest snapshot that has overflowed.
    pub overflowed_bytes: Option<u64>,
    /// Whether the backup fails without the snapshot, so that one that may overflow is better than none.
    pub is_required: bool,
}

/// The size of a snapshot in extents, or the reason why there is none. `lvcreate` reduces a size that is more than the
/// origin can need.
pub fn choose_extents(origin: &LogicalVolume, demands: &SizeDemands) -> Result<u64, VolumeState> {
    let number =
        |text: &str| text.parse::<u64>().map_err(|_| VolumeState::Failed(format!("lvs gives {text:?} as a size")));
    let origin_bytes = number(&origin.lv_size)?;
    let extent_bytes = number(&origin.vg_extent_size)?.max(1);
    let available_extents = number(&origin.vg_free_count)? / 2 / demands.snapshot_count.max(1);

    // A snapshot of this size can hold every block of its origin, and so cannot overflow.
    let whole_origin_bytes = origin_bytes + origin_bytes / TABLE_DIVISOR + HEADER_BYTES;
    let bytes_after_overflow =
        demands.overflowed_bytes.unwrap_or_default().saturating_mul(OVERFLOW_GROWTH_FACTOR).min(whole_origin_bytes);
    let wanted_bytes =
        ((origin_bytes / ORIGIN_DIVISOR).max(BYTES_WANTED) + demands.own_write_bytes).max(bytes_after_overflow);
    let extents = wanted_bytes.div_ceil(extent_bytes).min(available_extents);

    let bytes = extents * extent_bytes;
    let bytes_min = BYTES_MIN.clamp(origin_bytes / ORIGIN_DIVISOR_MAX, origin_bytes);
    let too_little = format!("the volume group {} has too little free space", origin.vg_name);
    let reason = if bytes < bytes_min {
        format!("{too_little} for a snapshot")
    } else if demands.is_required {
        return Ok(extents);
    } else if bytes < bytes_after_overflow {
        format!(
            "an earlier LVM snapshot overflowed, and {too_little} for one of {} MiB",
            bytes_after_overflow.div_ceil(1 << 20)
        )
    } else if bytes < (bytes_min + demands.own_write_bytes).min(origin_bytes) {
        format!("{too_little} for a snapshot that also holds the backup's own writes to its data directory")
    } else {
        return Ok(extents);
    };
    Err(VolumeState::Declined(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: SizeDemands =
        SizeDemands { snapshot_count: 1, own_write_bytes: 0, overflowed_bytes: None, is_required: false };

    /// The size of the snapshot, given those of the origin and the free space. All are in MiB, and an extent has 4.
    fn planned(size: u64, free: u64, demands: &SizeDemands) -> Option<u64> {
        let origin = LogicalVolume {
            lv_size: (size << 20).to_string(),
            vg_extent_size: "4194304".into(),
            vg_free_count: (free / 4).to_string(),
            ..LogicalVolume::default()
        };
        let planned = choose_extents(&origin, demands);
        assert!(matches!(planned, Ok(_) | Err(VolumeState::Declined(_))), "{planned:?}");
        planned.ok().map(|extents| extents * 4)
    }

    #[test]
    fn snapshots_divide_the_free_space() {
        for (size, free, sharers, expected) in [
            (100_000, 50_000, 1, Some(20_000)),
            (10_000, 50_000, 1, Some(4096)),
            (100_000, 12_000, 3, Some(2000)),
            (10_000, 1000, 1, None),
            (2_000_000, 10_000, 1, None),
            (100, 200, 1, Some(100)),
            (100, 0, 1, None),
        ] {
            assert_eq!(
                planned(size, free, &SizeDemands { snapshot_count: sharers, ..ALONE }),
                expected,
                "{size} {free}"
            );
        }
    }

    #[test]
    fn snapshot_after_an_overflow_is_twice_as_large_unless_it_is_required() {
        let overflowed = SizeDemands { overflowed_bytes: Some(4096 << 20), ..ALONE };
        assert_eq!(planned(10_000, 16_384, &overflowed), Some(8192));
        assert_eq!(planned(10_000, 16_376, &overflowed), None);
        assert_eq!(planned(10_000, 8192, &SizeDemands { is_required: true, ..overflowed }), Some(4096));
    }

    #[test]
    fn snapshot_after_an_overflow_need_not_exceed_its_origin_and_metadata() {
        let overflowed = SizeDemands { overflowed_bytes: Some(8192 << 20), ..ALONE };
        assert_eq!(planned(10_000, 20_088, &overflowed), Some(10_044));
        assert_eq!(planned(10_000, 20_080, &overflowed), None);
    }

    #[test]
    fn snapshot_has_extra_space_for_the_data_directory() {
        let with_cache = SizeDemands { own_write_bytes: 1 << 30, ..ALONE };
        assert_eq!(planned(10_000, 50_000, &with_cache), Some(5120));
        assert_eq!(planned(10_000, 3072, &with_cache), Some(1536));
        assert_eq!(planned(10_000, 3064, &with_cache), None);
        assert_eq!(planned(10_000, 3064, &SizeDemands { is_required: true, ..with_cache }), Some(1532));
    }
}
