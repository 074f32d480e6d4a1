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

use std::{io, ops::Range};

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::manifest::Problem,
    path::{Path, PathBuf},
    system::System,
};

use super::{
    Scanner,
    file_copy::{FileCopy, read_start, starts_with},
    journals::Header,
    previous_chunks::PreviousChunks,
    read_file::{Change, Open},
};
use crate::{paths, problems::Problems};

const MAGIC: &[u8] = b"SQLite format 3\0";
/// The smallest page size. The length of a database is a multiple of it, even if the database is encrypted.
pub(super) const PAGE_BYTES_MIN: u64 = 512;
/// A longer database is not copied into memory, and gets only one attempt.
const COPY_BYTES_MAX: u64 = 64 << 20;
/// The number of copies that are tried. One takes milliseconds and uploads nothing.
const COPY_ATTEMPTS: u32 = 10;
/// The bytes that SQLite locks for writing before it changes the file, and until it has committed.
const SHARED_LOCK_BYTES: Range<u64> = 0x4000_0002..0x4000_0200;
/// The reason of a torn database. It starts as [`Problem::is_torn`] requires.
const TORN_DATABASE: &str = "it changed while it was being read; the stored database may not match its journal";

/// The part that a file has in a database.
pub(super) enum Role {
    /// It has none.
    Ordinary,
    /// A database that is read from the disk.
    Database {
        /// The header of its WAL before the database was opened.
        wal_header: Option<Header>,
    },
    /// A database in memory, which has been checked against its journals.
    CopiedDatabase(Change),
    /// A pinned journal.
    Journal {
        /// The path to report if the journal is reset before it has been read. `None` once that was reported.
        database: Option<PathBuf>,
        header: Header,
        is_copy: bool,
        /// Whether its database was reused, so that the parent's entry may stand in for it.
        may_reuse: bool,
    },
}

/// Whether the content of a database matches the journals that were just pinned.
enum Verdict {
    /// The database has not changed.
    Unchanged,
    /// Its timestamps show no change, but they could hide one.
    ProbablyUnchanged,
    /// It may have changed, but only in pages that the WAL has too.
    CoveredByWal,
    Inconsistent,
}

/// Whether two results of `stat` show the same file without a change.
pub(super) fn is_same_version(a: &Metadata, b: &Metadata) -> bool {
    (a.inode, a.len, a.mtime, a.ctime) == (b.inode, b.len, b.mtime, b.ctime) && !usn_differs(a, b)
}

/// Whether the update sequence numbers show a change. A number of 0 shows nothing, because a failed query gives that.
pub(super) fn usn_differs(a: &Metadata, b: &Metadata) -> bool {
    a.usn != 0 && b.usn != 0 && a.usn != b.usn
}

impl Scanner {
    /// Whether the backup reads the files of the current directory while they can change.
    fn reads_live(&self) -> bool {
        self.dry.is_none() && self.here().is_ok_and(|here| !here.is_in_snapshot())
    }

    /// Warns if a file in a file system snapshot has a journal that the backup leaves out.
    pub(super) fn check_journals_in_snapshot(&self, path: &Path, name: &Blob, metadata: &Metadata) {
        // The directory of a file that is a source itself has no listing.
        let is_unlisted = self.stack.last().is_some_and(|frame| frame.directory.is_none());
        if metadata.len.is_multiple_of(PAGE_BYTES_MIN)
            && self.dry.is_none()
            && (is_unlisted || self.lists_journal(name))
            && !self.reads_live()
        {
            self.warn_of_excluded_journals(path, name);
        }
    }

    /// Whether a newly opened file is a database that can change. An encrypted one is recognised only by its journal.
    pub(super) fn is_live_database(&self, open: &mut Open) -> bool {
        if !open.metadata.len.is_multiple_of(PAGE_BYTES_MIN) || self.is_device(&open.path) || !self.reads_live() {
            return false;
        }
        self.lists_journal(&open.name)
            || open.metadata.len > 0
                && read_start(&mut *open.file, MAGIC.len() as u64).is_ok_and(|start| start == MAGIC)
    }

    /// Pins the journals, if any, of a file whose stored content is about to be reused. Returns false if the file has
    /// to be read after all. Other files cost no system call and no allocation.
    ///
    /// An unchanged database that had no journal when its directory was listed was complete by itself at that time.
    pub(super) fn pin_if_database(&mut self, path: &Path, name: &Blob, metadata: &Metadata) -> bool {
        if !metadata.len.is_multiple_of(PAGE_BYTES_MIN) || !self.lists_journal(name) || !self.reads_live() {
            return true;
        }
        let pinned = self.pin_journals(path, name, true);
        self.warn_of_excluded_journals(path, name);
        // On Windows, a program may have opened the database while its journals were pinned.
        let is_unchanged = |now: Metadata| is_same_version(&now, metadata) && !self.may_hide_writes(name, &now);
        !pinned.is_torn && self.stat_again(name).is_some_and(is_unchanged)
    }

    /// Has the next steps read a database. An idle one will hardly change, so it is not worth the memory for a copy.
    pub(super) fn start_database(&mut self, found: &Open, former: PreviousChunks) {
        let is_idle = found.settled && !self.lists_journal(&found.name);
        self.try_database(&found.path, &found.name, former, !is_idle);
    }

    fn try_database(&mut self, path: &Path, name: &Blob, former: PreviousChunks, wants_copy: bool) {
        match self.open_database(path, name, wants_copy) {
            Ok(mut open) => {
                open.former = Some(former);
                self.begin(open);
            }
            Err(error) => self.unvisited(path, &error),
        }
    }

    /// Opens a database. If it is copied, that is repeated until the copy matches its journals or the attempts run out.
    fn open_database(&mut self, path: &Path, name: &Blob, wants_copy: bool) -> io::Result<Open> {
        let mut attempts_left = COPY_ATTEMPTS;
        loop {
            // The header comes first, because a checkpoint may also change the length of the database.
            let wal_header = self.wal_header(name);
            let mut open = self.open_file(path, name)?;
            if !wants_copy || open.metadata.len > COPY_BYTES_MAX {
                open.role = Role::Database { wal_header };
                open.digest = (!self.trusts_times(&open)).then(Box::default);
                return Ok(open);
            }

            let bytes = read_start(&mut *open.file, open.metadata.len)?;
            let change = match self.check_database(&mut open, bytes.len() as u64, wal_header) {
                Verdict::Unchanged => Change::None,
                Verdict::CoveredByWal => Change::Harmless,
                Verdict::ProbablyUnchanged if starts_with(&mut *open.file, &bytes)? => Change::None,
                Verdict::ProbablyUnchanged | Verdict::Inconsistent => Change::Modified,
            };
            attempts_left -= 1;
            if change != Change::Modified || attempts_left == 0 {
                self.warn_of_excluded_journals(path, name);
                open.file = Box::new(FileCopy::new(bytes, &*open.file, &open.metadata));
                open.metadata = open.file.metadata()?;
                open.role = Role::CopiedDatabase(change);
                return Ok(open);
            }
        }
    }

    /// Stores a database that was read from the disk to its end, or tries again with a copy.
    pub(super) fn end_database(&mut self, mut open: Open, wal_header: Option<Header>) {
        let read = open.read;
        let verdict = self.check_database(&mut open, read, wal_header);
        if matches!(verdict, Verdict::Inconsistent) && open.metadata.len <= COPY_BYTES_MAX {
            self.forget(&open);
            // Its previous chunks are already in `known`.
            return self.try_database(&open.path, &open.name, PreviousChunks::default(), true);
        }
        self.warn_of_excluded_journals(&open.path, &open.name);
        match verdict {
            Verdict::Unchanged => self.store_file(open, Change::None),
            Verdict::CoveredByWal => self.store_file(open, Change::Harmless),
            Verdict::ProbablyUnchanged => self.read_again(open),
            Verdict::Inconsistent => self.store_file(open, Change::Modified),
        }
    }

    /// Pins the journals of a database of which `read` bytes were just read, and judges the result.
    fn check_database(&mut self, open: &mut Open, read: u64, wal_header: Option<Header>) -> Verdict {
        let pinned = self.pin_journals(&open.path, &open.name, false);
        open.torn_reason = pinned.is_left_out.then_some(Problems::MISSING_JOURNAL);
        // This comes before the last `stat`, which shows the writes that end a transaction.
        if open.file.is_write_locked(SHARED_LOCK_BYTES) && !self.has_journal_file(&open.name) {
            open.torn_reason = Some(Problems::OPEN_TRANSACTION);
            return Verdict::Inconsistent;
        }
        // The journals do not belong to a file that has lost its name.
        let now = self.stat_again(&open.name).filter(|now| now.inode == open.metadata.inode);
        let Some(now) = now.filter(|_| !pinned.is_torn) else { return Verdict::Inconsistent };
        let is_same = read == now.len && is_same_version(&now, &open.metadata);
        if is_same && self.trusts_times(open) {
            Verdict::Unchanged
        } else if wal_header.is_some() && wal_header == pinned.wal_header {
            Verdict::CoveredByWal
        } else if is_same && (open.settled || !pinned.is_incomplete) {
            Verdict::ProbablyUnchanged
        } else {
            // Without its journal, a database that is in use may be in the middle of a transaction or a checkpoint.
            Verdict::Inconsistent
        }
    }

    /// Whether a write to an open file shows in its timestamps at once. Windows may wait until the writer closes it.
    fn trusts_times(&self, open: &Open) -> bool {
        open.settled && self.system != System::Windows
    }

    fn stat_again(&self, name: &Blob) -> Option<Metadata> {
        self.here().and_then(|here| here.stat(paths::name(name)?)).ok()
    }

    /// Reports a file that is stored although it changed, unless the policy allows that. A database and its journals
    /// are reported once, under the path of the database.
    pub(super) fn report_torn(&mut self, open: &Open) {
        let (path, reason) = match &open.role {
            Role::Ordinary if self.is_wal_index(&open.name) => return,
            Role::Ordinary => (&open.path, Problem::TORN),
            Role::Database { .. } | Role::CopiedDatabase(_) => (&open.path, open.torn_reason.unwrap_or(TORN_DATABASE)),
            Role::Journal { database: Some(database), .. } => (database, TORN_DATABASE),
            Role::Journal { database: None, .. } => return,
        };
        for journal in self.stack.last_mut().into_iter().flat_map(|frame| frame.journals.values_mut().flatten()) {
            if let Role::Journal { database, .. } = &mut journal.role {
                database.take_if(|database| database == path);
            }
        }
        if !self.matcher.allows_inconsistent(path) {
            self.problem(path, reason);
        }
    }
}
