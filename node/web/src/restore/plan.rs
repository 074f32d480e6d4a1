//! The restore that a page offers, both as a request and as the equivalent `restore` command.

use std::io;

use actors_client::{ResourceLimits, RestoreRequest, SpaceCheck};
use control::snapshots::SnapshotCaution;
use env::run_blocking;
use node_host::{human, os, text::safe_path};
use node_session::{command, restore::target::shortage_error};
use protocol::path::{Path, PathBuf, from_host, is_windows, to_host};
use repo::{OverwritePolicy, RestoreOptions};

use super::{RestorePagesState, SnapshotItem, address, display};
use crate::{command::CommandLine, error::PageError, page::PageContext};

/// The most folders of one name that are tried, as `NAME`, `NAME-2` and so on.
const NAMES_TRIED_MAX: u32 = 1000;

/// A restore of one entry, or of the ticked entries of one folder.
pub(super) struct PlannedRestore {
    /// One for each layer.
    pub(super) requests: Vec<RestoreRequest>,
    /// Whether every snapshot that may have a part could be read.
    pub(super) has_all_layers: bool,
    /// The path that the entry will have, or the folder in which the ticked entries will be.
    pub(super) destination: PathBuf,
    /// The directory of the original, if the new folder is elsewhere because this user cannot write there.
    pub(super) unwritable: Option<PathBuf>,
    pub(super) command: CommandLine,
}

/// The source and the target of a restore.
struct RestorePlacement {
    /// The path in the snapshot.
    source: PathBuf,
    /// The paths below `source` that are restored. If there are none, all of it is.
    paths: Vec<PathBuf>,
    target: PathBuf,
    /// As in [`PlannedRestore`].
    destination: PathBuf,
    /// As in [`PlannedRestore`].
    unwritable: Option<PathBuf>,
}

impl PlannedRestore {
    /// Plans a restore over the original, or else into a new folder beside it.
    pub(super) async fn new(
        state: &RestorePagesState,
        page: &PageContext,
        item: &SnapshotItem,
        in_place: bool,
    ) -> Result<Self, PageError> {
        let RestorePlacement { source, paths, target, destination, unwritable } =
            if in_place { place_over_original(item)? } else { place_in_new_folder(state, item).await? };

        let mut command = address::with_source(page.client_command("restore"), &item.state, &source).arg(&target);
        for path in &paths {
            command = command.option("--path", path);
        }
        if in_place {
            command = command.option("--overwrite", "if-changed");
        }

        let overwrite = if in_place { OverwritePolicy::IfChanged } else { OverwritePolicy::Refuse };
        let mut options = RestoreOptions { overwrite, data_dirs: state.data_dirs.clone(), ..RestoreOptions::default() };
        options.selection.paths = paths;
        let snapshot = item.snapshot.clone();
        let request =
            RestoreRequest { snapshot, path: Some(source), target, options, limits: ResourceLimits::default() };
        let has_all_layers =
            !item.tree.cautions.iter().any(|caution| matches!(caution, SnapshotCaution::PartUnreadable(_)));
        Ok(Self { requests: item.state.split_request(request), has_all_layers, destination, unwritable, command })
    }

    /// Fails if the files do not fit.
    pub(super) async fn check_space(&self, state: &RestorePagesState) -> Result<(), PageError> {
        let space = SpaceCheck::new(&mut **state.catalog.lock_reader().await?, &self.requests).await;
        space.shortage().await.map_or(Ok(()), |shortage| Err(shortage_error(&shortage).into()))
    }
}

/// The folder that holds the originals.
fn parent_of(item: &SnapshotItem) -> &Path {
    if item.picked.is_empty() { item.path.parent().unwrap_or(&item.path) } else { item.path.as_path() }
}

/// Places a restore at the original paths. Fails for a path of another operating system.
fn place_over_original(item: &SnapshotItem) -> Result<RestorePlacement, PageError> {
    let mut paths = item.picked.iter().map(|(path, _)| path).chain([&item.path]);
    if let Some(foreign) = paths.find(|path| !is_of_this_system(path)) {
        return Err(PageError::invalid(format!("{} is not a path on this system", safe_path(foreign)))
            .hint("Go back, and restore into a new folder."));
    }
    Ok(RestorePlacement {
        source: item.path.clone(),
        paths: item.picked_paths(),
        target: if display::is_folder(&item.entry) { item.path.clone() } else { parent_of(item).to_path_buf() },
        destination: item.path.clone(),
        unwritable: None,
    })
}

/// Places a restore in a new folder `restored-from-DATE` beside the original, or in a substitute directory if this user
/// cannot write there.
async fn place_in_new_folder(state: &RestorePagesState, item: &SnapshotItem) -> Result<RestorePlacement, PageError> {
    let parent = parent_of(item).to_path_buf();
    let substitute = find_substitute(state, item).await;
    if substitute.is_none() && !is_of_this_system(&parent) {
        return Err(PageError::invalid("there is no folder to restore this into")
            .hint(format!("Download it, or name a target with {}.", command!("nuthatch restore").as_written())));
    }
    let directory = substitute.as_deref().unwrap_or(&parent);
    let day = human::date(item.snapshot.taken_at());
    let folder = unused_path(state, directory, format!("restored-from-{day}")).await?;
    let copy = address::copy_name(&item.path).map_or_else(|| folder.clone(), |name| folder.join(name));

    let paths = item.picked_paths();
    if substitute.is_some() {
        // The parent's owner and permissions are not this user's, so the new folder must not get them.
        let target = if display::is_folder(&item.entry) { copy.clone() } else { folder };
        return Ok(RestorePlacement {
            source: item.path.clone(),
            paths,
            target,
            destination: copy,
            unwritable: Some(parent),
        });
    }
    // The entries are selected from their parent, so the new folder gets the parent's owner and permissions.
    if paths.is_empty() {
        let paths = item.path.file_name().into_iter().map(PathBuf::from).collect();
        Ok(RestorePlacement { source: parent, paths, target: folder, destination: copy, unwritable: None })
    } else {
        Ok(RestorePlacement { source: parent, paths, target: folder.clone(), destination: folder, unwritable: None })
    }
}

/// The directory for the new folder if this user cannot write beside the original. Returns `None` if the user can, or
/// if there is no writable substitute.
async fn find_substitute(state: &RestorePagesState, item: &SnapshotItem) -> Option<PathBuf> {
    let picked = item.picked_paths();
    let original = match picked.first().and_then(|path| path.components().next()) {
        Some(name) => item.path.join(name.as_os_str()),
        None => item.path.clone(),
    };
    let is_whole_folder = display::is_folder(&item.entry) && picked.is_empty();
    let home = os::home_dir().map(|home| from_host(&home));
    let search = move || substitute_directory(&original, is_whole_folder, home, may_create_in);
    run_blocking(&*state.env.blocking, search).await
}

/// Chooses the directory for the new folder if the original's parent is not writable, as `/home` is not for most users.
///
/// That is the original itself if it is a writable folder, or else the home directory. `None` leaves it in the parent.
fn substitute_directory(
    original: &Path,
    is_folder: bool,
    home: Option<PathBuf>,
    is_writable: impl Fn(&Path) -> bool,
) -> Option<PathBuf> {
    if is_writable(original.parent().unwrap_or(original)) {
        return None;
    }
    let candidates = [is_folder.then(|| original.to_path_buf()), home];
    candidates.into_iter().flatten().find(|path| path.is_absolute() && is_writable(path.as_path()))
}

/// Whether this user may create a folder in the directory. A restore creates missing directories too, so the nearest
/// ancestor that exists decides.
fn may_create_in(directory: &Path) -> bool {
    // The host path serves only for this question. The restore opens its target name by name.
    let ancestors = directory.ancestors().take_while(|path| is_of_this_system(path));
    let mut answers = ancestors.map(|path| os::check_may_create_in(&to_host(path)).map_err(|error| error.kind()));
    answers.find(|answer| *answer != Err(io::ErrorKind::NotFound)).is_some_and(|answer| answer.is_ok())
}

/// Whether this system can have the path. A machine that was recovered on another system has both kinds.
pub(super) fn is_of_this_system(path: &Path) -> bool {
    is_windows(path) == cfg!(windows)
}

/// Finds a name that `parent` does not have. If it is taken before the restore starts, the restore refuses.
async fn unused_path(state: &RestorePagesState, parent: &Path, name: String) -> Result<PathBuf, PageError> {
    let files = state.env.files.clone();
    let parent = parent.to_path_buf();
    let search = move || {
        let numbered = (2..=NAMES_TRIED_MAX).map(|number| format!("{name}-{number}"));
        let names = std::iter::once(name.clone()).chain(numbered);
        names.map(|name| parent.join(name)).find(|path| files.stat(path).is_err())
    };
    run_blocking(&*state.env.blocking, search).await.ok_or_else(|| {
        PageError::invalid("this folder holds too many earlier restores").hint("Remove some of them, and try again.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_folder_moves_only_if_the_parent_is_not_writable() {
        let is_writable = |path: &Path| path.starts_with("/home/ada") || path.starts_with("/srv/ada");
        for (original, is_folder, home, expected) in [
            ("/home/ada/notes", false, "/home/ada", None),
            ("/home/ada", true, "/home/ada", Some("/home/ada")),
            ("/srv/ada", true, "/home/ada", Some("/srv/ada")),
            ("/etc/hosts", false, "/home/ada", Some("/home/ada")),
            ("/", true, "/home/ada", Some("/home/ada")),
            ("/etc/hosts", false, "/nonexistent", None),
        ] {
            let chosen = substitute_directory(Path::new(original), is_folder, Some(home.into()), is_writable);
            assert_eq!(chosen.as_deref(), expected.map(Path::new), "{original}");
        }
    }

    #[test]
    fn a_deleted_directory_is_judged_by_its_nearest_ancestor() {
        let directory = tempfile::tempdir().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(may_create_in(&directory.path().join("deleted/too")));
        assert!(!may_create_in(&file.path().join("below")));
        assert!(!may_create_in(Path::new("/C:/Users")));
    }
}
