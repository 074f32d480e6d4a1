//! Finds many paths in a snapshot at once.
//!
//! Invariant: a tree node is read once, however many of the paths lead through it. Only a Windows directory that lacks
//! one of the names is read again, to find it in another case.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    codec::blob::Blob,
    format::{
        manifest::Omissions,
        tree::{Directory, Entry, EntryContent, Names},
    },
    path::{PathBuf, is_windows},
};

use super::trees::items_within_node;
use crate::{
    error::RepoError,
    paths,
    view::{spelling, trees::TreeReader},
};

/// The result of a lookup.
#[derive(Default)]
pub(super) struct LocatedPaths {
    /// The entries, by their paths as the snapshot spells them.
    pub entries: BTreeMap<PathBuf, Entry>,
    /// The typed paths that have an entry.
    pub found: Vec<PathBuf>,
    /// The typed paths that lead through a name which its directory records as omitted.
    pub omitted: Vec<PathBuf>,
}

/// A path that is being followed.
#[derive(Clone)]
struct PathCursor {
    typed: PathBuf,
    remaining_names: std::vec::IntoIter<Blob>,
}

/// Looks up many absolute paths in one descent from the root of a snapshot, so that shared directories are read once. A
/// missing path is returned as omitted if its directory records the name as left out.
pub(super) async fn locate_paths(
    trees: &TreeReader,
    root: &Entry,
    typed_paths: &[PathBuf],
) -> Result<LocatedPaths, RepoError> {
    let mut cursors = Vec::new();
    for path in typed_paths {
        cursors.push(PathCursor { typed: path.clone(), remaining_names: paths::components(path)?.into_iter() });
    }

    let mut located = LocatedPaths::default();
    let mut pending = vec![(PathBuf::from("/"), root.clone(), cursors)];
    while let Some((path, entry, cursors)) = pending.pop() {
        let ignores_case = cursors.iter().all(|cursor| is_windows(&cursor.typed));
        let mut by_name = BTreeMap::<Blob, Vec<PathCursor>>::new();
        for mut cursor in cursors {
            if let Some(name) = cursor.remaining_names.next() {
                by_name.entry(name).or_default().push(cursor);
            } else {
                located.found.push(cursor.typed);
                located.entries.insert(path.clone(), entry.clone());
            }
        }
        let EntryContent::Directory { content } = &entry.what else { continue };

        // An accented name is followed in all its Unicode forms.
        let accented: Vec<_> = by_name
            .iter()
            .filter(|(name, _)| !name.0.is_ascii())
            .map(|(name, cursors)| (name.clone(), cursors.clone()))
            .collect();
        for (name, cursors) in accented {
            for form in crate::spelling::other_forms(&name) {
                by_name.entry(form).or_default().extend(cursors.iter().cloned());
            }
        }
        let names: Vec<Blob> = by_name.keys().cloned().collect();
        let mut children = entries_named(trees, content, &names).await?;
        // A Windows path may be typed in another case. An exact match takes precedence.
        if ignores_case && children.len() < names.len() {
            let exact = children;
            children = spelling::find_ignoring_case(trees, content.clone(), &names).await?;
            children.extend(exact);
        }

        let omitted_digests = omitted_digests(&entry);
        for (name, cursors) in by_name {
            if let Some(child) = children.remove(&name) {
                pending.push((paths::join(&path, &child.name), child, cursors));
            } else if omitted_digests.contains(&Omissions::digest(&name.0)) {
                located.omitted.extend(cursors.into_iter().map(|cursor| cursor.typed));
            }
        }
    }
    Ok(located)
}

/// The entries of a directory that have one of these sorted names. Only the nodes that can hold one are read.
async fn entries_named(
    trees: &TreeReader,
    directory: &Directory,
    names: &[Blob],
) -> Result<BTreeMap<Blob, Entry>, RepoError> {
    let mut matching = BTreeMap::new();
    let mut pending = vec![(directory.clone(), names)];
    while let Some((branches, names)) = pending.pop() {
        for (index, branch) in branches.iter().enumerate() {
            let names = items_within_node(&branches, index, names, |name| name);
            if names.is_empty() {
                continue;
            }
            match trees.node_names_no_read_ahead(branch).await? {
                Names::Branches(children) => pending.push((children, names)),
                Names::Entries(mut entries) => {
                    entries.retain(|entry| names.binary_search(&entry.name).is_ok());
                    matching.extend(entries.into_iter().map(|entry| (entry.name.clone(), entry)));
                }
            }
        }
    }
    Ok(matching)
}

fn omitted_digests(directory: &Entry) -> BTreeSet<[u8; 8]> {
    match directory.more.read::<Omissions>("omissions", Omissions::TAG) {
        Ok(Some(Omissions::Names(digests))) => digests.into_iter().collect(),
        _ => BTreeSet::new(),
    }
}
