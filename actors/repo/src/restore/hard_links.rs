//! Tracks groups of hard links to files, symbolic links, pipes and devices.
//!
//! Invariant: a group is forgotten when its last name was seen, and what is
//! remembered is bounded in bytes; names beyond that are restored as things of
//! their own, and counted.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use env::files::Directory;
use protocol::{
    codec,
    format::tree::{Attributes, What},
    limits,
};

use super::destination::{Destination, Identity};

/// The first name of something that has several, for those that follow.
pub struct First(Mutex<Known>);

struct Known {
    path: PathBuf,
    /// The directory that it is in, and what it is. None: it is not there, or not yet.
    there: Option<(Arc<dyn Directory>, Identity)>,
}

impl First {
    fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Known { path: path.into(), there: None })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its path, for people.
    pub fn path(&self) -> PathBuf {
        self.known().path.clone()
    }

    /// This is what further names are to be names of.
    pub fn is(&self, place: &Destination, identity: Identity) {
        *self.known() = Known { path: place.path.clone(), there: Some((place.directory.clone(), identity)) };
    }

    /// Where it is, and what.
    pub fn there(&self) -> Option<(Destination, Identity)> {
        let known = self.known();
        let (directory, identity) = known.there.as_ref()?;
        Some((Destination { directory: directory.clone(), path: known.path.clone() }, *identity))
    }
}

/// What a name is to the others of the same thing.
pub enum Relation {
    /// It has no others, as far as is known.
    Alone,
    /// It is the first.
    First(Arc<First>),
    /// It is a further name of this.
    Further(Arc<First>),
}

/// The first names of things that have several.
#[derive(Default)]
pub struct Links {
    /// By volume, inode, and what it is and whose: one that changed between its names while it was
    /// backed up is two things. So are two that had the same number one after the other.
    groups: BTreeMap<(u32, u64, [u8; 16]), Group>,
    bytes: usize,
    /// Names that were not joined with their others, for want of memory.
    pub parted: u64,
}

struct Group {
    first: Arc<First>,
    /// Names that are still to come.
    left: u64,
    bytes: usize,
}

/// What a group takes beside its path.
const GROUP_BYTES: usize = 240;

impl Links {
    /// What `path` is to the other names of the same thing.
    pub fn relate(&mut self, path: &Path, attributes: &Attributes, what: &What) -> Relation {
        if attributes.links < 2 {
            return Relation::Alone;
        }
        let Attributes { uid, gid, .. } = attributes;
        let mut hash = [0; 16];
        blake3::Hasher::new().update(&codec::encode(&(what, uid, gid))).finalize_xof().fill(&mut hash);
        let key = (attributes.volume, attributes.inode, hash);
        match self.groups.get_mut(&key) {
            Some(group) => {
                let first = group.first.clone();
                group.left = group.left.saturating_sub(1);
                if group.left == 0
                    && let Some(group) = self.groups.remove(&key)
                {
                    self.bytes -= group.bytes;
                }
                Relation::Further(first)
            }
            None => {
                let bytes = GROUP_BYTES + path.as_os_str().len();
                if self.bytes + bytes > limits::RESTORE_LINKS_BYTES_MAX {
                    self.parted += 1;
                    return Relation::Alone;
                }
                self.bytes += bytes;
                let first = First::new(path);
                self.groups.insert(key, Group { first: first.clone(), left: attributes.links - 1, bytes });
                Relation::First(first)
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
        let mut links = Links::default();
        let name = |links: &mut Links, path: &str| links.relate(path.as_ref(), &attributes, &What::Fifo);
        assert!(matches!(name(&mut links, "/a"), Relation::First(first) if first.path() == Path::new("/a")));
        for further in ["/b", "/c"] {
            assert!(matches!(name(&mut links, further), Relation::Further(first) if first.path() == Path::new("/a")));
        }
        assert!(links.groups.is_empty() && links.bytes == 0);
    }

    #[test]
    fn what_is_remembered_stays_within_the_bound() {
        let mut links = Links::default();
        let path = |number: usize| format!("/{}{number:06}", "x".repeat(3993));
        let room = limits::RESTORE_LINKS_BYTES_MAX / (GROUP_BYTES + 4000);
        for number in 0..room + 2 {
            let attributes = Attributes { inode: number as u64, links: 2, ..Attributes::default() };
            let relation = links.relate(path(number).as_ref(), &attributes, &What::Fifo);
            assert_eq!(matches!(relation, Relation::First(_)), number < room, "{number} of {room}");
        }
        assert_eq!(links.parted, 2);
    }

    #[test]
    fn names_are_joined_with_those_that_have_the_same_content() {
        let attributes = Attributes { inode: 7, links: 4, ..Attributes::default() };
        let mut links = Links::default();
        let mut name = |path: &str, what| match links.relate(path.as_ref(), &attributes, &what) {
            Relation::Further(first) => Some(first.path()),
            _ => None,
        };
        assert_eq!([name("/a", What::Fifo), name("/b", What::Socket)], [None, None]);
        assert_eq!([name("/c", What::Socket), name("/d", What::Fifo)], [Some("/b".into()), Some("/a".into())]);
    }

    #[test]
    fn what_belongs_to_somebody_else_is_no_further_name() {
        let mut links = Links::default();
        let mut joined = |uid, gid| {
            let attributes = Attributes { inode: 7, links: 9, uid, gid, ..Attributes::default() };
            matches!(links.relate("/f".as_ref(), &attributes, &What::Fifo), Relation::Further(_))
        };
        assert!(!joined(1000, 1000) && joined(1000, 1000));
        assert!(!joined(0, 1000) && !joined(1000, 0));
    }
}
