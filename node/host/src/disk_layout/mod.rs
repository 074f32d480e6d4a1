//! Records the disk layout of a Linux system as a shell script, which a person runs to restore onto blank disks.
//!
//! The script is an ordinary file among the sources of the backup. It is therefore encrypted and versioned like the
//! others, and every release can restore it. Everything here blocks.
//!
//! Invariant: this module only reads from disks. Nuthatch never runs the script.

mod boot;
mod devices;
mod inventory;
mod lasting_names;
mod other_mounts;
mod script;
mod steps;
#[cfg(test)]
mod tables_tests;
#[cfg(test)]
mod tests;

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use self::inventory::DiskInventory;
use crate::{fs_snapshot::linux::programs, mount_table, os};

/// Every backup of the root directory includes `/etc`, even one that stays on one file system.
const SCRIPT_PATH: &str = "/etc/nuthatch/restore-system.sh";

/// The sources of facts about a machine.
trait MachineInspector {
    /// Runs a program, and returns its output.
    fn run_program(&self, program: &str, args: &[&str]) -> io::Result<String>;
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    fn exists(&self, path: &Path) -> bool;
}

struct ThisMachine;

impl MachineInspector for ThisMachine {
    fn run_program(&self, program: &str, args: &[&str]) -> io::Result<String> {
        let output = programs::run(programs::command(program).args(args))?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    #[expect(clippy::disallowed_methods, reason = "this implements a trait of `env`")]
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }
}

/// Updates the script, if root backs up a system that has disks of its own. The error is a message for the user.
pub fn record(sources: &[PathBuf]) -> Result<(), String> {
    if !os::is_elevated() {
        return Ok(());
    }
    let recorded = generate_script(&ThisMachine, sources).and_then(|script| match script {
        Some(script) => save_if_changed(Path::new(SCRIPT_PATH), &script),
        None => Ok(()),
    });
    recorded.map_err(|error| {
        format!(
            "The disk layout cannot be recorded in {SCRIPT_PATH}: {error}. The files are backed up, but a restore onto a \
             blank disk may need partitioning by hand."
        )
    })
}

/// Returns the script, or `None` in a container.
fn generate_script(machine: &dyn MachineInspector, sources: &[PathBuf]) -> io::Result<Option<String>> {
    boot::trigger_automounts(machine);
    let mounts = mount_table::parse(&machine.read(Path::new(mount_table::MOUNTINFO))?);
    let mounts = mounts.ok_or_else(|| io::Error::other("the mount table has a line in an unknown format"))?;
    // A container shows the device of its host's file system, but has no node for it.
    let has_disk = |root: &mount_table::MountEntry| match root.file_system.as_str() {
        "zfs" => machine.exists(Path::new("/dev/zfs")),
        _ if root.source == "/dev/root" => root.root.as_os_str().is_empty(),
        _ => root.source.starts_with("/dev/") && machine.exists(Path::new(&root.source)),
    };
    if !mounts.get(Path::new("/")).is_some_and(has_disk) {
        return Ok(None);
    }
    let inventory = DiskInventory::collect(machine, mounts)?;
    script::render(machine, &inventory, sources).map(Some)
}

/// Replaces the file only if it differs, so that a full or read-only disk is no obstacle while the layout stays.
fn save_if_changed(path: &Path, script: &str) -> io::Result<()> {
    if ThisMachine.read(path).is_ok_and(|saved| saved == script.as_bytes()) {
        return Ok(());
    }
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(script.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    os::sync_dir(directory)
}
