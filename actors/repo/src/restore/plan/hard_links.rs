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
    format::tree::{EntryAttributes, EntryContent},
    limits,
    path::{Path, PathBuf},
};

use crate::restore::target::destination::{EntryDestination, InodeIdentity};

/// The first entry of a hard link group, to which later entries are linked.
pub struct LinkSource(Mutex<LinkSourceState>);

struct LinkSourceState {
    path: PathBuf,
    /// Its parent directory and identity. `None` unless it has been restored.
    restored: Option<(Arc<dyn Directory>, InodeIdentity)>,
}

impl LinkSource {
    fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self(Mutex::new(LinkSourceState { path: path.into(), restored: None })))
    }

    fn state(&self) -> MutexGuard<'_, LinkSourceState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The path for error messages.
    pub fn path(&self) -> PathBuf {
        self.state().path.clone()
    }

    /// Records the entry to which later entries are linked.
    pub fn record_restored(&self, destination: &EntryDestination, identity: InodeIdentity) {
        *self.state() = LinkSourceState {
            path: destination.path.clone(),
            restored: Some((destination.directory.clone(), identity)),
        };
    }

    /// Records that a dry run would replace the entry, so that its present hard links would not be links to it.
    pub fn record_replaced(&self) {
        self.state().restored = None;
    }

    /// The location and identity of the group's first entry, or `None` if that has not been restored.
    pub fn restored_entry(&self) -> Option<(EntryDestination, InodeIdentity)> {
        let state = self.state();
        let (directory, identity) = state.restored.as_ref()?;
        Some((EntryDestination { directory: directory.clone(), path: state.path.clone() }, *identity))
    }
}

/// The role of an entry in its hard link group.
pub enum LinkRelation {
    /// It has no other links, or they are not tracked.
    Unlinked,
    /// This is the first name of the file.
    FirstName(Arc<LinkSource>),
    /// It is a hard link to this earlier entry.
    FurtherName(Arc<LinkSource>),
}

/// The hard link groups that still expect links.
#[derive(Default)]
pub struct HardLinks {
    /// Keyed by volume, inode and a hash of content and owner. The hash separates links whose file changed during the
    /// backup, and files that reused an inode number.
    groups: BTreeMap<(u32, u64, [u8; 16]), HardLinkGroup>,
    memory_bytes: usize,
    /// The number of links that were not tracked because of the memory limit.
    pub untracked_count: u64,
}

struct HardLinkGroup {
    source: Arc<LinkSource>,
    links_remaining: u64,
    memory_bytes: usize,
}

/// The memory used by a group, excluding its path.
const GROUP_BYTES: usize = 240;

impl HardLinks {
    /// Adds `path` to its hard link group, and returns whether it is the first name, a link to an earlier one, or a
    /// separate file. If the table of groups is full, it becomes a separate file and is counted.
    pub fn relate(&mut self, path: &Path, attributes: &EntryAttributes, what: &EntryContent) -> LinkRelation {
        if attributes.links < 2 {
            return LinkRelation::Unlinked;
        }

        let EntryAttributes { uid, gid, .. } = attributes;
        // The hash separates files that reused an inode number, and links whose file changed during the backup.
        let mut hash = [0; 16];
        blake3::Hasher::new().update(&codec::encode(&(what, uid, gid))).finalize_xof().fill(&mut hash);
        let key = (attributes.volume, attributes.inode, hash);

        match self.groups.get_mut(&key) {
            Some(group) => {
                let source = group.source.clone();
                group.links_remaining = group.links_remaining.saturating_sub(1);
                if group.links_remaining == 0
                    && let Some(group) = self.groups.remove(&key)
                {
                    self.memory_bytes -= group.memory_bytes;
                }
                LinkRelation::FurtherName(source)
            }
            None => {
                let memory_bytes = GROUP_BYTES + path.as_os_str().len();
                if self.memory_bytes + memory_bytes > limits::RESTORE_LINKS_BYTES_MAX {
                    self.untracked_count += 1;
                    return LinkRelation::Unlinked;
                }
                self.memory_bytes += memory_bytes;
                let source = LinkSource::new(path);
                self.groups.insert(
                    key,
                    HardLinkGroup { source: source.clone(), links_remaining: attributes.links - 1, memory_bytes },
                );
                LinkRelation::FirstName(source)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_forgotten_with_its_last_name() {
        let attributes = EntryAttributes { inode: 7, links: 3, ..EntryAttributes::default() };
        let mut links = HardLinks::default();
        let name = |links: &mut HardLinks, path: &str| links.relate(path.as_ref(), &attributes, &EntryContent::Fifo);
        assert!(matches!(name(&mut links, "/a"), LinkRelation::FirstName(first) if first.path() == Path::new("/a")));
        for further in ["/b", "/c"] {
            assert!(
                matches!(name(&mut links, further), LinkRelation::FurtherName(first) if first.path() == Path::new("/a"))
            );
        }
        assert!(links.groups.is_empty() && links.memory_bytes == 0);
    }

    #[test]
    fn link_table_stays_within_its_memory_limit() {
        let mut links = HardLinks::default();
        let path = |number: usize| format!("/{}{number:06}", "x".repeat(3993));
        let room = limits::RESTORE_LINKS_BYTES_MAX / (GROUP_BYTES + 4000);
        for number in 0..room + 2 {
            let attributes = EntryAttributes { inode: number as u64, links: 2, ..EntryAttributes::default() };
            let relation = links.relate(path(number).as_ref(), &attributes, &EntryContent::Fifo);
            assert_eq!(matches!(relation, LinkRelation::FirstName(_)), number < room, "{number} of {room}");
        }
        assert_eq!(links.untracked_count, 2);
    }

    #[test]
    fn names_are_joined_with_those_that_have_the_same_content() {
        let attributes = EntryAttributes { inode: 7, links: 4, ..EntryAttributes::default() };
        let mut links = HardLinks::default();
        let mut name = |path: &str, what| match links.relate(path.as_ref(), &attributes, &what) {
            LinkRelation::FurtherName(first) => Some(first.path()),
            _ => None,
        };
        assert_eq!([name("/a", EntryContent::Fifo), name("/b", EntryContent::Socket)], [None, None]);
        assert_eq!(
            [name("/c", EntryContent::Socket), name("/d", EntryContent::Fifo)],
            [Some("/b".into()), Some("/a".into())]
        );
    }

    #[test]
    fn entries_with_different_owners_are_not_linked() {
        let mut links = HardLinks::default();
        let mut joined = |uid, gid| {
            let attributes = EntryAttributes { inode: 7, links: 9, uid, gid, ..EntryAttributes::default() };
            matches!(links.relate("/f".as_ref(), &attributes, &EntryContent::Fifo), LinkRelation::FurtherName(_))
        };
        assert!(!joined(1000, 1000) && joined(1000, 1000));
        assert!(!joined(0, 1000) && !joined(1000, 0));
    }
}
