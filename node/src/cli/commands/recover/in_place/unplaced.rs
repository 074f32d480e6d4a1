//! The folders that a guided `recover` has restored only to the new folder, and that the next backup would lack.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use actors_client::snapshots::{MachineState, StateLayer};
use node_host::text::safe_path;
use protocol::path::{StoredPath, StoredPathBuf, to_host};

use super::folders::{is_chosen_in_system, users_folders};
use crate::cli::commands::recover::{answers::Answers, destination::RecoveryDestination};

/// The users' folders and the chosen sources of which a snapshot's part is not put in place.
pub fn find(state: &MachineState, destination: &RecoveryDestination) -> Vec<PathBuf> {
    if !cfg!(target_os = "linux") {
        return Vec::new();
    }
    let parts = match destination {
        RecoveryDestination::InPlace(_, placement) => placement.parts.as_slice(),
        _ => &[],
    };
    let mut folders: BTreeSet<StoredPathBuf> = users_folders(state).into_iter().collect();
    folders.extend(state.snapshots.iter().flat_map(repo::sources).filter(|source| is_chosen_in_system(source)));
    // The file of a stream never had a place.
    let single_files = state.snapshots.iter().filter(|snapshot| repo::is_stream(snapshot)).flat_map(repo::sources);
    for stream in single_files.filter(|source| source.parent() == Some(StoredPath::new("/"))) {
        folders.remove(&stream);
    }

    folders.retain(|folder| {
        let is_placed = |layer: &StateLayer| {
            parts.iter().any(|part| part.snapshot == layer.record.id && part.region.overlaps(folder))
        };
        state.layers.iter().any(|layer| layer.region.overlaps(folder) && !is_placed(layer))
    });
    // The answers are stored as JSON.
    folders.iter().map(|folder| PathBuf::from(to_host(folder).display().to_string())).collect()
}

/// A sentence that names the folders which the user has yet to move, if there are any.
pub fn remaining_text(answers: &Answers) -> Option<String> {
    let new_folder = answers.folder.as_ref()?;
    let mut remaining = Vec::new();
    for folder in &answers.unplaced {
        if !is_moved(&new_folder.join(folder.strip_prefix("/").unwrap_or(folder)), folder) {
            remaining.push(safe_path(folder));
        }
    }
    (!remaining.is_empty())
        .then(|| format!("Files of {} are only below {}.", remaining.join(", "), safe_path(new_folder)))
}

/// Whether each file that is left of `copy` is also at `place`, with the same size.
fn is_moved(copy: &Path, place: &Path) -> bool {
    match copy.symlink_metadata() {
        Err(error) => error.kind() == io::ErrorKind::NotFound,
        Ok(copied) if copied.is_dir() => copy.read_dir().is_ok_and(|mut entries| {
            entries.all(|entry| entry.is_ok_and(|entry| is_moved(&entry.path(), &place.join(entry.file_name()))))
        }),
        Ok(copied) => place.symlink_metadata().is_ok_and(|placed| placed.len() == copied.len()),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test makes its files as any program would")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_folder_is_moved_once_each_of_its_files_is_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let [copy, place] = ["copy", "place"].map(|name| directory.path().join(name));
        for folder in [&copy, &place] {
            fs::create_dir_all(folder.join("site")).unwrap();
        }
        fs::write(copy.join("site/index"), "The old page").unwrap();
        assert!(!is_moved(&copy, &place));
        fs::write(place.join("site/index"), "Default").unwrap();
        assert!(!is_moved(&copy, &place));
        fs::write(place.join("site/index"), "The old page").unwrap();
        assert!(is_moved(&copy, &place));
        fs::remove_dir_all(&copy).unwrap();
        assert!(is_moved(&copy, &place));
    }
}
