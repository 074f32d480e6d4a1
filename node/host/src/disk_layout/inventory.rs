//! A machine's block devices with their mounts, and the choice of the disks that belong to its system.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::{
    MachineInspector,
    devices::{self, ListedDevice, ListedLogicalVolume, VolumeGroup},
    mount_table::{MountEntry, MountTable},
};

/// Disks that are mounted below these directories are no part of the system, unless a source names them.
const REMOVABLE_DIRECTORIES: [&str; 3] = ["/media", "/mnt", "/run"];

pub struct DiskInventory {
    pub devices: Vec<ListedDevice>,
    pub volume_groups: BTreeMap<String, VolumeGroup>,
    pub logical_volumes: Vec<ListedLogicalVolume>,
    mounts: MountTable,
}

impl DiskInventory {
    pub fn collect(machine: &dyn MachineInspector, mounts: MountTable) -> io::Result<Self> {
        let mut inventory = Self {
            devices: devices::list_block_devices(machine)?,
            volume_groups: BTreeMap::new(),
            logical_volumes: Vec::new(),
            mounts,
        };
        if inventory.devices.iter().any(|device| device.kind == "lvm") {
            inventory.volume_groups = devices::volume_groups(machine)?;
            inventory.logical_volumes = devices::logical_volumes(machine)?;
        }
        Ok(inventory)
    }

    /// The mounts of whole file systems and subvolumes, parents first. Bind mounts are left out, and with them those
    /// of a service's sandbox.
    pub fn volume_mounts(&self) -> Vec<(&MountEntry, &ListedDevice)> {
        let mut seen = BTreeSet::new();
        let mut mounts = Vec::new();
        // A bind mount of a whole file system looks like the original, but is made after it.
        let mut oldest_first: Vec<&MountEntry> = self.mounts.values().collect();
        oldest_first.sort_by_key(|mount| (mount.point != Path::new("/"), mount.id));
        for mount in oldest_first {
            let is_whole_volume = Path::new("/").join(&mount.root) == Path::new(subvolume_path(mount).unwrap_or("/"));
            if let Some(device) = self.device_of(mount)
                && is_whole_volume
                && seen.insert((&device.path, &mount.root))
            {
                mounts.push((mount, device));
            }
        }
        mounts.sort_by_key(|(mount, _)| &mount.point);
        mounts
    }

    /// Every mount, parents first.
    pub fn all_mounts(&self) -> impl Iterator<Item = &MountEntry> {
        self.mounts.values()
    }

    fn device_of(&self, mount: &MountEntry) -> Option<&ListedDevice> {
        // Any user can choose the source of a FUSE mount. Btrfs shows a number that no device has.
        let is_source = |device: &ListedDevice| [&device.path, &device.kernel_path].contains(&&mount.source);
        let is_mounted = |device: &&ListedDevice| {
            device.major_minor == mount.device || mount.file_system == "btrfs" && is_source(device)
        };
        self.devices.iter().find(is_mounted)
    }

    /// The mounts without which a restore of the system would be incomplete.
    pub fn system_mounts(&self, sources: &[PathBuf]) -> Vec<(&MountEntry, &ListedDevice)> {
        // An image file is backed up as a file, and a RAM disk is made anew at each boot.
        let is_real_disk = |disk: &&ListedDevice| disk.kind == "disk" && !disk.path.starts_with("/dev/zram");
        let is_of_system = |(mount, device): &(&MountEntry, &ListedDevice)| {
            let is_root = mount.point == Path::new("/");
            is_root || is_backed_up(&mount.point, sources) && self.disks_below(device).iter().all(is_real_disk)
        };
        self.volume_mounts().into_iter().filter(is_of_system).collect()
    }

    /// The disks that a device is built on, in the order of `lsblk`. For a logical volume, they include the disks of
    /// its whole volume group.
    pub fn disks_below<'a>(&'a self, top: &'a ListedDevice) -> Vec<&'a ListedDevice> {
        let mut stack = vec![top];
        let mut next_index = 0;
        while let Some(device) = stack.get(next_index).copied() {
            next_index += 1;
            let members = self.volume_group_of(device).map_or(&[][..], |(_, group)| &group.member_uuids);
            for lower in &self.devices {
                let is_needed = device.parents.contains(&lower.kernel_path) || members.contains(&lower.uuid);
                if is_needed && !stack.iter().any(|stacked| stacked.path == lower.path) {
                    stack.push(lower);
                }
            }
        }
        let is_in_stack = |device: &&ListedDevice| stack.iter().any(|stacked| stacked.path == device.path);
        self.devices.iter().filter(|device| device.parents.is_empty()).filter(is_in_stack).collect()
    }

    /// The volume group of a physical volume.
    pub fn volume_group_of(&self, device: &ListedDevice) -> Option<(&String, &VolumeGroup)> {
        self.volume_groups.iter().find(|(_, group)| group.member_uuids.contains(&device.uuid))
    }

    pub fn children(&self, parent: &ListedDevice, kind: &str) -> Vec<&ListedDevice> {
        let is_child = |device: &&ListedDevice| device.kind == kind && device.parents.contains(&parent.kernel_path);
        self.devices.iter().filter(is_child).collect()
    }

    /// The device that holds `/boot`.
    pub fn boot_device(&self) -> Option<&ListedDevice> {
        let boot_mount =
            self.volume_mounts().into_iter().rfind(|(mount, _)| Path::new("/boot").starts_with(&mount.point));
        boot_mount.map(|(_, device)| device)
    }
}

/// Whether a backup of the system enters the mount at this point.
pub fn is_backed_up(point: &Path, sources: &[PathBuf]) -> bool {
    let is_removable = REMOVABLE_DIRECTORIES.iter().any(|directory| point.starts_with(directory));
    !is_removable || sources.iter().any(|source| source.starts_with(point))
}

/// The id of the Btrfs subvolume that a mount lies in.
pub fn subvolume_id(mount: &MountEntry) -> Option<&str> {
    mount.shared_options.split(',').find_map(|option| option.strip_prefix("subvolid="))
}

/// The absolute path of the Btrfs subvolume that a mount lies in.
pub fn subvolume_path(mount: &MountEntry) -> Option<&str> {
    mount.shared_options.split(',').find_map(|option| option.strip_prefix("subvol="))
}
