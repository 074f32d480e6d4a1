//! Recognises a system's firmware and boot loader, and gives the commands that install the loader again.

use std::path::Path;

use super::{MachineInspector, inventory::DiskInventory, script::script_word};

/// The usual mount points of the EFI system partition.
const EFI_PARTITIONS: [&str; 3] = ["/boot/efi", "/efi", "/boot"];
/// The mount points of a Raspberry Pi's boot partition, since Debian 12 and before it.
const PI_PARTITIONS: [&str; 2] = ["/boot/firmware", "/boot"];

/// Mounts the boot partitions that systemd has unmounted for idleness, so that they appear in the mount table.
pub fn trigger_automounts(machine: &dyn MachineInspector) {
    for point in EFI_PARTITIONS {
        // A lookup below a mount point triggers its automount, but a `stat` of the point itself does not.
        machine.exists(&Path::new(point).join("EFI"));
    }
}

pub struct BootSetup {
    pub is_uefi: bool,
    pub loader: &'static str,
    pub install_commands: Vec<String>,
}

impl BootSetup {
    /// Recognises the boot loader by its files, and returns the commands that install it in the restored system.
    /// `disks` are the shell words for the new disks that hold `/boot`.
    pub fn detect(machine: &dyn MachineInspector, inventory: &DiskInventory, disks: &[String]) -> Self {
        let exists = |path: &str| machine.exists(Path::new(path));
        let is_uefi = exists("/sys/firmware/efi");
        let mounts = inventory.volume_mounts();
        let is_fat = |point: &&str| {
            mounts.iter().any(|(mount, _)| mount.point == Path::new(point) && mount.file_system == "vfat")
        };
        let efi_partition = if is_uefi { EFI_PARTITIONS.into_iter().find(is_fat) } else { None };
        let install_on_disks = |program: &str| -> Vec<String> {
            disks.iter().map(|disk| format!("install_boot_code {program} {disk}")).collect()
        };
        let is_bios = !is_uefi && cfg!(any(target_arch = "x86", target_arch = "x86_64"));

        let (loader, commands) = match efi_partition {
            Some(efi_partition) if exists(&format!("{efi_partition}/EFI/systemd")) => (
                "systemd-boot",
                vec![format!("in_new_system bootctl --esp-path={} install", script_word(efi_partition))],
            ),
            Some(efi_partition) if exists("/boot/grub/grub.cfg") => {
                ("GRUB", vec![format!("in_new_system grub-install --efi-directory={}", script_word(efi_partition))])
            }
            // Fedora and its relatives refuse `grub2-install` here. Their fallback loader adds the boot entry.
            // RHEL 8 has this directory too, but keeps `grub.cfg` on the EFI partition.
            Some(_) if exists("/boot/grub2") => (
                "GRUB",
                vec!["echo 'The restored EFI partition has the boot loader. Choose its disk in the firmware.'".into()],
            ),
            None if is_bios && exists("/boot/grub/grub.cfg") => ("GRUB", install_on_disks("grub-install")),
            None if is_bios && exists("/boot/grub2/grub.cfg") => ("GRUB", install_on_disks("grub2-install")),
            // The firmware reads this file and the kernel from the FAT partition, and needs no boot code.
            None if PI_PARTITIONS.iter().any(|point| is_fat(point) && exists(&format!("{point}/config.txt"))) => {
                ("the firmware of a Raspberry Pi", Vec::new())
            }
            _ => ("unknown", vec!["incomplete 'The boot loader is unknown. Install it yourself.'".into()]),
        };
        Self { is_uefi, loader, install_commands: commands }
    }
}
