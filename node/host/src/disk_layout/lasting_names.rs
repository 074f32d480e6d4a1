//! Finds a name that survives the restore for each device that `/etc/fstab` and `/etc/crypttab` name by a path.
//!
//! Ubuntu's installer names logical volumes and arrays by ids that a restore makes anew, and a new disk has another
//! serial number. The script keeps UUIDs, partition tables and the names of volumes.

use std::{collections::BTreeSet, path::Path};

use super::{MachineInspector, inventory::DiskInventory, script::script_word};

/// Each table, with the position of the field that names a device.
const DEVICE_TABLES: [(&str, usize); 2] = [("/etc/fstab", 0), ("/etc/crypttab", 1)];

/// The body of a shell function that prints the lasting name for the name in `$1`.
pub fn commands(machine: &dyn MachineInspector, inventory: &DiskInventory) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (table, field) in DEVICE_TABLES {
        // The script reports a device that it cannot find, so a table that cannot be read does no harm.
        let text = machine.read(Path::new(table)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let devices = lines.filter_map(|line| line.split_whitespace().nth(field));
        names.extend(devices.filter(|name| name.starts_with("/dev/")).map(String::from));
    }

    let command = |name: &String| {
        let lasting = lasting_name(machine, inventory, name).filter(|lasting| lasting != name)?;
        Some(format!("[ \"$1\" != {} ] || echo {}", script_word(name), script_word(&lasting)))
    };
    names.iter().filter_map(command).collect()
}

/// A name for the device `name` that is still valid after a restore: the path of a mapped volume, or else its `UUID=`
/// or `PARTUUID=`. Returns `None` if the device is unknown or has none of these.
fn lasting_name(machine: &dyn MachineInspector, inventory: &DiskInventory, name: &str) -> Option<String> {
    let arguments = ["--nodeps", "--raw", "--noheadings", "--output", "MAJ:MIN,PARTUUID", name];
    let answer = machine.run_program("lsblk", &arguments).ok()?;
    let mut fields = answer.split_whitespace();
    let number = fields.next()?;
    let device = inventory.devices.iter().find(|device| device.major_minor == number)?;
    match device.kind.as_str() {
        "lvm" | "crypt" => Some(device.path.clone()),
        _ if !device.uuid.is_empty() => Some(format!("UUID={}", device.uuid)),
        _ => fields.next().map(|id| format!("PARTUUID={id}")),
    }
}
