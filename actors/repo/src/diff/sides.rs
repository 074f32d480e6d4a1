//! Iterates over the same directory in two snapshots, pairing entries by name.

use std::{cmp::Ordering, iter::Peekable, vec::IntoIter};

use protocol::{
    codec::blob::Blob,
    format::{
        list::Cursor,
        tree::{Attributes, Branch, Directory, Entry, Names, What},
    },
};

use super::Difference;
use crate::{error::RepoError, view::trees::TreeReader};

/// One name, on both sides.
#[derive(Debug, Default)]
pub struct Pair {
    pub before: Option<Entry>,
    pub after: Option<Entry>,
}

impl Pair {
    pub fn name(&self) -> Option<&Blob> {
        self.before.as_ref().or(self.after.as_ref()).map(|entry| &entry.name)
    }

    /// The difference between the entries, ignoring the contents of directories.
    pub fn difference(&self) -> Option<Difference> {
        let (before, after) = match (&self.before, &self.after) {
            (Some(before), Some(after)) => (before, after),
            (Some(_), None) => return Some(Difference::Removed),
            (None, Some(_)) => return Some(Difference::Added),
            (None, None) => return None,
        };
        let is_directory = match (&before.what, &after.what) {
            (What::Directory { .. }, What::Directory { .. }) => true,
            (one, other) if std::mem::discriminant(one) != std::mem::discriminant(other) => {
                return Some(Difference::Type);
            }
            (one, other) if one != other => return Some(Difference::Modified),
            _ => false,
        };
        let compared_attributes = |attributes: &Attributes| {
            let Attributes { mode, uid, gid, mtime, .. } = *attributes;
            // A directory's time of modification says no more than that something in it differs.
            (mode, uid, gid, (!is_directory).then_some(mtime))
        };
        let has_same_metadata = compared_attributes(&before.attributes) == compared_attributes(&after.attributes)
            && before.xattrs == after.xattrs;
        (!has_same_metadata).then_some(Difference::Metadata)
    }
}

/// A directory of both snapshots.
pub struct Sides {
    before: Side,
    after: Side,
}

struct Side {
    cursor: Cursor<Branch>,
    ahead: Option<Branch>,
    entries: Peekable<IntoIter<Entry>>,
    last: Option<Blob>,
}

impl Sides {
    pub fn new(before: Directory, after: Directory) -> Self {
        Self { before: Side::new(before), after: Side::new(after) }
    }

    /// The next name that is not known to be the same on both sides.
    pub async fn next(&mut self, trees: &TreeReader) -> Result<Option<Pair>, RepoError> {
        let before = &mut self.before;
        let after = &mut self.after;
        while before.is_between() && after.is_between() && before.ahead().is_some() && before.ahead() == after.ahead() {
            // The same node: nothing in it differs.
            before.ahead = None;
            after.ahead = None;
        }
        before.fill(trees).await?;
        after.fill(trees).await?;
        Ok(match (before.entries.peek(), after.entries.peek()) {
            (Some(first), Some(second)) => Some(match first.name.cmp(&second.name) {
                Ordering::Less => Pair { before: before.take()?, after: None },
                Ordering::Equal => Pair { before: before.take()?, after: after.take()? },
                Ordering::Greater => Pair { before: None, after: after.take()? },
            }),
            (Some(_), None) => Some(Pair { before: before.take()?, after: None }),
            (None, Some(_)) => Some(Pair { before: None, after: after.take()? }),
            (None, None) => None,
        })
    }
}

impl Side {
    fn new(directory: Directory) -> Self {
        let entries = Vec::new().into_iter().peekable();
        Self { cursor: Cursor::new(directory), ahead: None, entries, last: None }
    }

    /// Whether no decoded entry is left, so that the next one must come from another node.
    fn is_between(&mut self) -> bool {
        self.entries.peek().is_none()
    }

    /// The node that comes next.
    fn ahead(&mut self) -> Option<&Branch> {
        if self.ahead.is_none() {
            self.ahead = self.cursor.next();
        }
        self.ahead.as_ref()
    }

    /// Reads the next node if there is no entry at hand.
    async fn fill(&mut self, trees: &TreeReader) -> Result<(), RepoError> {
        while self.is_between() {
            let Some(branch) = self.ahead.take().or_else(|| self.cursor.next()) else { return Ok(()) };
            match trees.names_alone(&branch).await? {
                Names::Entries(entries) => self.entries = entries.into_iter().peekable(),
                Names::Branches(branches) => self.cursor.enter(branches),
            }
        }
        Ok(())
    }

    fn take(&mut self) -> Result<Option<Entry>, RepoError> {
        let entry = self.entries.next();
        if let Some(entry) = &entry {
            if self.last.as_ref().is_some_and(|last| *last >= entry.name) {
                return Err(RepoError::corrupt("a directory's entries are out of order"));
            }
            self.last = Some(entry.name.clone());
        }
        Ok(entry)
    }
}
