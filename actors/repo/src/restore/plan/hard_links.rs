//! Tracks groups of hard links to files, symbolic links, pipes and devices.
//!
//! Invariant: a group is dropped after its last link, and the table is bounded in bytes. Links that do not fit are
//! restored as separate files, and counted.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use env::files::Directory;
use protocol::{
    codec,
    format::tree::{Attributes, What},
    limits,
    path::{Path, PathBuf},
};

use crate::restore::target::destination::{Destination, Identity};

/// The first entry of a hard link group, to which later entries are linked.
pub struct First(Mutex<Known>);

struct Known {
    path: PathBuf,
    /// Its parent directory and identity. `None` unless it has been restored.
    there: Option<(Arc<dyn Directory>, Identity)>,
}

impl First {
    fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Known { path: path.into(), there: None })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The path for error messages.
    pub fn path(&self) -> PathBuf {
        self.known().path.clone()
    }

    /// Records the entry to which later entries are linked.
    pub fn is(&self, destination: &Destination, identity: Identity) {
        *self.known() =
            Known { path: destination.path.clone(), there: Some((destination.directory.clone(), identity)) };
    }

    /// The location and identity of the group's first entry, or `None` if that has not been restored.
    pub fn there(&self) -> Option<(Destination, Identity)> {
        let state = self.known();
        let (directory, identity) = state.there.as_ref()?;
        Some((Destination { directory: directory.clone(), path: state.path.clone() }, *identity))
    }
}

/// The role of an entry in its hard link group.
pub enum LinkRelation {
    /// It has no other links, or they are not tracked.
    Alone,
    /// This is the first name of the file.
    First(Arc<First>),
    /// It is a hard link to this earlier entry.
    Further(Arc<First>),
}

/// The hard link groups that still expect links.
#[derive(Default)]
pub struct HardLinks {
    /// Keyed by volume, inode and a hash of content and owner. The hash separates links whose file changed during the
    /// backup, and files that reused an inode number.
    groups: BTreeMap<(u32, u64, [u8; 16]), Group>,
    bytes: usize,
    /// The number of links that were not tracked because of the memory limit.
    pub parted: u64,
}

struct Group {
    first: Arc<First>,
    /// The number of links not yet seen.
    left: u64,
    bytes: usize,
}

/// The memory used by a group, excluding its path.
const GROUP_BYTES: usize = 240;

impl HardLinks {
    /// Adds `path` to its hard link group and returns its role.
    pub fn relate(&mut self, path: &Path, attributes: &Attributes, what: &What) -> LinkRelation {
        if attributes.links < 2 {
            return LinkRelation::Alone;
        }

        let Attributes { uid, gid, .. } = attributes;
        let mut hash = [0; 16];
        blake3::Hasher::new().update(&codec::encode(&(what, uid, gid))).finalize_xof().fill(&mut hash);
        let key = (attributes.volume, attributes.inode, hash);

        match self.groups.get_mut(&key) {
            Some(group) => {
                let source = group.first.clone();
                group.left = group.left.saturating_sub(1);
                if group.left == 0
                    && let Some(group) = self.groups.remove(&key)
                {
                    self.bytes -= group.bytes;
                }
                LinkRelation::Further(source)
            }
            None => {
                let memory_bytes = GROUP_BYTES + path.as_os_str().len();
                if self.bytes + memory_bytes > limits::RESTORE_LINKS_BYTES_MAX {
                    self.parted += 1;
                    return LinkRelation::Alone;
                }
                self.bytes += memory_bytes;
                let source = First::new(path);
                self.groups
                    .insert(key, Group { first: source.clone(), left: attributes.links - 1, bytes: memory_bytes });
                LinkRelation::First(source)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_forgotten_with_its_last_name() {
        let attributes = Attributes { inode: 7, links: 3, ..Attributes::default() };
        let mut links = HardLinks::default();
        let name = |links: &mut HardLinks, path: &str| links.relate(path.as_ref(), &attributes, &What::Fifo);
        assert!(matches!(name(&mut links, "/a"), LinkRelation::First(first) if first.path() == Path::new("/a")));
        for further in ["/b", "/c"] {
            assert!(
                matches!(name(&mut links, further), LinkRelation::Further(first) if first.path() == Path::new("/a"))
            );
        }
        assert!(links.groups.is_empty() && links.bytes == 0);
    }

    #[test]
    fn link_table_stays_within_its_memory_limit() {
        let mut links = HardLinks::default();
        let path = |number: usize| format!("/{}{number:06}", "x".repeat(3993));
        let room = limits::RESTORE_LINKS_BYTES_MAX / (GROUP_BYTES + 4000);
        for number in 0..room + 2 {
            let attributes = Attributes { inode: number as u64, links: 2, ..Attributes::default() };
            let relation = links.relate(path(number).as_ref(), &attributes, &What::Fifo);
            assert_eq!(matches!(relation, LinkRelation::First(_)), number < room, "{number} of {room}");
        }
        assert_eq!(links.parted, 2);
    }

    #[test]
    fn names_are_joined_with_those_that_have_the_same_content() {
        let attributes = Attributes { inode: 7, links: 4, ..Attributes::default() };
        let mut links = HardLinks::default();
        let mut name = |path: &str, what| match links.relate(path.as_ref(), &attributes, &what) {
            LinkRelation::Further(first) => Some(first.path()),
            _ => None,
        };
        assert_eq!([name("/a", What::Fifo), name("/b", What::Socket)], [None, None]);
        assert_eq!([name("/c", What::Socket), name("/d", What::Fifo)], [Some("/b".into()), Some("/a".into())]);
    }

    #[test]
    fn entries_with_different_owners_are_not_linked() {
        let mut links = HardLinks::default();
        let mut joined = |uid, gid| {
            let attributes = Attributes { inode: 7, links: 9, uid, gid, ..Attributes::default() };
            matches!(links.relate("/f".as_ref(), &attributes, &What::Fifo), LinkRelation::Further(_))
        };
        assert!(!joined(1000, 1000) && joined(1000, 1000));
        assert!(!joined(0, 1000) && !joined(1000, 0));
    }
}
