//! Iterates over the same directory in two snapshots, pairing entries by name.

use std::{cmp::Ordering, iter::Peekable, vec::IntoIter};

use protocol::{
    codec::blob::Blob,
    format::{
        list::ListCursor,
        tree::{Branch, Directory, Entry, EntryAttributes, EntryContent, Names, Xattr},
    },
    time::FileTime,
};

use super::ChangeKind;
use crate::{error::RepoError, view::trees::TreeReader};

/// One name, on both sides.
#[derive(Debug, Default)]
pub struct EntryPair {
    pub before: Option<Entry>,
    pub after: Option<Entry>,
}

impl EntryPair {
    pub fn name(&self) -> Option<&Blob> {
        self.before.as_ref().or(self.after.as_ref()).map(|entry| &entry.name)
    }

    /// The difference between the entries, ignoring the contents of directories.
    pub fn change_kind(&self) -> Option<ChangeKind> {
        let (before, after) = match (&self.before, &self.after) {
            (Some(before), Some(after)) => (before, after),
            (Some(_), None) => return Some(ChangeKind::Removed),
            (None, Some(_)) => return Some(ChangeKind::Added),
            (None, None) => return None,
        };
        match (&before.what, &after.what) {
            (EntryContent::Directory { .. }, EntryContent::Directory { .. }) => {}
            (one, other) if std::mem::discriminant(one) != std::mem::discriminant(other) => {
                return Some(ChangeKind::Type);
            }
            (one, other) if one != other => return Some(ChangeKind::Modified),
            _ => {}
        }
        (compared_attributes(before) != compared_attributes(after)).then_some(ChangeKind::Metadata)
    }
}

/// The attributes whose change counts as a change of metadata.
pub fn compared_attributes(entry: &Entry) -> ([u32; 3], Option<FileTime>, &[Xattr]) {
    let EntryAttributes { mode, uid, gid, mtime, .. } = entry.attributes;
    // A directory's time of modification says no more than that something in it differs.
    let is_directory = matches!(entry.what, EntryContent::Directory { .. });
    ([mode, uid, gid], (!is_directory).then_some(mtime), &entry.xattrs)
}

/// A directory of both snapshots.
pub struct DirectoryPair {
    before: DirectoryCursor,
    after: DirectoryCursor,
}

struct DirectoryCursor {
    cursor: ListCursor<Branch>,
    peeked_branch: Option<Branch>,
    entries: Peekable<IntoIter<Entry>>,
    last_name: Option<Blob>,
}

impl DirectoryPair {
    pub fn new(before: Directory, after: Directory) -> Self {
        Self { before: DirectoryCursor::new(before), after: DirectoryCursor::new(after) }
    }

    /// Merges the two sorted listings, and returns the entries of the next name, or `None` at the end. Nodes that both
    /// sides share are skipped, but the two entries of a pair may still be equal.
    pub async fn next_pair(&mut self, trees: &TreeReader) -> Result<Option<EntryPair>, RepoError> {
        let before = &mut self.before;
        let after = &mut self.after;
        while before.is_between_nodes()
            && after.is_between_nodes()
            && before.peek_branch().is_some()
            && before.peek_branch() == after.peek_branch()
        {
            // Both sides have the same node, so nothing in it differs and it need not be read.
            before.peeked_branch = None;
            after.peeked_branch = None;
        }
        before.load_entries(trees).await?;
        after.load_entries(trees).await?;
        Ok(match (before.entries.peek(), after.entries.peek()) {
            (Some(first), Some(second)) => Some(match first.name.cmp(&second.name) {
                Ordering::Less => EntryPair { before: before.take_entry()?, after: None },
                Ordering::Equal => EntryPair { before: before.take_entry()?, after: after.take_entry()? },
                Ordering::Greater => EntryPair { before: None, after: after.take_entry()? },
            }),
            (Some(_), None) => Some(EntryPair { before: before.take_entry()?, after: None }),
            (None, Some(_)) => Some(EntryPair { before: None, after: after.take_entry()? }),
            (None, None) => None,
        })
    }
}

impl DirectoryCursor {
    fn new(directory: Directory) -> Self {
        let entries = Vec::new().into_iter().peekable();
        Self { cursor: ListCursor::new(directory), peeked_branch: None, entries, last_name: None }
    }

    /// Whether no decoded entry is left, so that the next one must come from another node.
    fn is_between_nodes(&mut self) -> bool {
        self.entries.peek().is_none()
    }

    /// The node that comes next.
    fn peek_branch(&mut self) -> Option<&Branch> {
        if self.peeked_branch.is_none() {
            self.peeked_branch = self.cursor.next();
        }
        self.peeked_branch.as_ref()
    }

    /// Reads the next node if there is no entry at hand.
    async fn load_entries(&mut self, trees: &TreeReader) -> Result<(), RepoError> {
        while self.is_between_nodes() {
            let Some(branch) = self.peeked_branch.take().or_else(|| self.cursor.next()) else { return Ok(()) };
            match trees.node_names_no_read_ahead(&branch).await? {
                Names::Entries(entries) => self.entries = entries.into_iter().peekable(),
                Names::Branches(branches) => self.cursor.enter(branches),
            }
        }
        Ok(())
    }

    fn take_entry(&mut self) -> Result<Option<Entry>, RepoError> {
        let entry = self.entries.next();
        if let Some(entry) = &entry {
            if self.last_name.as_ref().is_some_and(|last| *last >= entry.name) {
                return Err(RepoError::corrupt("a directory's entries are out of order"));
            }
            self.last_name = Some(entry.name.clone());
        }
        Ok(entry)
    }
}
