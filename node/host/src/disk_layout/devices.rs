//! Block devices, LVM's physical volumes and its logical volumes, as `lsblk`, `pvs` and `lvs` list them.

use std::{collections::BTreeMap, io};

use super::MachineInspector;

/// The `lsblk` of 2014 has all of these.
const LSBLK_COLUMNS: &str = "NAME,KNAME,PKNAME,MAJ:MIN,TYPE,SIZE,LOG-SEC,FSTYPE,UUID,LABEL";
const LVS_COLUMNS: &str = "vg_name,lv_name,lv_size,lv_layout,pool_lv,origin,lv_dm_path";
const PVS_COLUMNS: &str = "pv_uuid,vg_name,vg_extent_size";

/// A block device.
#[derive(Debug)]
pub struct ListedDevice {
    /// The usual path, such as `/dev/mapper/home`.
    pub path: String,
    /// The path under the kernel's name, such as `/dev/dm-1`.
    pub kernel_path: String,
    /// The kernel paths of the devices that it is built on.
    pub parents: Vec<String>,
    /// `MAJOR:MINOR`.
    pub major_minor: String,
    /// `disk`, `part`, `lvm`, `crypt` and so on.
    pub kind: String,
    pub bytes: u64,
    pub sector_bytes: u64,
    /// The file system or other format on it, if any.
    pub format: String,
    pub uuid: String,
    pub label: String,
}

#[derive(Debug)]
pub struct ListedLogicalVolume {
    pub group: String,
    pub name: String,
    pub bytes: u64,
    /// `linear`, `thin,pool`, `raid,raid1` and so on.
    pub layout: String,
    pub pool: String,
    pub is_snapshot: bool,
    /// The path of its device, if it is active.
    pub path: String,
}

#[derive(Debug, Default)]
pub struct VolumeGroup {
    pub extent_bytes: u64,
    /// The UUIDs of its physical volumes.
    pub member_uuids: Vec<String>,
}

/// Lists the devices, each after its first parent.
pub fn list_block_devices(machine: &dyn MachineInspector) -> io::Result<Vec<ListedDevice>> {
    let output =
        machine.run_program("lsblk", &["--raw", "--noheadings", "--bytes", "--paths", "--output", LSBLK_COLUMNS])?;
    let mut devices: Vec<ListedDevice> = Vec::new();
    for line in output.lines() {
        let [path, kernel_path, parent, number, kind, bytes, sector_bytes, format, uuid, label] =
            split_fields("lsblk", line, ' ')?.map(unescape);
        let parents = if parent.is_empty() { Vec::new() } else { vec![parent] };
        // A device has one line for each way that leads to it.
        if let Some(listed) = devices.iter_mut().find(|listed| listed.kernel_path == kernel_path) {
            let new_parents: Vec<String> =
                parents.into_iter().filter(|parent| !listed.parents.contains(parent)).collect();
            listed.parents.extend(new_parents);
            continue;
        }
        let bytes = parse_size("lsblk", &bytes)?;
        let sector_bytes = parse_size("lsblk", &sector_bytes)?;
        devices.push(ListedDevice {
            path,
            kernel_path,
            parents,
            major_minor: number,
            kind,
            bytes,
            sector_bytes,
            format,
            uuid,
            label,
        });
    }
    Ok(devices)
}

pub fn logical_volumes(machine: &dyn MachineInspector) -> io::Result<Vec<ListedLogicalVolume>> {
    let mut volumes = Vec::new();
    for line in lvm_report(machine, "lvs", LVS_COLUMNS)?.lines() {
        let [group, name, bytes, layout, pool, origin, path] = split_fields("lvs", line.trim(), '|')?.map(String::from);
        let bytes = parse_size("lvs", &bytes)?;
        volumes.push(ListedLogicalVolume { group, name, bytes, layout, pool, is_snapshot: !origin.is_empty(), path });
    }
    Ok(volumes)
}

/// The volume groups by name.
pub fn volume_groups(machine: &dyn MachineInspector) -> io::Result<BTreeMap<String, VolumeGroup>> {
    let mut groups = BTreeMap::<String, VolumeGroup>::new();
    for line in lvm_report(machine, "pvs", PVS_COLUMNS)?.lines() {
        let [uuid, name, extent_bytes] = split_fields("pvs", line.trim(), '|')?;
        if !name.is_empty() {
            let group = groups.entry(name.into()).or_default();
            group.extent_bytes = parse_size("pvs", extent_bytes)?;
            group.member_uuids.push(uuid.into());
        }
    }
    Ok(groups)
}

fn lvm_report(machine: &dyn MachineInspector, program: &str, columns: &str) -> io::Result<String> {
    machine
        .run_program(program, &["--noheadings", "--units", "b", "--nosuffix", "--separator", "|", "--options", columns])
}

fn split_fields<'a, const N: usize>(program: &str, line: &'a str, separator: char) -> io::Result<[&'a str; N]> {
    line.split(separator).collect::<Vec<_>>().try_into().map_err(|_| unknown_format_error(program, line))
}

/// Parses a size in bytes. An empty field counts as 0, because a drive without a medium has no size.
fn parse_size(program: &str, text: &str) -> io::Result<u64> {
    if text.is_empty() { Ok(0) } else { text.parse().map_err(|_| unknown_format_error(program, text)) }
}

fn unknown_format_error(program: &str, text: &str) -> io::Error {
    io::Error::other(format!("{program} has printed {text:?}, which is in an unknown format"))
}

/// Decodes the `\xHH` that `lsblk` writes for blanks, backslashes and unprintable bytes.
fn unescape(field: &str) -> String {
    let mut parts = field.split("\\x");
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part.bytes().skip(2))),
            None => bytes.extend("\\x".bytes().chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
