//! Writes the script: a description of the layout, the functions that are specific to it, and then the parts that
//! all machines share.
//!
//! Invariant: labels and other names appear only quoted or in comments, and without control characters.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    Machine, boot::Boot, devices::Device, inventory::Inventory, lasting_names, mount_table::Mount,
    other_mounts::OtherMounts, steps::Steps,
};
use crate::{
    human,
    text::{safe, safe_path, word},
};

/// The parts that are the same for every machine.
const COMMON: [&str; 2] = [include_str!("tables.sh"), include_str!("common.sh")];
/// The mount options that decide where files are stored, how much space they take, or which owner and mode they get.
const KEPT_OPTIONS: [&str; 7] = ["compress", "compress-force", "dmask", "fmask", "gid", "subvol", "uid"];

/// A text as one word for a POSIX shell.
pub fn quote(text: &str) -> String {
    word(&safe(text)).into_owned()
}

pub fn write(machine: &dyn Machine, inventory: &Inventory, sources: &[PathBuf]) -> io::Result<String> {
    let needed = inventory.system_mounts(sources);
    // The disk of the root file system comes first.
    let mut disks: Vec<&Device> = Vec::new();
    for disk in needed.iter().flat_map(|(_, device)| inventory.disks_below(device)) {
        if !disks.iter().any(|known| known.path == disk.path) {
            disks.push(disk);
        }
    }
    let variable = |index: usize| format!("\"$disk{}\"", index + 1);
    let mut steps = Steps::new(machine, inventory);
    for (index, disk) in disks.iter().enumerate() {
        steps.add_disk(disk, &variable(index))?;
    }

    let mut unsupported: Vec<String> = needed
        .iter()
        .filter(|(_, device)| !steps.file_systems.contains_key(device.path.as_str()))
        .map(|(mount, _)| safe_path(&mount.point))
        .collect();
    if !needed.iter().any(|(mount, _)| mount.point == Path::new("/")) {
        unsupported.insert(0, "/".into());
    }
    let mut checks: Vec<String> = unsupported.iter().map(|point| format!("unsupported {}", quote(point))).collect();
    checks.push(format!("check_programs {}", Vec::from_iter(steps.programs.iter().map(String::as_str)).join(" ")));
    checks.extend(steps.checks.iter().cloned());

    let mounts = inventory.mounts();
    let created: Vec<(&Mount, &String)> = mounts
        .iter()
        .filter(|(mount, _)| !mount.point.starts_with("/run"))
        .filter_map(|(mount, device)| Some((*mount, steps.file_systems.get(device.path.as_str())?)))
        .collect();
    let mount_commands: Vec<String> = created.iter().map(|(mount, device)| mount_command(mount, device)).collect();
    let own: Vec<&Mount> =
        created.iter().map(|(mount, _)| *mount).chain(needed.iter().map(|(mount, _)| *mount)).collect();
    let other_mounts = OtherMounts::find(machine, inventory, &own, sources);

    let below_boot = inventory.boot_device().map(|device| inventory.disks_below(device)).unwrap_or_default();
    let holds_boot =
        |index: &usize| below_boot.is_empty() || below_boot.iter().any(|disk| disk.path == disks[*index].path);
    // Even a layout that is not understood needs a disk for its boot loader.
    let count = disks.len().max(1);
    // GRUB finds no space on a disk without a partition table.
    let has_table = |index: &usize| !inventory.children(disks[*index], "part").is_empty();
    let mut boot_disks: Vec<String> = (0..disks.len()).filter(holds_boot).filter(has_table).map(variable).collect();
    if boot_disks.is_empty() {
        boot_disks.push(variable(0));
    }
    let boot = Boot::find(machine, inventory, &boot_disks);
    let mut last_commands = boot.commands.clone();
    last_commands.extend(steps.encrypted.iter().map(|(name, device)| format!("add_key_file {name} {device}")));

    let firmware = if boot.is_uefi { "UEFI" } else { "BIOS" };
    Ok([
        head(inventory, &disks, count),
        format!("# The boot loader was {}.\nfirmware={firmware}\ndisks={count}\n", boot.loader),
        function("check_layout", &checks),
        function("create_layout", &steps.commands),
        function("mount_layout", &mount_commands),
        function("make_bootable", &last_commands),
        function("prepare_other_mounts", &other_mounts.before),
        function("explain_other_mounts", &other_mounts.after),
        function("lasting_name", &lasting_names::commands(machine, inventory)),
        function("check_boot_devices", &boot_device_checks(&needed)),
        COMMON.join("\n"),
    ]
    .join("\n"))
}

fn head(inventory: &Inventory, disks: &[&Device], count: usize) -> String {
    let arguments: Vec<String> = (1..=count).map(|number| format!("DISK{number}")).collect();
    let mut lines = vec![
        "Restores this system onto blank disks. Nuthatch updates this file before each backup of /, and never runs it."
            .into(),
        "Read it, and run it as root in a rescue system. The manual's page whole-system.md has the steps.".into(),
        String::new(),
        format!("    sh restore-system.sh {} [OPTIONS OF RECOVER]", arguments.join(" ")),
        String::new(),
    ];
    for (argument, disk) in arguments.iter().zip(disks) {
        lines.push(format!("{argument} replaces {} ({}).", safe(&disk.path), human::bytes(disk.bytes)));
    }
    lines.push(String::new());

    let mounts = inventory.mounts();
    let mut rows = vec![["DEVICE", "KIND", "ON", "SIZE", "FORMAT", "UUID", "MOUNTS"].map(String::from).to_vec()];
    let is_listed = |device: &&Device| device.kind != "loop" || disks.iter().any(|disk| disk.path == device.path);
    for device in inventory.devices.iter().filter(is_listed) {
        let parents = inventory.devices.iter().filter(|lower| device.parents.contains(&lower.kernel_path));
        let parents: Vec<&str> = parents.map(|parent| parent.path.as_str()).collect();
        let own = mounts.iter().filter(|(_, mounted)| mounted.path == device.path);
        let points: Vec<String> = own.map(|(mount, _)| safe_path(&mount.point)).collect();
        let size = human::bytes(device.bytes);
        let cells =
            [&device.path, &device.kind, &parents.join(","), &size, &device.format, &device.uuid, &points.join(" ")];
        rows.push(cells.map(|cell| safe(cell).into_owned()).to_vec());
    }
    lines.extend(human::columns(&rows, &[]).lines().map(String::from));

    let comments: Vec<String> = lines.iter().map(|line| format!("# {line}").trim_end().into()).collect();
    format!("#!/bin/sh\n{}\n", comments.join("\n"))
}

/// The commands that notice if a layout of the user's own gives `/` or `/boot` another UUID.
fn boot_device_checks(mounts: &[(&Mount, &Device)]) -> Vec<String> {
    let is_needed_early = |point: &Path| ["/", "/boot"].map(Path::new).contains(&point);
    let early = mounts.iter().filter(|(mount, device)| is_needed_early(&mount.point) && !device.uuid.is_empty());
    let check = |(mount, device): &(&Mount, &Device)| {
        format!("check_boot_device {} {}", safe_path(&mount.point), quote(&device.uuid))
    };
    early.map(check).collect()
}

fn mount_command(mount: &Mount, device: &str) -> String {
    let is_kept = |option: &&str| KEPT_OPTIONS.contains(&option.split('=').next().unwrap_or_default());
    let options: Vec<&str> = mount.shared_options.split(',').filter(is_kept).collect();
    let options = if options.is_empty() { String::new() } else { format!(" -o {}", quote(&options.join(","))) };
    format!("mount_at {} -t {}{options} {device}", quote(&safe_path(&mount.point)), quote(&mount.file_system))
}

fn function(name: &str, commands: &[String]) -> String {
    // The body of a function needs a command.
    let filler = commands.iter().all(|line| line.starts_with('#')).then_some(":");
    let body: Vec<&str> = commands.iter().map(String::as_str).chain(filler).collect();
    format!("{name}() {{\n    {}\n}}\n", body.join("\n    "))
}
