//! Judges whether a round has stored a group of directories as they were at one moment.

use std::collections::BTreeMap;

use super::{
    tree::{DirectoryId, WalkedTree},
    visit::WritePattern,
};

/// More active subdirectories than this are taken for those of different users or programs.
const RELATED_SIBLINGS_MAX: usize = 8;

/// The changes to some directories in one round. A change is late if it came after the start of the round and before
/// the walk had read its entry.
#[derive(Debug, Clone, Copy, Default)]
pub struct Activity {
    pub directories: u32,
    /// A listed name was gone before it was read.
    pub has_lost_name: bool,
    pub has_late_names: bool,
    pub has_late_removal: bool,
    /// A file that the previous round has too changed late, or is stale. Logs count only where names are lost.
    pub has_late_file: bool,
    /// Names came or went between the listing and the verification.
    pub has_changed_names: bool,
    /// A file changed between its reading and the verification.
    pub has_changed_file: bool,
    pub has_torn_file: bool,
    /// See `EntryReading::is_stale`. Logs and databases do not count.
    pub has_stale_file: bool,
    /// See `EntryReading::is_outdated`.
    pub has_outdated_file: bool,
    /// The files that changed late or after their reading.
    pub appended_files: u32,
    pub rewritten_files: u32,
    pub self_consistent_files: u32,
}

impl Activity {
    pub fn count_busy_file(&mut self, pattern: WritePattern) {
        match pattern {
            WritePattern::Appended => self.appended_files += 1,
            WritePattern::Rewritten => self.rewritten_files += 1,
            WritePattern::SelfConsistent => self.self_consistent_files += 1,
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.directories += other.directories;
        self.has_lost_name |= other.has_lost_name;
        self.has_late_names |= other.has_late_names;
        self.has_late_removal |= other.has_late_removal;
        self.has_late_file |= other.has_late_file;
        self.has_changed_names |= other.has_changed_names;
        self.has_changed_file |= other.has_changed_file;
        self.has_torn_file |= other.has_torn_file;
        self.has_stale_file |= other.has_stale_file;
        self.has_outdated_file |= other.has_outdated_file;
        self.appended_files += other.appended_files;
        self.rewritten_files += other.rewritten_files;
        self.self_consistent_files += other.self_consistent_files;
    }

    fn has_quiet_names(&self) -> bool {
        !self.has_lost_name && !self.has_late_names && !self.has_changed_names
    }

    /// Whether data may have left a file: anything has changed besides logs and files that are consistent by themselves.
    pub fn may_have_moved_data(&self) -> bool {
        !self.has_quiet_names() || self.rewritten_files > 0
    }

    /// Whether the stored state is one that the directories had, except for the lengths of logs. That holds if nothing
    /// has changed since it was read, or if only logs or a single file have changed in the whole round.
    pub fn is_one_moment(&self) -> bool {
        if self.has_lost_name || self.has_changed_names || self.has_stale_file || self.has_outdated_file {
            return false;
        }
        let files_besides_logs = self.rewritten_files + self.self_consistent_files;
        let is_simple = files_besides_logs == 0 || files_besides_logs + self.appended_files == 1;
        !self.has_changed_file || self.has_quiet_names() && is_simple
    }

    /// Whether no data can have slipped past the walk, although the directories never pause. Either they have only
    /// gained files since the round began, or their names are quiet and at most one file is rewritten.
    pub fn is_lossless(&self) -> bool {
        // A single listing is one moment by itself.
        let has_kept_names = !self.has_late_removal || self.directories == 1;
        let has_only_gained = !self.has_lost_name && !self.has_late_file && has_kept_names;
        let has_one_writer = self.has_quiet_names() && self.rewritten_files <= 1;
        self.is_one_moment() || !self.has_outdated_file && (has_only_gained || has_one_writer)
    }
}

/// Divides active directories into those that probably belong to one program: a directory with its active parent, and
/// a few siblings with each other.
pub fn neighbourhoods(tree: &WalkedTree, active: &[DirectoryId]) -> Vec<Vec<DirectoryId>> {
    let mut active_children: BTreeMap<DirectoryId, usize> = BTreeMap::new();
    for id in active.iter().filter(|id| **id != DirectoryId::ROOT) {
        *active_children.entry(tree.get(*id).parent).or_default() += 1;
    }
    let joins_parent = |id: DirectoryId| {
        id != DirectoryId::ROOT
            && active.binary_search(&id).is_ok()
            && active_children.get(&tree.get(id).parent).is_some_and(|count| *count <= RELATED_SIBLINGS_MAX)
    };

    let mut groups: BTreeMap<DirectoryId, Vec<DirectoryId>> = BTreeMap::new();
    for id in active {
        let top = tree.ancestors(*id).find(|ancestor| !joins_parent(*ancestor)).unwrap_or_default();
        groups.entry(top).or_default().push(*id);
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use protocol::codec::blob::Blob;

    use super::*;

    #[test]
    fn each_mailbox_of_a_server_is_a_neighbourhood() {
        let mut tree = WalkedTree::new();
        let mut add = |path: String| {
            let names = path.split('/').map(|name| Blob(name.into()));
            names.fold(DirectoryId::ROOT, |parent, name| tree.child_or_add(parent, &name))
        };
        let mut mailboxes: Vec<Vec<DirectoryId>> = (0..=RELATED_SIBLINGS_MAX)
            .map(|user| ["", "/cur", "/new"].map(|folder| add(format!("mail/{user}{folder}"))).to_vec())
            .collect();
        mailboxes.push(["queue/active", "queue/incoming"].map(|path| add(path.into())).to_vec());
        assert_eq!(neighbourhoods(&tree, &mailboxes.concat()), mailboxes);
    }
}
