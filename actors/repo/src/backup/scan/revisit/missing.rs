//! The entries that are older than the backup, that an earlier round has stored, and that have lost their names since.
//! Each was deleted, or has moved to a directory that the walk had read by then.

use std::collections::{BTreeMap, BTreeSet};

use env::files::{FileTime, Kind, Metadata};
use protocol::format::tree::{Entry, EntryContent};

use super::tree::digest;

/// The searches for an entry that has moved more than once, and so may move again during a search.
const SEARCHES_FOR_RESTLESS: u8 = 5;
/// The number of identities that are remembered, in about 30 MB.
const IDENTITIES_MAX: usize = 1 << 20;

/// The digests that an entry keeps when it moves: of its inode, and for a move to another file system of its length
/// and modification time.
#[derive(Clone, Copy)]
pub struct Identity([u64; 2]);

impl Identity {
    fn new(inode: u64, birth: Option<FileTime>, file: Option<(u64, FileTime)>) -> Self {
        let by_inode = digest((inode, birth.map(|birth| (birth.secs, birth.nanos))));
        Self([by_inode, file.map_or(by_inode, |(len, mtime)| digest((len, mtime.secs, mtime.nanos)))])
    }

    pub fn of_entry(entry: &Entry) -> Self {
        let len = if let EntryContent::File { len, .. } = entry.what { Some(len) } else { None };
        Self::new(entry.attributes.inode, entry.attributes.birth, len.map(|len| (len, entry.attributes.mtime)))
    }

    pub fn of_metadata(metadata: &Metadata) -> Self {
        let file = (metadata.kind == Kind::File).then_some((metadata.len, metadata.mtime));
        Self::new(metadata.inode, metadata.birth, file)
    }
}

#[derive(Default)]
pub struct MissingEntries {
    /// It is 0 for an entry that has been stored again, or that counts as deleted.
    searches_left: BTreeMap<u64, u8>,
    dropped_in_round: Vec<Identity>,
    stored_in_round: BTreeSet<u64>,
}

impl MissingEntries {
    pub fn note_dropped(&mut self, identity: Identity) {
        if self.searches_left.len() + self.dropped_in_round.len() < IDENTITIES_MAX {
            self.dropped_in_round.push(identity);
        }
    }

    pub fn note_stored(&mut self, identity: Identity) {
        if self.stored_in_round.len() < IDENTITIES_MAX {
            self.stored_in_round.extend(identity.0);
        }
    }

    /// Sets what the round has stored against what it has dropped. A move may show in either order. Returns whether
    /// an entry has gone missing.
    pub fn end_round(&mut self) -> bool {
        let mut has_lost_entry = false;
        let stored = std::mem::take(&mut self.stored_in_round);
        for Identity(keys) in std::mem::take(&mut self.dropped_in_round) {
            let is_stored = keys.iter().any(|key| stored.contains(key));
            has_lost_entry |= !is_stored;
            let is_restless = keys.iter().any(|key| self.searches_left.contains_key(key));
            let searches = if is_restless { SEARCHES_FOR_RESTLESS } else { 1 };
            self.searches_left.extend(keys.map(|key| (key, if is_stored { 0 } else { searches })));
        }
        for key in stored {
            self.searches_left.entry(key).and_modify(|searches| *searches = 0);
        }
        has_lost_entry
    }

    pub fn is_empty(&self) -> bool {
        self.searches_left.values().all(|searches| *searches == 0)
    }

    /// Whether an entry on the disk is one of them. It may move on before it is stored, so the search for it goes on.
    pub fn recognize(&mut self, Identity(keys): Identity) -> bool {
        let is_missing = |key: &u64| self.searches_left.get(key).is_some_and(|searches| *searches > 0);
        let Some(key) = keys.into_iter().find(is_missing) else { return false };
        self.searches_left.insert(key, SEARCHES_FOR_RESTLESS);
        true
    }

    pub fn end_search(&mut self) {
        for searches in self.searches_left.values_mut() {
            *searches = searches.saturating_sub(1);
        }
    }
}
