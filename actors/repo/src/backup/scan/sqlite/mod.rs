//! Reads a live SQLite database and its journals as one unit, without taking any of SQLite's locks.
//!
//! The database is read, or found unchanged, and then its journals are pinned. SQLite recovers from the stored files as
//! it does after a crash if either of these holds:
//!
//! - The WAL has had the same header since before the database was read. It then still has every page that a checkpoint
//!   wrote meanwhile, so the database may have changed.
//! - The database has not changed until its journals were pinned. If its timestamps could hide a change, a second
//!   reading must confirm that.
//!
//! Neither helps against a writer that keeps its journal in memory, or has none. Only its lock shows its transaction.
//!
//! Invariant: a database for which neither holds, or that has such a writer, is reported as a torn file.

pub(super) mod journal_files;
mod journals;
pub(super) mod kept_databases;

use std::{io, ops::Range};

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::manifest::PathProblem,
    path::{Path, PathBuf},
    system::System,
};

use self::journal_files::JournalHeader;
use super::{
    directory::DirectoryStack,
    exclusions::WalkRules,
    file::{
        file_copy::{FileCopy, file_starts_with, read_start_and_rewind},
        is_same_version,
        open_file::{ChangeDuringRead, OpenSourceFile},
        opener::FileOpener,
    },
    output::report::WalkReport,
};
use crate::{backup::rules::matcher::ExclusionMatcher, problems::FileProblems};

const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The smallest page size. The length of a database is a multiple of it, even if the database is encrypted.
const PAGE_BYTES_MIN: u64 = 512;
/// A longer database is not copied into memory, and gets only one attempt.
pub const DATABASE_COPY_BYTES_MAX: u64 = 64 << 20;
/// The number of copies that are tried. One takes milliseconds and uploads nothing.
const COPY_ATTEMPTS: u32 = 10;
/// The bytes that SQLite locks for writing before it changes the file, and until it has committed.
const SHARED_LOCK_BYTES: Range<u64> = 0x4000_0002..0x4000_0200;
/// The reason of a torn database. It starts as [`PathProblem::is_torn`] requires.
const TORN_DATABASE: &str = "it changed while it was being read; the stored database may not match its journal";

/// The part that a file has in a database.
pub enum SqliteRole {
    /// It has none.
    Ordinary,
    /// A database that is read from the disk.
    Database {
        /// The header of its WAL before the database was opened.
        wal_header: Option<JournalHeader>,
    },
    /// A database in memory, which has been checked against its journals.
    CopiedDatabase(ChangeDuringRead),
    /// A pinned journal.
    Journal {
        /// The path to report if the journal is reset before it has been read. `None` once that was reported.
        path_to_report: Option<PathBuf>,
        header: JournalHeader,
        is_copy: bool,
        /// Whether its database was reused, so that the parent's entry may stand in for it.
        may_reuse: bool,
    },
}

/// Whether the content of a database matches the journals that were just pinned.
pub enum DatabaseConsistency {
    /// The database has not changed.
    Unchanged,
    /// Its timestamps show no change, but they could hide one.
    ProbablyUnchanged,
    /// It may have changed, but only in pages that the WAL has too.
    CoveredByWal,
    Inconsistent,
}

/// Opens and checks the databases of the current directory. The journals that it pins are kept in that directory's
/// frame.
pub struct SqliteReader<'a> {
    stack: &'a mut DirectoryStack,
    rules: &'a WalkRules,
    opener: &'a mut FileOpener,
    report: &'a mut WalkReport,
}

impl<'a> SqliteReader<'a> {
    pub fn new(
        stack: &'a mut DirectoryStack,
        rules: &'a WalkRules,
        opener: &'a mut FileOpener,
        report: &'a mut WalkReport,
    ) -> Self {
        Self { stack, rules, opener, report }
    }

    /// Whether the backup reads the files of the current directory while they can change.
    fn reads_live_files(&self) -> bool {
        !self.report.is_dry_run() && self.stack.current_dir().is_ok_and(|directory| !directory.is_in_snapshot())
    }

    /// Warns if a file in a file system snapshot has a journal that the backup leaves out.
    pub fn check_journals_in_fs_snapshot(&self, path: &Path, name: &Blob, metadata: &Metadata) {
        // A SQLite database consists of whole pages, so other lengths rule it out.
        if !metadata.len.is_multiple_of(PAGE_BYTES_MIN) || self.report.is_dry_run() {
            return;
        }
        // The directory of a file that is a source itself has no listing.
        let is_unlisted = self.stack.current().is_some_and(|frame| frame.directory.is_none());
        let may_have_journal = is_unlisted || self.stack.lists_journal_of(name);
        if may_have_journal && !self.reads_live_files() {
            self.warn_of_excluded_journals(path, name);
        }
    }

    /// Whether a newly opened file is a SQLite database that can change while it is read. An encrypted one lacks the
    /// magic bytes, and is recognised only by its journal.
    pub fn is_live_database(&self, open_file: &mut OpenSourceFile) -> bool {
        let has_whole_pages = open_file.metadata.len.is_multiple_of(PAGE_BYTES_MIN);
        if !has_whole_pages || self.rules.is_device_source(&open_file.path) || !self.reads_live_files() {
            return false;
        }
        if self.stack.lists_journal_of(&open_file.name) {
            return true;
        }
        open_file.metadata.len > 0
            && read_start_and_rewind(&mut *open_file.file, SQLITE_MAGIC.len() as u64)
                .is_ok_and(|start| start == SQLITE_MAGIC)
    }

    /// Captures (pins) the SQLite journals, if any, of an unchanged file, so that they are stored as they are now.
    /// Returns true if the file's stored content can be reused, and false if it has to be read after all.
    pub fn pin_journals_for_reuse(&mut self, path: &Path, name: &Blob, metadata: &Metadata) -> bool {
        // A database that had no journal when its directory was listed was complete by itself. The order of these tests
        // spares other files any system call.
        let is_live_database_with_journal =
            metadata.len.is_multiple_of(PAGE_BYTES_MIN) && self.stack.lists_journal_of(name) && self.reads_live_files();
        if !is_live_database_with_journal {
            return true;
        }
        let is_database_reused = true;
        let journal_state = self.pin_journals(path, name, is_database_reused);
        self.warn_of_excluded_journals(path, name);
        // On Windows, a program may have opened the database while its journals were pinned.
        let is_unchanged = |current: Metadata| {
            is_same_version(&current, metadata) && !self.stack.may_have_hidden_writes(name, &current)
        };
        !journal_state.is_torn && self.stack.stat(name).is_ok_and(is_unchanged)
    }

    /// Opens a live SQLite database. With `wants_copy`, a small one is copied into memory, which is repeated until the
    /// copy matches its journals or the attempts run out. Otherwise it is read from the disk and checked afterwards.
    pub fn open_database(&mut self, path: &Path, name: &Blob, wants_copy: bool) -> io::Result<OpenSourceFile> {
        let mut attempts_left = COPY_ATTEMPTS;
        loop {
            // The header comes first, because a checkpoint may also change the length of the database.
            let wal_header = self.read_wal_header(name);
            let mut database = self.opener.open(path, name, self.stack, self.rules)?;
            if !wants_copy || database.metadata.len > DATABASE_COPY_BYTES_MAX {
                database.sqlite_role = SqliteRole::Database { wal_header };
                // Only a second reading can then show that it has not changed.
                if !self.timestamps_show_writes(&database) {
                    database.hash_while_reading();
                }
                return Ok(database);
            }

            let bytes = read_start_and_rewind(&mut *database.file, database.metadata.len)?;
            let change = match self.check_against_journals(&mut database, bytes.len() as u64, wal_header) {
                DatabaseConsistency::Unchanged => ChangeDuringRead::None,
                DatabaseConsistency::CoveredByWal => ChangeDuringRead::Harmless,
                DatabaseConsistency::ProbablyUnchanged if file_starts_with(&mut *database.file, &bytes)? => {
                    ChangeDuringRead::None
                }
                DatabaseConsistency::ProbablyUnchanged | DatabaseConsistency::Inconsistent => {
                    ChangeDuringRead::Modified
                }
            };
            attempts_left -= 1;
            if change != ChangeDuringRead::Modified || attempts_left == 0 {
                self.warn_of_excluded_journals(path, name);
                database.file = Box::new(FileCopy::new(bytes, &*database.file, &database.metadata));
                database.metadata = database.file.metadata()?;
                database.sqlite_role = SqliteRole::CopiedDatabase(change);
                return Ok(database);
            }
        }
    }

    /// Captures (pins) the journals of a SQLite database that was just read, and judges whether SQLite could recover
    /// from what was read together with them.
    pub fn check_against_journals(
        &mut self,
        database: &mut OpenSourceFile,
        bytes_read: u64,
        wal_header_before: Option<JournalHeader>,
    ) -> DatabaseConsistency {
        let is_database_reused = false;
        let journal_state = self.pin_journals(&database.path, &database.name, is_database_reused);
        database.torn_reason = journal_state.is_left_out.then_some(FileProblems::MISSING_JOURNAL);
        // A writer without a journal file shows only by its lock. This test comes before the last `stat`, which shows
        // the writes that end a transaction.
        if database.file.is_write_locked(SHARED_LOCK_BYTES) && !self.stack.has_journal_on_disk(&database.name) {
            database.torn_reason = Some(FileProblems::OPEN_TRANSACTION);
            return DatabaseConsistency::Inconsistent;
        }
        let Ok(current_metadata) = self.stack.stat(&database.name) else { return DatabaseConsistency::Inconsistent };
        // The journals do not belong to a file that has lost its name.
        if current_metadata.inode != database.metadata.inode || journal_state.is_torn {
            return DatabaseConsistency::Inconsistent;
        }

        let looks_unchanged =
            bytes_read == current_metadata.len && is_same_version(&current_metadata, &database.metadata);
        // A WAL that has kept its header still has every page that a checkpoint wrote during the reading.
        let is_same_wal = wal_header_before.is_some() && wal_header_before == journal_state.wal_header;
        if looks_unchanged && self.timestamps_show_writes(database) {
            DatabaseConsistency::Unchanged
        } else if is_same_wal {
            DatabaseConsistency::CoveredByWal
        } else if looks_unchanged && (database.has_reliable_timestamps || !journal_state.is_incomplete) {
            DatabaseConsistency::ProbablyUnchanged
        } else {
            // Without its journal, a database that is in use may be in the middle of a transaction or a checkpoint.
            DatabaseConsistency::Inconsistent
        }
    }

    /// Whether a write to an open file shows in its timestamps at once. Windows may wait until the writer closes it.
    fn timestamps_show_writes(&self, open_file: &OpenSourceFile) -> bool {
        open_file.has_reliable_timestamps && self.stack.system() != System::Windows
    }
}

/// Reports a file that is stored although it changed, unless the policy allows that. A database and its journals are
/// reported once, under the path of the database.
pub fn report_torn_file(
    open_file: &OpenSourceFile,
    stack: &mut DirectoryStack,
    matcher: &ExclusionMatcher,
    report: &mut WalkReport,
) {
    let (path, reason) = match &open_file.sqlite_role {
        // SQLite rebuilds the `-shm` file, so a change to it does no harm.
        SqliteRole::Ordinary if stack.is_wal_index(&open_file.name) => return,
        SqliteRole::Ordinary => (&open_file.path, PathProblem::TORN),
        SqliteRole::Database { .. } | SqliteRole::CopiedDatabase(_) => {
            (&open_file.path, open_file.torn_reason.unwrap_or(TORN_DATABASE))
        }
        SqliteRole::Journal { path_to_report: Some(database_path), .. } => (database_path, TORN_DATABASE),
        SqliteRole::Journal { path_to_report: None, .. } => return,
    };
    // The journals that are still to be stored must not report the same database again.
    for journal in stack.current_mut().into_iter().flat_map(|frame| frame.pinned_journals.values_mut().flatten()) {
        if let SqliteRole::Journal { path_to_report, .. } = &mut journal.sqlite_role {
            path_to_report.take_if(|database_path| database_path == path);
        }
    }
    if !matcher.allows_inconsistent(path) {
        report.add_problem(path, reason);
    }
}
