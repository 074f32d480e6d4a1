//! The version of an open directory that the previous round has stored.

use std::collections::BTreeSet;

use protocol::{
    codec::blob::Blob,
    format::tree::{Branch, Directory, Entry, Names},
};

use super::visit::DirectoryVisit;
use crate::backup::parents::cursor::{NextParentName, ParentCursor, ParentLookup};

pub struct EarlierVersion {
    cursor: ParentCursor,
    /// The node that the cursor awaits. A request that the end of a part has cut short is made again.
    awaited_node: Option<Branch>,
    /// Whether the round reads the directory again. Otherwise it only passes through to directories below it.
    pub is_read_again: bool,
    /// Whether the round drops and replaces nothing in it, because it need not settle or has never done so.
    pub only_gains_names: bool,
    /// Whether this is its first revisit.
    pub is_first_revisit: bool,
    pub visit: DirectoryVisit,
    /// The earlier entry of the name being visited. It leaves the snapshot unless the visit takes it.
    pub replaced: Option<ReplacedEntry>,
    /// The names that must stay as they are stored, because their SQLite database does.
    pub frozen_names: BTreeSet<Blob>,
    /// The entries that had been reused from a parent snapshot, and that have left.
    pub displaced_count: u64,
}

/// An entry of the previous round.
pub struct ReplacedEntry {
    pub entry: Entry,
    /// Whether it was reused from a parent snapshot.
    pub was_unchanged: bool,
}

impl ReplacedEntry {
    pub fn new(entry: Entry, parent_entries: &[Entry]) -> Self {
        let is_same = |parent: &Entry| {
            !parent.unsettled && parent.attributes.ctime == entry.attributes.ctime && parent.what == entry.what
        };
        Self { was_unchanged: parent_entries.iter().any(is_same), entry }
    }
}

impl EarlierVersion {
    pub fn new(content: Directory, is_read_again: bool, visit: DirectoryVisit) -> Self {
        Self {
            cursor: ParentCursor::new(vec![content]),
            awaited_node: None,
            is_read_again,
            only_gains_names: false,
            is_first_revisit: !visit.is_complete,
            visit,
            replaced: None,
            frozen_names: BTreeSet::new(),
            displaced_count: 0,
        }
    }

    /// The first name that has not been taken.
    pub fn next_name(&mut self) -> NextParentName {
        if let Some(branch) = &self.awaited_node {
            return NextParentName::NeedsNode(branch.clone());
        }
        let next = self.cursor.next_name_after(&Blob::default());
        if let NextParentName::NeedsNode(branch) = &next {
            self.awaited_node = Some(branch.clone());
        }
        next
    }

    pub fn supply_node(&mut self, names: Names) {
        self.awaited_node = None;
        self.cursor.supply_node(Some(names));
    }

    /// Takes the entry of a name, which must not sort after the last result of [`Self::next_name`].
    pub fn take_entry(&mut self, name: &Blob) -> Option<Entry> {
        match self.cursor.lookup(name) {
            ParentLookup::Found(mut entries) => entries.pop(),
            ParentLookup::NeedsNode(_) => None,
        }
    }

    /// Whether a name stays as the previous round has stored it, or absent if that lacks it.
    pub fn is_frozen(&self, name: &Blob) -> bool {
        !self.is_read_again || self.frozen_names.contains(name)
    }
}
