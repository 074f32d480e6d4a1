//! Keeps a SQLite database and its journals at one age when some of them cannot be read.
//!
//! Invariant: a kept database has exactly the journals that it had, and a journal is kept by itself only beside a
//! database that has not changed since. The files cannot be examined, so their names and lengths decide.

use std::collections::BTreeSet;

use env::files::{Kind, Metadata};
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    path::{OsStr, OsStrExt as _},
};

use super::{PAGE_BYTES_MIN, journal_files::has_suffix};
use crate::{backup::scan::directory::DirectoryStack, sqlite_names};

/// The possible databases of one directory.
#[derive(Default)]
pub struct DirectoryDatabases {
    /// The names that the journals of kept databases would have, and that have not had their turn.
    kept_journals: BTreeSet<Blob>,
    /// Those with a journal that have not changed since the previous backup.
    unchanged_names: BTreeSet<Blob>,
}

impl DirectoryDatabases {
    /// The first journal of a kept database that the walk has not come to yet.
    pub fn next_kept_journal(&self) -> Option<&Blob> {
        self.kept_journals.first()
    }

    pub fn remove_kept_journal(&mut self, name: &Blob) {
        self.kept_journals.remove(name);
    }
}

impl DirectoryStack {
    /// Records an unchanged file that may be a SQLite database. If its journal proves unreadable, the previous version
    /// of the journal still matches it and can be carried over.
    pub fn note_if_unchanged_database(&mut self, name: &Blob, metadata: &Metadata, parent_entries: &[Entry]) {
        // A journal is kept from the oldest parent snapshot, so the database must have come from that one too.
        if metadata.len.is_multiple_of(PAGE_BYTES_MIN)
            && parent_entries.len() == 1
            && self.lists_journal_of(name)
            && let Some(frame) = self.current_mut()
            && frame.entry_of_oldest_parent(parent_entries).is_some()
        {
            frame.databases.unchanged_names.insert(name.clone());
        }
    }

    /// Whether a name may be the journal of a database that this backup does not have in its previous version.
    pub fn is_journal_of_newer_database(&self, name: &Blob) -> bool {
        let Some(suffix) = sqlite_names::ALL.iter().find(|suffix| has_suffix(&name.0, suffix)) else { return false };
        let database_name = Blob(name.0[..name.0.len() - suffix.len()].to_vec());
        let has_database = self
            .stat(&database_name)
            .is_ok_and(|metadata| metadata.kind == Kind::File && may_have_journal(metadata.len, suffix));
        has_database && self.current().is_some_and(|frame| !frame.databases.unchanged_names.contains(&database_name))
    }

    /// The names that the files beside a database of this name would have.
    pub fn possible_journal_names(&self, database_name: &Blob) -> [Blob; 3] {
        sqlite_names::ALL.map(|suffix| self.journal_name(database_name, suffix))
    }

    /// Notes the possible journal names of an unreadable SQLite database that is carried over from an earlier backup,
    /// so that the walk takes them from the same backup.
    pub fn keep_journals_of(&mut self, database: &Entry) {
        let EntryContent::File { len, .. } = database.what else { return };
        let suffixes = sqlite_names::ALL.into_iter().filter(|suffix| may_have_journal(len, suffix));
        let journal_names: Vec<Blob> = suffixes.map(|suffix| self.journal_name(&database.name, suffix)).collect();
        let Some(frame) = self.current_mut() else { return };
        let is_file_ahead = |name: &Blob| {
            *name > database.name && !frame.pending_names.all_names().contains_directory(OsStr::from_bytes(&name.0))
        };
        frame.databases.kept_journals.extend(journal_names.into_iter().filter(is_file_ahead));
    }
}

/// Whether a name with this suffix may belong to a file of this length. `diary-journal` may well be a document.
fn may_have_journal(len: u64, suffix: &str) -> bool {
    suffix != sqlite_names::ROLLBACK_JOURNAL || len.is_multiple_of(PAGE_BYTES_MIN)
}
