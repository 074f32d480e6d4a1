//! The shell commands that create partitions, LUKS and LVM volumes and file systems, from the disks upwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use super::{
    MachineInspector,
    devices::{ListedDevice, ListedLogicalVolume},
    inventory::{DiskInventory, subvolume_id, subvolume_path},
    mount_table::MountEntry,
    script::script_word,
};
use crate::text::escape_controls;

/// The size from which FAT32 is possible with every sector size. `mkfs.vfat` would wait until 512 MiB.
const FAT32_BYTES_MIN: u64 = 260 << 20;
/// The space that GPT needs behind the last partition, without its header.
const GPT_ENTRIES_BYTES: u64 = 16 << 10;

pub struct LayoutSteps<'a> {
    machine: &'a dyn MachineInspector,
    inventory: &'a DiskInventory,
    /// The commands that check the new disks, before anything is written.
    pub disk_checks: Vec<String>,
    pub commands: Vec<String>,
    /// The programs that the commands need.
    pub needed_programs: BTreeSet<String>,
    /// The new device of each file system that is created, as a shell word, by the path of the old one.
    pub file_systems: BTreeMap<&'a str, String>,
    /// The LUKS volumes that are created, each with its name and its new device.
    pub luks_volumes: Vec<(String, String)>,
    /// The new device of each physical volume, by its UUID.
    physical_volumes: BTreeMap<&'a str, String>,
}

impl<'a> LayoutSteps<'a> {
    pub fn new(machine: &'a dyn MachineInspector, inventory: &'a DiskInventory) -> Self {
        Self {
            machine,
            inventory,
            disk_checks: Vec::new(),
            commands: Vec::new(),
            needed_programs: BTreeSet::new(),
            file_systems: BTreeMap::new(),
            luks_volumes: Vec::new(),
            physical_volumes: BTreeMap::new(),
        }
    }

    /// Adds the steps for a disk and all that is on it. `new_device` is the shell word for its replacement.
    pub fn add_disk(&mut self, disk: &'a ListedDevice, new_device: &str) -> io::Result<()> {
        let partitions = self.inventory.children(disk, "part");
        if partitions.is_empty() {
            self.disk_checks.push(format!("check_disk {new_device} {} {}", disk.bytes, disk.sector_bytes));
            return self.add_content(disk, new_device);
        }

        let dump = self.machine.run_program("sfdisk", &["--dump", &disk.path])?;
        let needed_bytes = disk_bytes_needed(&dump, disk.sector_bytes);
        self.disk_checks.push(format!("check_disk {new_device} {needed_bytes} {}", disk.sector_bytes));
        // Without `last-lba`, the table also fits a disk of another size. No line with a colon ends the document.
        let is_kept =
            |line: &&str| line.contains(':') && !line.starts_with("last-lba:") && !line.starts_with("device:");
        let table: Vec<_> = dump.lines().filter(is_kept).map(escape_controls).collect();
        self.add_command(
            "sfdisk",
            format!("--quiet --wipe-partitions always {new_device} <<'END'\n{}\nEND", table.join("\n")),
        );
        self.commands.push(format!("await_partitions {new_device}"));

        for partition in partitions {
            let number = partition.path.rsplit(|char: char| !char.is_ascii_digit()).next().unwrap_or_default();
            self.add_content(partition, &format!("\"$(partition {new_device} {number})\""))?;
        }
        Ok(())
    }

    fn add_command(&mut self, program: &str, arguments: String) {
        self.needed_programs.insert(program.into());
        self.commands.push(format!("{program} {arguments}"));
    }

    fn add_comment(&mut self, text: &str) {
        self.commands.push(format!("# {}", escape_controls(text)));
    }

    /// Adds the steps that recreate the content of `old_device` (a LUKS volume, a physical volume or a file system) on
    /// `new_device`, which is a shell word. For a format that is not supported, the script gets only a comment.
    fn add_content(&mut self, old_device: &'a ListedDevice, new_device: &str) -> io::Result<()> {
        let spans_several_devices =
            || self.inventory.devices.iter().filter(|other| other.uuid == old_device.uuid).count() > 1;
        match old_device.format.as_str() {
            "" => {}
            "crypto_LUKS" => self.add_luks(old_device, new_device)?,
            "LVM2_member" => self.add_physical_volume(old_device, new_device)?,
            "btrfs" if spans_several_devices() => {
                self.add_comment(&format!("{} is left empty: its Btrfs has several devices.", old_device.path))
            }
            "btrfs" | "ext2" | "ext3" | "ext4" | "swap" | "vfat" | "xfs" if !old_device.uuid.is_empty() => {
                self.add_file_system(old_device, new_device);
                self.add_subvolumes(old_device, new_device)?;
            }
            format => self.add_comment(&format!("{} is left empty: it held {format}.", old_device.path)),
        }
        Ok(())
    }

    fn add_file_system(&mut self, old_device: &'a ListedDevice, new_device: &str) {
        let uuid = script_word(&old_device.uuid);
        let options = match old_device.format.as_str() {
            "vfat" if old_device.bytes >= FAT32_BYTES_MIN => format!("-F 32 -i {}", uuid.replace('-', "")),
            "vfat" => format!("-i {}", uuid.replace('-', "")),
            "xfs" => format!("-q -f -m uuid={uuid}"),
            "btrfs" => format!("-q -f -U {uuid}"),
            "swap" => format!("-U {uuid}"),
            _ => format!("-q -F -U {uuid}"),
        };
        let label = match old_device.format.as_str() {
            _ if old_device.label.is_empty() => String::new(),
            "vfat" => format!(" -n {}", script_word(&old_device.label)),
            _ => format!(" -L {}", script_word(&old_device.label)),
        };
        let program = if old_device.format == "swap" { "mkswap".into() } else { format!("mkfs.{}", old_device.format) };
        self.add_command(&program, format!("{options}{label} {new_device}"));
        self.file_systems.insert(&old_device.path, new_device.into());
    }

    /// Creates the mounted subvolumes of a Btrfs. SUSE's boot loader and `/etc/fstab` rely on the default one.
    fn add_subvolumes(&mut self, old_device: &ListedDevice, new_device: &str) -> io::Result<()> {
        let mounts = self.inventory.volume_mounts();
        let device_mounts = mounts.iter().filter(|(_, device)| device.path == old_device.path);
        let mut subvolumes: BTreeMap<&str, &MountEntry> =
            device_mounts.filter_map(|(mount, _)| Some((subvolume_path(mount)?, *mount))).collect();
        subvolumes.remove("/");
        let Some(mount) = subvolumes.values().next() else { return Ok(()) };
        let default_id = self.default_subvolume_id(mount)?;

        self.needed_programs.insert("btrfs".into());
        self.commands
            .extend(subvolumes.keys().map(|path| format!("create_subvolume {new_device} {}", script_word(path))));
        let is_default = |mount: &MountEntry| default_id.is_some() && subvolume_id(mount) == default_id.as_deref();
        if let Some((path, _)) = subvolumes.iter().find(|(_, mount)| is_default(mount)) {
            self.commands.push(format!("set_default_subvolume {new_device} {}", script_word(path)));
        }
        Ok(())
    }

    /// The id of the default subvolume, from an answer that starts with `ID 268`. Returns `None` on a machine without
    /// the program `btrfs`.
    fn default_subvolume_id(&self, mount: &MountEntry) -> io::Result<Option<String>> {
        match self.machine.run_program("btrfs", &["subvolume", "get-default", &mount.point.to_string_lossy()]) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            answer => Ok(answer?.split_whitespace().nth(1).map(String::from)),
        }
    }

    /// Recreates a LUKS volume and its content. The volume gets a new key, because a saved header would let a reader of
    /// the backup attack the passphrase.
    fn add_luks(&mut self, old_device: &'a ListedDevice, new_device: &str) -> io::Result<()> {
        let Some(mapped_device) = self.inventory.children(old_device, "crypt").pop() else {
            self.add_comment(&format!("{} is left empty: it held a LUKS volume that was not open.", old_device.path));
            return Ok(());
        };
        let mapping_uuid =
            self.machine.read(&Path::new("/sys/dev/block").join(&mapped_device.major_minor).join("dm/uuid"))?;
        let version = if mapping_uuid.starts_with(b"CRYPT-LUKS1") { "luks1" } else { "luks2" };
        // With the same offset, the volume has its old size.
        let offset = old_device.bytes.saturating_sub(mapped_device.bytes) / 512;
        let is_opened_by_grub = self.inventory.boot_device().is_some_and(|boot| self.is_built_on(boot, mapped_device));
        let pbkdf_option = if is_opened_by_grub { " --pbkdf pbkdf2" } else { "" };
        let name = script_word(mapped_device.path.rsplit('/').next().unwrap_or_default());

        self.commands.push(format!("echo 'Choose a passphrase for the encrypted volume' {name}"));
        let uuid = script_word(&old_device.uuid);
        self.add_command(
            "cryptsetup",
            format!("luksFormat --type {version} --offset {offset} --uuid {uuid}{pbkdf_option} {new_device}"),
        );
        self.add_command("cryptsetup", format!("open {new_device} {name}"));
        self.luks_volumes.push((name, new_device.into()));
        self.add_content(mapped_device, &script_word(&mapped_device.path))
    }

    /// Whether `upper` is `lower` or is stacked on it. The kernel allows no cycle among block devices, so the recursion
    /// ends.
    fn is_built_on(&self, upper: &ListedDevice, lower: &ListedDevice) -> bool {
        let mut parents = self.inventory.devices.iter().filter(|device| upper.parents.contains(&device.kernel_path));
        upper.path == lower.path || parents.any(|parent| self.is_built_on(parent, lower))
    }

    /// Recreates a physical volume. Once all members of its volume group exist, it also recreates the group and its
    /// logical volumes.
    fn add_physical_volume(&mut self, old_device: &'a ListedDevice, new_device: &str) -> io::Result<()> {
        let inventory = self.inventory;
        self.add_command(
            "pvcreate",
            format!("--yes --norestorefile --uuid {} {new_device}", script_word(&old_device.uuid)),
        );
        self.physical_volumes.insert(&old_device.uuid, new_device.into());
        let Some((name, group)) = inventory.volume_group_of(old_device) else { return Ok(()) };
        // The group is created together with its last member.
        let members = group.member_uuids.iter().map(|uuid| self.physical_volumes.get(uuid.as_str()).cloned());
        let Some(members) = members.collect::<Option<Vec<String>>>() else { return Ok(()) };
        self.add_command(
            "vgcreate",
            format!("--physicalextentsize {}b {} {}", group.extent_bytes, script_word(name), members.join(" ")),
        );

        let mounts = inventory.volume_mounts();
        let is_mounted = |volume: &ListedLogicalVolume| mounts.iter().any(|(_, device)| device.path == volume.path);
        let is_wanted =
            |volume: &&ListedLogicalVolume| volume.group == *name && (!volume.is_snapshot || is_mounted(volume));
        let mut volumes: Vec<_> = inventory.logical_volumes.iter().filter(is_wanted).collect();
        // A thin volume needs its pool.
        volumes.sort_by_key(|volume| !volume.pool.is_empty());
        for volume in volumes {
            self.add_logical_volume(volume)?;
        }
        Ok(())
    }

    fn add_logical_volume(&mut self, volume: &ListedLogicalVolume) -> io::Result<()> {
        let path = format!("/dev/{}/{}", volume.group, volume.name);
        let has_layout = |word: &str| volume.layout.split(',').any(|part| part == word);
        let bytes = volume.bytes;
        let size_options = if has_layout("thin") && has_layout("pool") {
            format!("--type thin-pool --size {bytes}b")
        } else if has_layout("thin") {
            format!("--thinpool {} --virtualsize {bytes}b", script_word(&volume.pool))
        } else {
            if volume.layout != "linear" {
                self.add_comment(&format!("{path} becomes a linear volume. Its layout was {}.", volume.layout));
            }
            format!("--size {bytes}b")
        };
        self.add_command(
            "lvcreate",
            format!("--yes {size_options} --name {} {}", script_word(&volume.name), script_word(&volume.group)),
        );
        let inventory = self.inventory;
        match inventory.devices.iter().find(|device| device.path == volume.path) {
            Some(device) if !has_layout("pool") => self.add_content(device, &script_word(&path)),
            _ => Ok(()),
        }
    }
}

/// The size of the smallest disk that holds a partition table.
fn disk_bytes_needed(dump: &str, sector_bytes: u64) -> u64 {
    let field = |line: &str, name: &str| line.split_once(name)?.1.split(',').next()?.trim().parse::<u64>().ok();
    let ends = dump.lines().filter_map(|line| Some(field(line, "start=")? + field(line, "size=")?));
    let trailer = if dump.starts_with("label: gpt") { GPT_ENTRIES_BYTES + sector_bytes } else { 0 };
    ends.max().unwrap_or(0) * sector_bytes + trailer
}
