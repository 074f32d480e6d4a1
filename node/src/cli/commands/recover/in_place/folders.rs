//! Finds the users' folders, which are all that a guided `recover` may put where they were.
//!
//! Invariant: none is, contains or resolves to a directory of the system. Below a folder, a restore follows no link.

use std::collections::BTreeSet;

use actors_client::snapshots::MachineState;
use protocol::path::{Path, PathBuf, from_host, is_windows, to_host};
use repo::PathRegion;

/// The folders that are the users' also in a backup of `/`.
const USUAL_FOLDERS: [&str; 3] = ["/home", "/root", "/srv"];
/// The directories that belong to a Linux or macOS system, or whose content does not last.
const SYSTEM_DIRECTORIES: [&str; 22] = [
    "/Applications",
    "/Library",
    "/System",
    "/bin",
    "/boot",
    "/dev",
    "/efi",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/nix",
    "/private",
    "/proc",
    "/run",
    "/sbin",
    "/snap",
    "/sys",
    "/tmp",
    "/usr",
    "/var",
];
/// The directories to which systems with a read-only root link the usual folders.
const LINKED_FOLDERS: [&str; 4] = ["/var/home", "/var/mnt", "/var/roothome", "/var/srv"];

/// The outermost folders of the users in a state.
pub fn users_folders(state: &MachineState) -> Vec<PathBuf> {
    if !cfg!(target_os = "linux") {
        return Vec::new();
    }
    let is_restored = |path: &PathBuf| state.layers.iter().any(|layer| layer.region.overlaps(path));
    let sources = state.snapshots.iter().flat_map(repo::sources);
    outermost_of_users(sources).into_iter().filter(is_restored).collect()
}

/// Whether a source lies in the system and was chosen by the user, such as `/var/www`.
pub fn is_chosen_in_system(source: &Path) -> bool {
    let is_nested = source.parent().and_then(Path::parent).is_some();
    is_nested && is_of_system(source) && source != Path::new("/usr/local") && !source.starts_with("/dev")
}

fn outermost_of_users(sources: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let mut folders = BTreeSet::new();
    for source in sources {
        if source.parent().is_none() {
            folders.extend(USUAL_FOLDERS.map(PathBuf::from));
        } else if !is_of_system(&source) {
            folders.insert(source);
        }
    }
    PathRegion::of(folders).roots().map(Path::to_path_buf).collect()
}

/// `/opt` is a default source and has installed programs, whereas a source below it was chosen by the user.
fn is_of_system(path: &Path) -> bool {
    path.parent().is_none()
        || path == Path::new("/opt")
        || is_windows(path)
        || SYSTEM_DIRECTORIES.iter().any(|directory| path.starts_with(directory))
}

/// Whether a symbolic link of this machine takes a folder into the system.
pub fn leads_into_system(folder: &Path) -> bool {
    let resolve = |above: &Path| {
        let real = from_host(&std::fs::canonicalize(to_host(above)).ok()?);
        Some(real.join(folder.strip_prefix(above).ok()?))
    };
    let real = folder.ancestors().find_map(resolve);
    real.is_none_or(|real| is_of_system(&real) && !LINKED_FOLDERS.iter().any(|linked| real.starts_with(linked)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_directories_are_never_users_folders() {
        let of = |sources: &[&str]| outermost_of_users(sources.iter().map(PathBuf::from));
        let defaults = ["/etc", "/home", "/opt", "/root", "/srv", "/usr/local", "/var"];
        assert_eq!(of(&defaults), USUAL_FOLDERS.map(PathBuf::from));
        assert_eq!(of(&["/"]), USUAL_FOLDERS.map(PathBuf::from));

        let own = ["/var/www", "/etcetera", "/data", "/data/photos", "/opt/wiki", "/C:/Users", "/dev/sda"];
        assert_eq!(of(&own), ["/data", "/etcetera", "/opt/wiki"].map(PathBuf::from));

        assert!(is_chosen_in_system(Path::new("/var/www")));
        assert!(!defaults.iter().chain(&["/", "/dev/sda"]).any(|source| is_chosen_in_system(Path::new(*source))));
    }
}
