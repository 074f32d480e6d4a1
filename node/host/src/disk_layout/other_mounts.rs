//! The commands that account for the mounts which the script does not create, such as shares and bind mounts.
//!
//! Invariant: their files are never restored into the file system below the mount point, which did not hold them.

use std::path::{Path, PathBuf};

use super::{
    MachineInspector,
    inventory::{DiskInventory, is_backed_up},
    mount_table::MountEntry,
    script::script_word,
};
use crate::text::safe_path;

/// A backup of the system has nothing of the mounts at and below these. A service's sandbox has its own in the last two.
const POINTS_WITHOUT_FILES: [&str; 7] = ["/dev", "/proc", "/run", "/snap", "/sys", "/tmp", "/var/tmp"];
/// The file systems of containers, which come and go below `/var/lib`.
const CONTAINER_FILE_SYSTEMS: [&str; 3] = ["fuse.lxcfs", "overlay", "tmpfs"];

#[derive(Default)]
pub struct OtherMountCommands {
    /// The commands that run before the restore.
    pub before_restore: Vec<String>,
    /// The commands that say what the restore has left out.
    pub after_restore: Vec<String>,
}

impl OtherMountCommands {
    /// Collects the commands for each mount whose files a backup may hold, but which the script does not create.
    /// `own_mounts` are the mounts that the script creates, or asks the user to create.
    pub fn find(
        machine: &dyn MachineInspector,
        inventory: &DiskInventory,
        own_mounts: &[&MountEntry],
        sources: &[PathBuf],
    ) -> Self {
        let is_root_on_zfs =
            inventory.all_mounts().any(|mount| mount.point == Path::new("/") && mount.file_system == "zfs");
        let mut others = Self::default();
        for mount in inventory.all_mounts() {
            let has_no_files = mount.is_virtual()
                || POINTS_WITHOUT_FILES.iter().any(|directory| mount.point.starts_with(directory))
                || mount.point.starts_with("/var/lib") && CONTAINER_FILE_SYSTEMS.contains(&mount.file_system.as_str());
            // The user lays out the datasets of such a system anew.
            let is_of_system = mount.point == Path::new("/") || is_root_on_zfs && mount.file_system == "zfs";
            let holds_own = own_mounts.iter().any(|own| own.point.starts_with(&mount.point));
            // The script could only spell another name, which may belong to somebody else.
            let is_printable = mount.point.to_str() == Some(safe_path(&mount.point).as_str());
            if has_no_files || is_of_system || holds_own || !is_printable {
                continue;
            }
            if is_backed_up(&mount.point, sources) {
                others.add(machine, mount, bind_source(mount, own_mounts), sources);
            }
        }
        others
    }

    /// Adds the commands for one mount. As a rule, its files are left out of the restore, and the script explains that
    /// afterwards. For a bind mount, `bound` is the result of `bind_source`.
    fn add(
        &mut self,
        machine: &dyn MachineInspector,
        mount: &MountEntry,
        bound: Option<(&MountEntry, PathBuf)>,
        sources: &[PathBuf],
    ) {
        let point = script_word(&safe_path(&mount.point));
        let explanation = match bound {
            // A sandbox binds directories to themselves. A bound file is small, and its mount point must exist.
            Some((_, source)) if source == mount.point || !machine.exists(&mount.point.join(".")) => return,
            // The backup has these files only under the mount point, so they are restored through a new bind mount.
            Some((whole, source)) if !is_backed_up(&whole.point, sources) && !is_in_named_source(&source, sources) => {
                return self.before_restore.push(format!("bind_at {point} {}", script_word(&safe_path(&source))));
            }
            Some((_, source)) => format!("check_bind {point} {}", script_word(&safe_path(&source))),
            None => {
                let function = if is_on_local_disk(mount) { "explain_local" } else { "explain_share" };
                format!("{function} {point} {}", script_word(&format!("{} ({})", mount.source, mount.file_system)))
            }
        };
        let contents = repo::escape_pattern(&mount.point.to_string_lossy()) + "/*";
        self.before_restore.push(format!("leave_out {point} {}", script_word(&contents)));
        self.after_restore.push(explanation);
    }
}

/// Whether a mount's files were on disks of this machine, and not in an image file, on a CD or in memory.
fn is_on_local_disk(mount: &MountEntry) -> bool {
    let is_without_disk = ["/dev/loop", "/dev/sr", "/dev/zram"].iter().any(|name| mount.source.starts_with(name));
    let is_pool = ["zfs", "fuse.mergerfs"].contains(&mount.file_system.as_str());
    is_pool || mount.source.starts_with("/dev/") && !is_without_disk
}

/// Whether a path lies at or below a source other than `/`.
fn is_in_named_source(path: &Path, sources: &[PathBuf]) -> bool {
    sources.iter().any(|source| source.parent().is_some() && path.starts_with(source))
}

/// The mount of `own_mounts` that has the files of a bind mount, and their path in it.
fn bind_source<'a>(mount: &MountEntry, own_mounts: &[&'a MountEntry]) -> Option<(&'a MountEntry, PathBuf)> {
    let containing_mounts =
        own_mounts.iter().filter(|whole| whole.device == mount.device && mount.root.starts_with(&whole.root));
    let whole = containing_mounts.max_by_key(|whole| whole.root.as_os_str().len())?;
    let below = mount.root.strip_prefix(&whole.root).ok()?;
    Some((whole, whole.point.components().chain(below.components()).collect()))
}
