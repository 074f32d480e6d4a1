//! Writes the script: a description of the layout, the functions that are specific to it, and then the parts that
//! all machines share.
//!
//! Invariant: labels and other names appear only quoted or in comments, and without control characters.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    MachineInspector, boot::BootSetup, devices::ListedDevice, inventory::DiskInventory, lasting_names,
    mount_table::MountEntry, other_mounts::OtherMountCommands, steps::LayoutSteps,
};
use crate::{
    human,
    text::{escape_controls, safe_path},
};

/// The parts that are the same for every machine.
const COMMON_PARTS: [&str; 2] = [include_str!("tables.sh"), include_str!("common.sh")];
/// The mount options that decide where files are stored, how much space they take, or which owner and mode they get.
const KEPT_MOUNT_OPTIONS: [&str; 7] = ["compress", "compress-force", "dmask", "fmask", "gid", "subvol", "uid"];

/// Escapes the control characters of a text, and makes it one word of the script.
pub fn script_word(text: &str) -> String {
    control::advice::word(&escape_controls(text))
}

/// Returns the text of the whole script for this machine. It writes no file.
pub fn render(machine: &dyn MachineInspector, inventory: &DiskInventory, sources: &[PathBuf]) -> io::Result<String> {
    let system_mounts = inventory.system_mounts(sources);
    let disks = disks_of(inventory, &system_mounts);
    let mut steps = LayoutSteps::new(machine, inventory);
    for (index, disk) in disks.iter().enumerate() {
        steps.add_disk(disk, &disk_variable(index))?;
    }

    let mut mount_commands = Vec::new();
    let mut own_mounts: Vec<&MountEntry> = Vec::new();
    for (mount, device) in inventory.volume_mounts() {
        if !mount.point.starts_with("/run")
            && let Some(new_device) = steps.file_systems.get(device.path.as_str())
        {
            mount_commands.push(mount_command(mount, new_device));
            own_mounts.push(mount);
        }
    }
    own_mounts.extend(system_mounts.iter().map(|(mount, _)| *mount));
    let other_mounts = OtherMountCommands::find(machine, inventory, &own_mounts, sources);

    // Even a layout that is not understood needs a disk for its boot loader.
    let disk_count = disks.len().max(1);
    let boot = BootSetup::detect(machine, inventory, &boot_disk_variables(inventory, &disks));
    let mut last_commands = boot.install_commands.clone();
    last_commands.extend(steps.luks_volumes.iter().map(|(name, device)| format!("add_key_file {name} {device}")));

    let firmware = if boot.is_uefi { "UEFI" } else { "BIOS" };
    Ok([
        opening_comment(inventory, &disks, disk_count),
        format!("# The boot loader was {}.\nfirmware={firmware}\ndisks={disk_count}\n", boot.loader),
        shell_function("check_layout", &layout_checks(&system_mounts, &steps)),
        shell_function("create_layout", &steps.commands),
        shell_function("mount_layout", &mount_commands),
        shell_function("make_bootable", &last_commands),
        shell_function("prepare_other_mounts", &other_mounts.before_restore),
        shell_function("explain_other_mounts", &other_mounts.after_restore),
        shell_function("lasting_name", &lasting_names::commands(machine, inventory)),
        shell_function("check_boot_devices", &boot_device_checks(&system_mounts)),
        COMMON_PARTS.join("\n"),
    ]
    .join("\n"))
}

/// The disks below these mounts, each once. The disk of the root file system comes first.
fn disks_of<'a>(inventory: &'a DiskInventory, mounts: &[(&MountEntry, &'a ListedDevice)]) -> Vec<&'a ListedDevice> {
    let mut disks: Vec<&ListedDevice> = Vec::new();
    for disk in mounts.iter().flat_map(|(_, device)| inventory.disks_below(device)) {
        if !disks.iter().any(|listed| listed.path == disk.path) {
            disks.push(disk);
        }
    }
    disks
}

/// The script's variable for the replacement of a disk.
fn disk_variable(index: usize) -> String {
    format!("\"$disk{}\"", index + 1)
}

/// The commands that check whether the script can create the needed mounts.
fn layout_checks(system_mounts: &[(&MountEntry, &ListedDevice)], steps: &LayoutSteps<'_>) -> Vec<String> {
    let mut checks = Vec::new();
    if !system_mounts.iter().any(|(mount, _)| mount.point == Path::new("/")) {
        checks.push("unsupported /".to_owned());
    }
    for (mount, device) in system_mounts {
        if !steps.file_systems.contains_key(device.path.as_str()) {
            checks.push(format!("unsupported {}", script_word(&safe_path(&mount.point))));
        }
    }
    let programs: Vec<&str> = steps.needed_programs.iter().map(String::as_str).collect();
    checks.push(format!("check_programs {}", programs.join(" ")));
    checks.extend(steps.disk_checks.iter().cloned());
    checks
}

/// The variables of the disks that get a boot loader. There is at least one.
fn boot_disk_variables(inventory: &DiskInventory, disks: &[&ListedDevice]) -> Vec<String> {
    let below_boot = inventory.boot_device().map(|device| inventory.disks_below(device)).unwrap_or_default();
    let mut variables = Vec::new();
    for (index, disk) in disks.iter().enumerate() {
        let holds_boot = below_boot.is_empty() || below_boot.iter().any(|other| other.path == disk.path);
        // GRUB finds no space on a disk without a partition table.
        let has_table = !inventory.children(disk, "part").is_empty();
        if holds_boot && has_table {
            variables.push(disk_variable(index));
        }
    }
    if variables.is_empty() {
        variables.push(disk_variable(0));
    }
    variables
}

/// The opening comment of the script: its usage with `disk_count` disk arguments, and a table of the block devices.
fn opening_comment(inventory: &DiskInventory, disks: &[&ListedDevice], disk_count: usize) -> String {
    let arguments: Vec<String> = (1..=disk_count).map(|number| format!("DISK{number}")).collect();
    let mut lines = vec![
        "Restores this system onto blank disks. Nuthatch updates this file before each backup of /, and never runs it."
            .into(),
        "Read it, and run it as root in a rescue system. The manual's page whole-system.md has the steps.".into(),
        String::new(),
        format!("    sh restore-system.sh {} [OPTIONS OF RECOVER]", arguments.join(" ")),
        String::new(),
    ];
    for (argument, disk) in arguments.iter().zip(disks) {
        lines.push(format!("{argument} replaces {} ({}).", escape_controls(&disk.path), human::bytes(disk.bytes)));
    }
    lines.push(String::new());

    let mounts = inventory.volume_mounts();
    let mut rows = vec![["DEVICE", "KIND", "ON", "SIZE", "FORMAT", "UUID", "MOUNTS"].map(String::from).to_vec()];
    let is_listed = |device: &&ListedDevice| device.kind != "loop" || disks.iter().any(|disk| disk.path == device.path);
    for device in inventory.devices.iter().filter(is_listed) {
        let parents = inventory.devices.iter().filter(|lower| device.parents.contains(&lower.kernel_path));
        let parents: Vec<&str> = parents.map(|parent| parent.path.as_str()).collect();
        let device_mounts = mounts.iter().filter(|(_, mounted)| mounted.path == device.path);
        let points: Vec<String> = device_mounts.map(|(mount, _)| safe_path(&mount.point)).collect();
        let size = human::bytes(device.bytes);
        let cells =
            [&device.path, &device.kind, &parents.join(","), &size, &device.format, &device.uuid, &points.join(" ")];
        rows.push(cells.map(|cell| escape_controls(cell).into_owned()).to_vec());
    }
    lines.extend(human::columns(&rows, &[]).lines().map(String::from));

    let comments: Vec<String> = lines.iter().map(|line| format!("# {line}").trim_end().into()).collect();
    format!("#!/bin/sh\n{}\n", comments.join("\n"))
}

/// The commands that notice if a layout of the user's own gives `/` or `/boot` another UUID.
fn boot_device_checks(mounts: &[(&MountEntry, &ListedDevice)]) -> Vec<String> {
    let is_needed_early = |point: &Path| ["/", "/boot"].map(Path::new).contains(&point);
    let boot_mounts = mounts.iter().filter(|(mount, device)| is_needed_early(&mount.point) && !device.uuid.is_empty());
    let check = |(mount, device): &(&MountEntry, &ListedDevice)| {
        format!("check_boot_device {} {}", safe_path(&mount.point), script_word(&device.uuid))
    };
    boot_mounts.map(check).collect()
}

fn mount_command(mount: &MountEntry, device: &str) -> String {
    let is_kept = |option: &&str| KEPT_MOUNT_OPTIONS.contains(&option.split('=').next().unwrap_or_default());
    let options: Vec<&str> = mount.shared_options.split(',').filter(is_kept).collect();
    let options = if options.is_empty() { String::new() } else { format!(" -o {}", script_word(&options.join(","))) };
    format!(
        "mount_at {} -t {}{options} {device}",
        script_word(&safe_path(&mount.point)),
        script_word(&mount.file_system)
    )
}

fn shell_function(name: &str, commands: &[String]) -> String {
    let mut body: Vec<&str> = commands.iter().map(String::as_str).collect();
    // The body of a function needs a command.
    if commands.iter().all(|line| line.starts_with('#')) {
        body.push(":");
    }
    format!("{name}() {{\n    {}\n}}\n", body.join("\n    "))
}
