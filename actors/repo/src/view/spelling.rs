//! Finds names in a snapshot without regard to case, as Windows paths require.

use std::collections::BTreeMap;

use protocol::{
    codec::blob::Blob,
    format::tree::{self, Entry},
    path::{self, Path, PathBuf},
};

use super::{
    SnapshotView,
    snapshot::Snapshot,
    trees::{DirectoryStream, TreeReader},
};
use crate::{error::RepoError, paths, spelling::folded_key};

/// For each name, the entry of a stored directory that has it in any case, unless several do. It reads the whole
/// directory.
pub async fn find_ignoring_case(
    trees: &TreeReader,
    directory: tree::Directory,
    names: &[Blob],
) -> Result<BTreeMap<Blob, Entry>, RepoError> {
    let mut entries_by_key: BTreeMap<Vec<u8>, Vec<Entry>> =
        names.iter().map(|name| (folded_key(name), Vec::new())).collect();
    let mut stream = DirectoryStream::new(directory);
    while let Some(entry) = stream.next(trees).await? {
        // A second entry is enough to make the name ambiguous.
        if let Some(entries) = entries_by_key.get_mut(&folded_key(&entry.name)).filter(|entries| entries.len() < 2) {
            entries.push(entry);
        }
    }

    let mut unambiguous = BTreeMap::new();
    for name in names {
        if let [entry] = &entries_by_key[&folded_key(name)][..] {
            unambiguous.insert(name.clone(), entry.clone());
        }
    }
    Ok(unambiguous)
}

/// A path as a snapshot spells it, or unchanged if the snapshot lacks it. Only Windows paths and accents can differ.
pub async fn stored_spelling(view: &SnapshotView, snapshot: &Snapshot, typed: &Path) -> Result<PathBuf, RepoError> {
    if !path::is_windows(typed) && typed.as_os_str().as_encoded_bytes().is_ascii() {
        return Ok(typed.to_path_buf());
    }
    let mut spelled = PathBuf::from("/");
    let mut names = paths::components(typed)?;
    for index in 0..names.len() {
        let stored = view.trees.find_typed_path(snapshot.manifest.root_directory(), &names[..=index]).await?;
        let Some(entry) = stored else { return Ok(typed.to_path_buf()) };
        spelled = paths::join(&spelled, &entry.name);
        // The next lookup then finds this name exactly, without reading its whole directory again.
        names[index] = entry.name;
    }
    Ok(spelled)
}
