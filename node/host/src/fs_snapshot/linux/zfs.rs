//! ZFS snapshots. Each child dataset is a mount of its own, so the mount table gives those that a backup reads.
//!
//! Snapshots are mounted explicitly, because the automounts in `.zfs/snapshot` are unreliable with bind mounts and
//! mount namespaces.

use std::{collections::BTreeMap, fs, io, path::Path};

use ::env::fs_snapshot::{ONLY_MOUNT_POINTS, VolumeState, volume_containing};

use super::{FsSnapshotRun, SnapshotCandidate, programs::command, workspace::SnapshotWorkspace};
use crate::mount_table::{MountEntry, MountTable};

/// The directories that GRUB reads.
const BOOT_DIRECTORIES: [&str; 3] = ["/boot", "/boot/grub", "/boot/grub2"];

/// Returns the state to report if a snapshot of this dataset would do harm, or `None` if one may be taken.
pub fn state_if_harmful(dataset: &MountEntry, mounts: &MountTable, is_required: bool) -> Option<VolumeState> {
    let mut same_dataset = mounts.values().filter(|mount| mount.device == dataset.device);
    let declined = |reason: &str| Some(VolumeState::Declined(reason.into()));
    if dataset.is_read_only {
        Some(VolumeState::Unsupported("it may be a ZFS replica, whose updates a snapshot would block".into()))
    } else if is_top_of_boot_pool(dataset, mounts) {
        if holds_only_mount_points(&dataset.point, mounts) {
            return Some(ONLY_MOUNT_POINTS);
        }
        // Destroying the snapshot does not undo this, so not even `required` takes the risk.
        declined(
            "it is the top dataset of the ZFS pool that holds /boot, and a snapshot could make that \
             unreadable for GRUB",
        )
    } else if !is_required && same_dataset.any(is_container_root) {
        declined("it is the ZFS dataset of a container, which could not be removed while a snapshot is mounted")
    } else {
        None
    }
}

/// Whether a directory has nothing but mount points, the directories on the way to them, and empty directories, which
/// unmounted datasets leave behind.
fn holds_only_mount_points(directory: &Path, mounts: &MountTable) -> bool {
    let leads_to_mount = mounts.keys().any(|point| point.starts_with(directory));
    let is_no_content = |entry: fs::DirEntry| {
        let path = entry.path();
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        mounts.contains_key(&path) || is_directory && holds_only_mount_points(&path, mounts)
    };
    fs::read_dir(directory)
        .is_ok_and(|mut entries| entries.all(|entry| leads_to_mount && entry.is_ok_and(is_no_content)))
}

fn pool_of(dataset: &MountEntry) -> &str {
    dataset.source.split('/').next().unwrap_or_default()
}

fn is_top_of_boot_pool(dataset: &MountEntry, mounts: &MountTable) -> bool {
    let mut boot_mounts = BOOT_DIRECTORIES.iter().filter_map(|path| volume_containing(mounts, Path::new(path)));
    boot_mounts.any(|(_, boot)| boot.file_system == "zfs" && pool_of(boot) == dataset.source)
}

/// Whether a mount is a container's layer or root. Docker and Podman mount a layer at `zfs/graph/ID` in their data
/// directory, and containerd mounts a root at `io.containerd.runtime.VERSION/NAMESPACE/ID/rootfs`.
fn is_container_root(mount: &MountEntry) -> bool {
    let is_layer = mount.point.parent().is_some_and(|parent| parent.ends_with("zfs/graph"));
    let is_in_runtime = mount.point.iter().any(|name| name.as_encoded_bytes().starts_with(b"io.containerd.runtime."));
    let is_whole_dataset = mount.root.as_os_str().is_empty();
    is_whole_dataset && (is_layer || is_in_runtime && mount.point.ends_with("rootfs"))
}

/// Takes and mounts the snapshots of these datasets. Those of one pool are taken by one command, which is atomic.
pub(super) fn take<'a>(run: &mut FsSnapshotRun<'_>, datasets: impl Iterator<Item = &'a SnapshotCandidate<'a>>) {
    let mut pools: BTreeMap<&str, Vec<&SnapshotCandidate<'_>>> = BTreeMap::new();
    for dataset in datasets {
        pools.entry(pool_of(dataset.mount)).or_default().push(dataset);
        // A snapshot lacks the `.zfs` directory, through which a source may lead into another snapshot.
        let whole_mounts = dataset.mounts.iter().filter(|mount| mount.root.as_os_str().is_empty());
        run.volumes.extend(whole_mounts.map(|mount| (mount.point.join(".zfs"), VolumeState::Unneeded)));
    }
    let name = run.workspace.snapshot_name();
    for (pool, datasets) in pools {
        let snapshots: Vec<String> =
            datasets.iter().map(|dataset| format!("{}@{name}", dataset.mount.source)).collect();
        if let Err(error) = create_snapshots(run, pool, &snapshots) {
            for dataset in &datasets {
                dataset.mark_failed(&error, &mut run.volumes);
            }
            continue;
        }
        for (dataset, snapshot) in datasets.iter().zip(&snapshots) {
            match run.workspace.mount(&format!("zfs-{}", dataset.mount.device), "zfs", "ro", snapshot) {
                Ok(point) => dataset.redirect_to_snapshot("zfs", &point, run),
                Err(error) => dataset.mark_failed(&error, &mut run.volumes),
            }
        }
    }
}

fn create_snapshots(run: &mut FsSnapshotRun<'_>, pool: &str, snapshots: &[String]) -> io::Result<()> {
    // A container often sees datasets whose pool it cannot manage. A journal entry for it could never be cleared.
    run.workspace.run(command("zfs").args(["list", "-H", "-o", "name", "--", pool]))?;
    run.journal.record(|locations| locations.zfs_pools.insert(pool.into()))?;
    run.workspace.run(command("zfs").arg("snapshot").args(snapshots)).map(drop)
}

/// Destroys the workspace's snapshots in a pool. The `@` in each name ensures that it is not a dataset.
pub fn remove(workspace: &SnapshotWorkspace, pool: &str) -> io::Result<()> {
    let suffix = format!("@{}", workspace.snapshot_name());
    // Listing and sorting only by name spares ZFS from reading the properties of each snapshot.
    let arguments = ["list", "-H", "-o", "name", "-s", "name", "-t", "snapshot", "-r", "--", pool];
    let listed = workspace.run(command("zfs").args(arguments))?;
    let mut result = Ok(());
    for snapshot in String::from_utf8_lossy(&listed).lines().filter(|name| name.ends_with(&suffix)) {
        // With -d, a snapshot that a replication tool holds is destroyed when the hold is released.
        result = result.and(workspace.run(command("zfs").args(["destroy", "-d", snapshot])).map(drop));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount_table;

    /// The datasets that get no snapshot, given lines of `ROOT POINT TYPE SOURCE`.
    fn avoided(lines: &[&str], is_required: bool) -> Vec<String> {
        let mut text = String::new();
        for (number, line) in lines.iter().enumerate() {
            let fields: Vec<&str> = line.split(' ').collect();
            let device = lines.iter().position(|other| other.ends_with(&format!(" {}", fields[3]))).unwrap();
            let [mount, file_system] = [fields[..2].join(" "), fields[2..].join(" ")];
            text += &format!("{number} 0 0:{device} {mount} rw - {file_system} rw\n");
        }
        let mounts = mount_table::parse(text.as_bytes()).unwrap();
        assert_eq!(mounts.len(), lines.len());
        let datasets = mounts.values().filter(|mount| mount.file_system == "zfs");
        datasets
            .filter(|mount| state_if_harmful(mount, &mounts, is_required).is_some())
            .map(|it| it.source.clone())
            .collect()
    }

    #[test]
    fn top_dataset_of_the_boot_pool_never_gets_a_snapshot() {
        for (lines, expected) in [
            (&["/ / zfs rpool", "/ /home zfs rpool/home", "/ /tank zfs tank"][..], &["rpool"][..]),
            (&["/ / zfs rpool/ROOT/pve-1", "/ /rpool zfs rpool"], &["rpool"]),
            (&["/ / zfs rpool", "/ /boot zfs bpool"], &["bpool"]),
            (&["/ / zfs rpool", "/ /boot zfs bpool/BOOT", "/ /bpool zfs bpool"], &["bpool"]),
            (&["/ / zfs rpool", "/ /boot ext4 /dev/sda1"], &[]),
        ] {
            assert_eq!(avoided(lines, false), expected, "{lines:?}");
            assert_eq!(avoided(lines, true), expected, "{lines:?}");
        }
    }

    #[test]
    fn datasets_of_containers_get_a_snapshot_only_if_it_is_required() {
        let lines = [
            "/ / zfs tank/root",
            "/ /run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io/1f/rootfs zfs tank/containerd/301",
            "/srv/tree /run/containerd/io.containerd.runtime.v2.task/default/2e/rootfs zfs tank/root",
            "/ /srv/docker/volumes zfs tank/volumes",
            "/ /srv/docker/zfs/graph/58dec5fe zfs tank/docker/58dec5fe",
            "/ /var/lib/containerd/io.containerd.snapshotter.v1.zfs zfs tank/containerd",
        ];
        assert_eq!(avoided(&lines, false), ["tank/containerd/301", "tank/docker/58dec5fe"]);
        assert!(avoided(&lines, true).is_empty());
    }
}
