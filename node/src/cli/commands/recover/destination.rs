//! The destination of `recover --to`: a directory, or the original locations of some or all files.

use std::{collections::BTreeSet, sync::Arc};

use actors_client::snapshots::StateLayer;
use env::Env;
use node_formats::archive::relative_name;
use node_host::text::safe_path;
use protocol::{
    path::{Path, PathBuf, is_windows},
    system::System,
};
use repo::PathRegion;

use super::in_place::Placement;

/// The place to which files are restored.
#[derive(Debug, PartialEq, Eq)]
pub enum RecoveryDestination {
    /// Files keep their absolute paths below this directory, in which each drive is a directory.
    Below(PathBuf),
    /// Each drive of the snapshots is restored to itself. The files of other systems go below this directory.
    Drives(PathBuf),
    /// The users' folders are restored to themselves, and the rest goes below this directory.
    InPlace(PathBuf, Placement),
}

/// A directory of a snapshot, or all of it, with the target to which it is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreRoute {
    pub start: Option<PathBuf>,
    pub target: PathBuf,
}

impl RecoveryDestination {
    /// `is_all_drives` says that the user typed `/` on Windows. The root of the only drive that was backed up means
    /// the same, because nobody wants `C:\C\Users`.
    pub fn new(target: &Path, is_all_drives: bool, layers: &[StateLayer]) -> Self {
        let mut roots = layers.iter().flat_map(|layer| layer.region.roots());
        let is_only_drive = cfg!(windows) && roots.all(|root| drive_of(root).is_some_and(|drive| drive == target));
        if is_all_drives || is_only_drive { Self::Drives(target.into()) } else { Self::Below(target.into()) }
    }

    /// Splits a layer into the parts that take one route each.
    pub fn split(&self, layer: &StateLayer) -> Vec<(StateLayer, RestoreRoute)> {
        let Self::InPlace(target, placement) = self else {
            return self.routes(&layer.region).into_iter().map(|route| (layer.clone(), route)).collect();
        };
        let with_region = |region| StateLayer { region: Arc::new(region), ..layer.clone() };
        let mut parts = Vec::new();
        let mut rest = PathRegion::clone(&layer.region);
        for part in placement.parts.iter().filter(|part| part.snapshot == layer.record.id) {
            rest = rest.minus(&part.region);
            let route = RestoreRoute { start: Some(part.start.clone()), target: part.start.clone() };
            parts.push((with_region(part.region.clone()), route));
        }
        if !rest.is_empty() {
            parts.push((with_region(rest), RestoreRoute { start: None, target: target.clone() }));
        }
        parts
    }

    /// The routes by which a region is restored, unless it is put in place.
    pub fn routes(&self, region: &PathRegion) -> Vec<RestoreRoute> {
        match self {
            Self::Drives(_) if region.roots().all(|root| drive_of(root).is_some()) => {
                let drives: BTreeSet<PathBuf> = region.roots().filter_map(drive_of).collect();
                drives.into_iter().map(|drive| RestoreRoute { start: Some(drive.clone()), target: drive }).collect()
            }
            Self::Below(target) | Self::Drives(target) | Self::InPlace(target, _) => {
                vec![RestoreRoute { start: None, target: target.clone() }]
            }
        }
    }

    /// The location at which a path of the old machine is restored.
    pub fn restored_path(&self, path: &Path) -> PathBuf {
        match self {
            Self::Drives(_) if is_windows(path) => path.into(),
            Self::InPlace(_, placement) if placement.parts.iter().any(|part| part.region.contains(path)) => path.into(),
            // A restore names drives as an archive does.
            Self::Below(target) | Self::Drives(target) | Self::InPlace(target, _) => {
                target.join(relative_name(path, Path::new("/"), System::Windows))
            }
        }
    }

    /// The words that follow "restore to".
    pub fn text(&self) -> String {
        match self {
            Self::Below(target) | Self::InPlace(target, _) => safe_path(target),
            Self::Drives(_) => "their original locations".into(),
        }
    }

    /// The same after the restore, for all files.
    pub fn result_text(&self, env: &Env) -> String {
        match self {
            Self::InPlace(target, _) if env.files.stat(target).is_err() => "where they were".into(),
            Self::InPlace(target, _) => format!("where they were, and the rest to {}", safe_path(target)),
            _ => self.text(),
        }
    }
}

impl RestoreRoute {
    /// Whether it puts one of the users' folders where it was.
    pub fn is_in_place(&self) -> bool {
        self.start.as_deref().is_some_and(|start| !is_windows(start))
    }

    /// Makes an absolute path of the snapshot relative to the start. The result is empty if the path is the start or
    /// lies above it, and `None` if it is unrelated to the start.
    pub fn below_start(&self, path: &Path) -> Option<PathBuf> {
        let start = self.start.as_deref().unwrap_or(Path::new("/"));
        if repo::starts_with_ignoring_case(start, path) {
            return Some(PathBuf::new());
        }
        repo::starts_with_ignoring_case(path, start).then(|| path.iter().skip(start.iter().count()).collect())
    }
}

/// The drive or network share of a Windows path.
fn drive_of(path: &Path) -> Option<PathBuf> {
    let depth = if path.starts_with("/UNC:") { 4 } else { 2 };
    is_windows(path).then(|| path.iter().take(depth).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(roots: &[&str]) -> Vec<RestoreRoute> {
        RecoveryDestination::Drives("/C:".into()).routes(&PathRegion::of(roots.iter().map(PathBuf::from)))
    }

    #[test]
    fn each_drive_and_share_is_restored_to_itself() {
        let in_place =
            ["/C:", "/D:", "/UNC:/nas/home"].map(|at| RestoreRoute { start: Some(at.into()), target: at.into() });
        assert_eq!(routes(&["/C:/Users", "/C:/Data", "/D:", "/UNC:/nas/home/ada"]), in_place);
        assert_eq!(routes(&["/dump.sql"]), [RestoreRoute { start: None, target: "/C:".into() }]);

        let below = ["/C:/Users/ada", "/", "/D:/Users"].map(|path| in_place[0].below_start(path.as_ref()));
        assert_eq!(below, [Some("Users/ada".into()), Some(PathBuf::new()), None]);
    }
}
