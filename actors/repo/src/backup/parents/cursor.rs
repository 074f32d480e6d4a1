//! A cursor over one directory of the parent snapshots, read in step with the walk.
//!
//! Names are asked for in ascending order, so each node is read once. Reading is
//! asynchronous and the walk is not: a lookup says what it needs, and is made
//! again once that was supplied.
//!
//! There are two parents while a long backup is under way: its last partial
//! snapshot, and the complete one before it.

use std::iter::Peekable;

use protocol::{
    codec::blob::Blob,
    format::{
        list::ListCursor,
        tree::{Branch, Directory, Entry, Names},
    },
};

/// The result of a lookup in one parent.
#[derive(Debug)]
enum SingleParentLookup {
    /// The parent's entry of this name.
    Found(Box<Entry>),
    /// The parent has no such name.
    Absent,
    /// This must be supplied first.
    NeedsNode(Branch),
}

/// The result of a lookup in all parents.
#[derive(Debug)]
pub enum ParentLookup {
    /// Their entries of this name, the newest parent's first.
    Found(Vec<Entry>),
    /// This must be supplied first.
    NeedsNode(Branch),
}

/// The next name that any parent has.
#[derive(Debug)]
pub enum NextParentName {
    /// The name. Looking it up needs no further node.
    Name(Blob),
    /// The parents have no further name.
    End,
    /// This must be supplied first.
    NeedsNode(Branch),
}

/// The same directory in each of the parents, the newest first; none if it is new.
pub struct ParentCursor {
    /// Each with the entry of the name that is looked for, once its lookup is done.
    directories: Vec<(ParentDirectory, Option<Option<Entry>>)>,
    /// Whether the oldest of them had the name that was last looked up.
    last_name_is_in_oldest: bool,
}

impl ParentCursor {
    pub fn new(mut directories: Vec<Directory>) -> Self {
        // Identical directories need to be read only once.
        directories.dedup();
        let cursors = directories.into_iter().map(|directory| (ParentDirectory::new(directory), None));
        Self { directories: cursors.collect(), last_name_is_in_oldest: false }
    }

    /// Looks up a name, which must sort after all earlier ones, in each parent snapshot. After `NeedsNode`, the caller
    /// supplies that node and calls again.
    pub fn lookup(&mut self, name: &Blob) -> ParentLookup {
        // A result is `None` until that parent has answered, and `Some(None)` if it lacks the name.
        for (directory, lookup_result) in
            self.directories.iter_mut().filter(|(_, lookup_result)| lookup_result.is_none())
        {
            *lookup_result = Some(match directory.lookup(name) {
                SingleParentLookup::Found(entry) => Some(*entry),
                SingleParentLookup::Absent => None,
                SingleParentLookup::NeedsNode(branch) => return ParentLookup::NeedsNode(branch),
            });
        }
        self.last_name_is_in_oldest = matches!(self.directories.last(), Some((_, Some(Some(_)))));
        ParentLookup::Found(
            self.directories.iter_mut().filter_map(|(_, lookup_result)| lookup_result.take().flatten()).collect(),
        )
    }

    /// The entry that can stand in for an unreadable one, among those that the last lookup has found. It is always from
    /// the oldest parent, because a partial snapshot may end between a database and its journal.
    pub fn entry_of_oldest<'a>(&self, parent_entries: &'a [Entry]) -> Option<&'a Entry> {
        if self.last_name_is_in_oldest { parent_entries.last() } else { None }
    }

    /// The entries of the oldest parent's directory, as far as its nodes have been read.
    pub fn oldest_entries_read(&self) -> u64 {
        self.directories.last().map_or(0, |(directory, _)| directory.entries_read)
    }

    /// Finds the first name after `last_name` that any parent snapshot has and that has not been looked up yet. After
    /// `NeedsNode`, the caller supplies that node and calls again.
    pub fn next_name_after(&mut self, last_name: &Blob) -> NextParentName {
        for (directory, lookup_result) in
            self.directories.iter_mut().filter(|(_, lookup_result)| lookup_result.is_none())
        {
            if let Some(branch) = directory.skip_through(last_name) {
                return NextParentName::NeedsNode(branch);
            }
            // This marks the parent as done, so that a supplied node goes to the one that asked.
            *lookup_result = Some(None);
        }
        for (_, lookup_result) in &mut self.directories {
            *lookup_result = None;
        }
        let names = self.directories.iter_mut().filter_map(|(directory, _)| Some(&directory.entries.peek()?.name));
        names.min().cloned().map_or(NextParentName::End, NextParentName::Name)
    }

    /// Supplies the node that the last lookup requested. `names` is `None` if that node is unreadable.
    pub fn supply_node(&mut self, names: Option<Names>) {
        if let Some((directory, _)) = self.directories.iter_mut().find(|(_, lookup_result)| lookup_result.is_none()) {
            directory.supply_node(names);
        }
    }
}

/// One directory of one parent.
struct ParentDirectory {
    branches: ListCursor<Branch>,
    entries: Peekable<std::vec::IntoIter<Entry>>,
    entries_read: u64,
    has_ended: bool,
}

impl ParentDirectory {
    fn new(directory: Directory) -> Self {
        Self {
            branches: ListCursor::new(directory),
            entries: Vec::new().into_iter().peekable(),
            entries_read: 0,
            has_ended: false,
        }
    }

    /// Looks up a name, which must sort after all earlier ones.
    fn lookup(&mut self, name: &Blob) -> SingleParentLookup {
        while self.entries.next_if(|entry| entry.name < *name).is_some() {}
        if self.entries.peek().is_some() {
            let matching_entry = self.entries.next_if(|entry| entry.name == *name);
            return matching_entry
                .map_or(SingleParentLookup::Absent, |entry| SingleParentLookup::Found(Box::new(entry)));
        }
        if self.has_ended {
            return SingleParentLookup::Absent;
        }
        let next_branch = self.branches.next();
        self.has_ended = next_branch.is_none();
        next_branch.map_or(SingleParentLookup::Absent, SingleParentLookup::NeedsNode)
    }

    /// Skips the entries up to and including `last_name`. Returns a node if the next entry is in that.
    fn skip_through(&mut self, last_name: &Blob) -> Option<Branch> {
        while self.entries.next_if(|entry| entry.name <= *last_name).is_some() {}
        if self.entries.peek().is_some() || self.has_ended {
            return None;
        }
        let next_branch = self.branches.next();
        self.has_ended = next_branch.is_none();
        next_branch
    }

    /// Supplies a node's content. If it is unreadable (`None`), all remaining names count as absent.
    fn supply_node(&mut self, names: Option<Names>) {
        match names {
            Some(Names::Entries(entries)) => {
                self.entries_read += entries.len() as u64;
                self.entries = entries.into_iter().peekable();
            }
            Some(Names::Branches(branches)) => self.branches.enter(branches),
            None => self.has_ended = true,
        }
    }
}
