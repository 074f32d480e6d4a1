//! Pins the journals of a SQLite database: its write-ahead log (WAL) and its rollback journal.
//!
//! The walk stores names in order, so any number of files may lie between a database and its journal. A journal is
//! therefore *pinned* right after its database was read: it is copied into memory, or else held open with its length.
//! The walk later stores what was pinned, and nothing for a journal that did not exist then.
//!
//! Invariant: a stored journal is of one generation. SQLite appends to a journal, and gives it a header with new random
//! numbers before it overwrites committed content. The header is therefore compared after each reading.

use std::io;

use env::files::{Directory, Kind, SourceFile, is_cloud_only};
use protocol::{codec::blob::Blob, path::Path};

use super::{
    SqliteReader, SqliteRole,
    journal_files::{JOURNAL_HEADER_BYTES, JournalHeader, is_same_generation, with_suffix},
};
use crate::{
    backup::scan::file::{
        file_copy::{FileCopy, read_start_and_rewind},
        mapped_files::is_unchanged_for,
        open_file::OpenSourceFile,
    },
    paths,
    sqlite_names::{JOURNALS, WAL},
};

/// The total length of the journals in memory. By default, SQLite resets a WAL at 4 MB.
const COPIES_BYTES_MAX: u64 = 16 << 20;
/// The number of pinned journals, each of which may hold a file descriptor. Only nested names such as `a`, `a-1` and
/// `a-1-1` are pinned at the same time.
const PINNED_MAX: usize = 64;
/// A journal that has not changed for this long is probably in the parent snapshot.
const IDLE_MS: u64 = 3600 * 1000;

/// The state of a database's journals when they were pinned.
#[derive(Default)]
pub(super) struct PinnedJournalState {
    /// The header of the WAL, if one was pinned.
    pub wal_header: Option<JournalHeader>,
    /// Whether a journal was reset while it was copied, or could not be pinned although the walk may yet read it.
    pub is_torn: bool,
    /// Whether a journal has content and was not pinned, because it is left out or unreadable.
    pub is_incomplete: bool,
    /// Whether a journal has content and the backup does not select it.
    pub is_left_out: bool,
}

impl SqliteReader<'_> {
    /// The current header of a database's WAL, if it has a valid one that the backup selects.
    pub(super) fn read_wal_header(&self, database_name: &Blob) -> Option<JournalHeader> {
        let wal_name = with_suffix(database_name, WAL);
        let current_dir = self.stack.current_dir().ok()?;
        let mut wal = self.open_included_journal(&*current_dir, &wal_name).ok()??;
        JournalHeader::read(&mut *wal).ok().filter(JournalHeader::is_wal)
    }

    /// Captures (pins) the journals of a SQLite database as they are now, because the walk comes to their names only
    /// later. They replace those of an earlier attempt. If the database is reused from the parent snapshot, an idle
    /// journal is not copied, because it will probably be reused too.
    pub(super) fn pin_journals(
        &mut self,
        database_path: &Path,
        database_name: &Blob,
        is_database_reused: bool,
    ) -> PinnedJournalState {
        let mut state = PinnedJournalState::default();
        for name in JOURNALS.map(|suffix| self.stack.journal_name(database_name, suffix)) {
            if name < *database_name {
                // The walk goes in sorted order, so it has already passed this name.
                state.is_incomplete |= self.stack.journal_has_content(&name);
                continue;
            }
            // Release the earlier attempt's journal first, so that it does not count against the limits.
            drop(self.stack.take_pinned_journal(&name));
            match self.pin_journal(database_path, &name, is_database_reused, &mut state) {
                Ok(Some(journal)) => self.stack.add_pinned_journal(name, Some(journal)),
                // Record its absence, so that a journal that appears later is not stored with this database.
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.stack.add_pinned_journal(name, None),
                Ok(None) => state.is_left_out |= self.stack.journal_has_content(&name),
                // The walk meets the same error when it comes to the journal.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied || is_cloud_only(&error) => {
                    state.is_incomplete |= self.stack.journal_has_content(&name);
                }
                // The error may pass, and the walk would then store a later state. A name that is too long has no file.
                Err(_) => {
                    let is_listed = self.stack.current().is_some_and(|frame| frame.pending_names.has_name(&name.0));
                    state.is_torn |= is_listed || self.stack.cached_file_len(&name).is_some();
                }
            }
        }
        state.is_incomplete |= state.is_left_out;
        state
    }

    /// Captures one SQLite journal for the walk to store later: in memory unless it is idle or too large, and otherwise
    /// as an open file. `state` receives its WAL header and any reset by SQLite. Returns `None` if it is excluded.
    fn pin_journal(
        &self,
        database_path: &Path,
        name: &Blob,
        is_database_reused: bool,
        state: &mut PinnedJournalState,
    ) -> io::Result<Option<OpenSourceFile>> {
        let stat_time = self.opener.now();
        let Some(mut file) = self.open_included_journal(&*self.stack.current_dir()?, name)? else { return Ok(None) };
        let pinned_journals = || self.stack.frames().iter().flat_map(|frame| frame.pinned_journals.values().flatten());
        if pinned_journals().count() >= PINNED_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        let mut metadata = file.metadata()?;
        let has_reliable_timestamps = self.opener.has_reliable_timestamps(&metadata, stat_time);

        let copies =
            pinned_journals().filter(|other| matches!(other.sqlite_role, SqliteRole::Journal { is_copy: true, .. }));
        let copied_bytes: u64 = copies.map(|copy| copy.metadata.len).sum();
        let is_idle = is_database_reused && is_unchanged_for(&metadata, IDLE_MS, stat_time);
        let is_copy = !is_idle && metadata.len <= COPIES_BYTES_MAX.saturating_sub(copied_bytes);
        let read_len = if is_copy { metadata.len } else { metadata.len.min(JOURNAL_HEADER_BYTES as u64) };
        let bytes = read_start_and_rewind(&mut *file, read_len)?;
        let header = JournalHeader::from_bytes(&bytes);
        if is_copy {
            state.is_torn |= !is_same_generation(&mut *file, &metadata, header, bytes.len() as u64);
            file = Box::new(FileCopy::new(bytes, &*file, &metadata));
            metadata = file.metadata()?;
        }
        if header.is_wal() {
            state.wal_header = Some(header);
        }

        let mut journal =
            OpenSourceFile::new(self.stack.path_of(name), name.clone(), file, metadata, has_reliable_timestamps);
        journal.sqlite_role = SqliteRole::Journal {
            path_to_report: Some(database_path.into()),
            header,
            is_copy,
            may_reuse: is_database_reused,
        };
        Ok(Some(journal))
    }

    /// Opens a journal, unless the backup leaves it out.
    fn open_included_journal(
        &self,
        current_dir: &dyn Directory,
        name: &Blob,
    ) -> io::Result<Option<Box<dyn SourceFile>>> {
        if self.is_journal_excluded(current_dir, name) {
            return Ok(None);
        }
        let metadata = current_dir.stat(paths::to_entry_name(name)?)?;
        if metadata.kind != Kind::File || self.is_journal_too_large(name, metadata.len) {
            return Ok(None);
        }
        current_dir.file(paths::to_entry_name(name)?).map(Some)
    }

    /// Whether a name of the current directory is outside the sources, or excluded by a pattern.
    fn is_journal_excluded(&self, current_dir: &dyn Directory, name: &Blob) -> bool {
        let Some(frame) = self.stack.current() else { return true };
        if frame.pending_names.is_source(name) {
            return false;
        }
        let is_outside_sources = frame.directory.is_none();
        // The database may be a source itself, which does not contain its journal.
        let containing_sources = self.rules.sources_at_depth(self.stack.depth());
        let path = self.stack.path_of(name);
        is_outside_sources || self.rules.exclusion_in_sources(current_dir, &path, containing_sources).is_some()
    }

    fn is_journal_too_large(&self, name: &Blob, len: u64) -> bool {
        let is_source = self.stack.current().is_some_and(|frame| frame.pending_names.is_source(name));
        !is_source && self.rules.matcher().is_too_large(&self.stack.path_of(name), len)
    }

    /// Warns of each journal of a database that has content and that the backup leaves out.
    pub fn warn_of_excluded_journals(&self, database_path: &Path, database_name: &Blob) {
        let Some((frame, current_dir)) = self.stack.current().zip(self.stack.current_dir().ok()) else { return };
        for name in JOURNALS.map(|suffix| self.stack.journal_name(database_name, suffix)) {
            let is_pinned = frame.pinned_journals.contains_key(&name);
            let is_too_large =
                || self.stack.cached_file_len(&name).is_some_and(|len| self.is_journal_too_large(&name, len));
            let is_left_out = !is_pinned && (self.is_journal_excluded(&*current_dir, &name) || is_too_large());
            if is_left_out
                && self.stack.journal_has_content(&name)
                && !self.rules.matcher().allows_inconsistent(database_path)
            {
                self.report.warn(format!(
                    "The database {} may be outdated or inconsistent without its journal {}, which this backup leaves \
                     out. Back up both.",
                    database_path.display(),
                    self.stack.path_of(&name).display()
                ));
            }
        }
    }
}
