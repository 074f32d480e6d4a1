//! The rules for names and metadata that depend on the systems of the snapshot and of the target.

use std::io;

use env::files::Name;
use protocol::{
    format::manifest::Manifest,
    path::{self, OsStr, OsStrExt as _, Path, PathBuf},
    system::System,
};

use crate::paths;

/// The systems between which a restore runs.
#[derive(Debug, Clone, Copy)]
pub struct RestorePlatforms {
    /// The system that made the snapshot.
    pub source: System,
    /// The system that restores it.
    pub target: System,
    /// Whether the restore starts above the drives of a Windows snapshot.
    pub starts_above_drives: bool,
}

impl RestorePlatforms {
    /// Describes a restore from the path `start` of a snapshot.
    pub fn new(manifest: &Manifest, start: Option<&Path>, target: System) -> Self {
        let is_root = start.is_none_or(|start| start.parent().is_none());
        let mut sources = manifest.paths.iter().map(|source| Path::new(OsStr::from_bytes(&source.0)));
        // An import records no system.
        let has_drives = is_root
            && (manifest.system() == System::Windows
                || sources.next().is_some_and(path::is_windows) && sources.all(path::is_windows));
        Self { source: manifest.system(), target, starts_above_drives: has_drives }
    }

    /// Whether stored owners have a meaning on the target. Those of Windows are only digests of its accounts.
    pub fn has_owners(self) -> bool {
        self.source != System::Windows && self.target != System::Windows
    }

    /// The path at which an entry is restored, given its stored names below `target`. Fails if the target cannot hold
    /// the last name.
    pub fn destination_path(self, target: &Path, stored: &Path) -> io::Result<PathBuf> {
        let path = if self.starts_above_drives {
            target.join(paths::with_drive_directory(paths::relative_to(stored, target)))
        } else {
            stored.to_path_buf()
        };
        if self.target == System::Windows {
            let name = Name::last_of(&path)?;
            name.check_windows()?;
            if self.source != System::Windows && name.is_reserved_on_windows() {
                let reason = "Windows programs cannot open a name that is a device's, or ends with a dot or a space";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
            }
        }
        Ok(path)
    }
}
