//! Pins the journals of a SQLite database: its write-ahead log (WAL) and its rollback journal.
//!
//! The walk stores names in order, so any number of files may lie between a database and its journal. A journal is
//! therefore *pinned* right after its database was read: it is copied into memory, or else held open with its length.
//! The walk later stores what was pinned, and nothing for a journal that did not exist then.
//!
//! Invariant: a stored journal is of one generation. SQLite appends to a journal, and gives it a header with new random
//! numbers before it overwrites committed content. The header is therefore compared after each reading.

use std::io;

use env::files::{Directory, Kind, Metadata, SourceFile, is_cloud_only};
use protocol::{codec::blob::Blob, path::Path};

use super::{
    Scanner,
    file_copy::{FileCopy, read_start},
    mapped_files::has_rested,
    read_file::{Change, Open},
    sqlite::{Role, is_same_version},
};
use crate::{
    paths,
    sqlite_names::{JOURNALS, ROLLBACK_JOURNAL, WAL, WAL_INDEX},
};

/// The length of a WAL's header. That of a rollback journal is shorter.
const HEADER_BYTES: usize = 32;
/// The start of a WAL. The next byte gives the byte order of its checksums.
const WAL_MAGIC: &[u8] = &[0x37, 0x7f, 0x06];
/// The start of a rollback journal that has to be played back.
const ROLLBACK_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// The total length of the journals in memory. By default, SQLite resets a WAL at 4 MB.
const COPIES_BYTES_MAX: u64 = 16 << 20;
/// The number of pinned journals, each of which may hold a file descriptor. Only nested names such as `a`, `a-1` and
/// `a-1-1` are pinned at the same time.
const PINNED_MAX: usize = 64;
/// A journal that has not changed for this long is probably in the parent snapshot.
const IDLE_MS: u64 = 3600 * 1000;

/// The first bytes of a journal, which identify its generation. A shorter file is padded with zeros.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Header([u8; HEADER_BYTES]);

impl Header {
    fn of(bytes: &[u8]) -> Self {
        let mut header = Self::default();
        let len = bytes.len().min(HEADER_BYTES);
        header.0[..len].copy_from_slice(&bytes[..len]);
        header
    }

    fn read(file: &mut dyn SourceFile) -> io::Result<Self> {
        Ok(Self::of(&read_start(file, HEADER_BYTES as u64)?))
    }

    fn is_of_wal(&self) -> bool {
        self.0.starts_with(WAL_MAGIC)
    }

    /// Whether it has random numbers, so that the same header cannot return in a later generation.
    fn is_unique(&self) -> bool {
        self.is_of_wal() || self.0.starts_with(ROLLBACK_MAGIC)
    }
}

/// The state of a database's journals when they were pinned.
#[derive(Default)]
pub(super) struct Pinned {
    /// The header of the WAL, if one was pinned.
    pub wal_header: Option<Header>,
    /// Whether a journal was reset while it was copied, or could not be pinned although the walk may yet read it.
    pub is_torn: bool,
    /// Whether a journal has content and was not pinned, because it is left out or unreadable.
    pub is_incomplete: bool,
    /// Whether a journal has content and the backup does not select it.
    pub is_left_out: bool,
}

fn with_suffix(name: &Blob, suffix: &str) -> Blob {
    Blob([&name.0[..], suffix.as_bytes()].concat())
}

pub(super) fn has_suffix(name: &[u8], suffix: &str) -> bool {
    name.len().checked_sub(suffix.len()).is_some_and(|at| name[at..].eq_ignore_ascii_case(suffix.as_bytes()))
}

/// Whether a name ends as that of a journal does, in any case.
pub(super) fn is_journal_name(name: &[u8]) -> bool {
    JOURNALS.iter().any(|suffix| has_suffix(name, suffix))
}

impl Scanner {
    /// Whether the listing of the current directory has a journal for this name.
    pub(super) fn lists_journal(&self, name: &Blob) -> bool {
        let Some(frame) = self.stack.last() else { return false };
        JOURNALS.map(str::as_bytes).iter().any(|suffix| {
            frame.waiting.lists(&name.0, suffix)
                || self.system.ignores_case() && frame.waiting.spelling_of(&name.0, suffix).is_some()
        })
    }

    /// Whether a name is the pinned journal of a database that was read. No other version of it matches that reading.
    pub(super) fn must_store_as_pinned(&self, name: &Blob) -> bool {
        let journal = self.stack.last().and_then(|frame| frame.journals.get(name)?.as_ref());
        journal.is_some_and(|journal| matches!(journal.role, Role::Journal { may_reuse: false, .. }))
    }

    /// Whether a name is the `-shm` file of a database. SQLite rebuilds that from the WAL, so its content is irrelevant.
    pub(super) fn is_wal_index(&self, name: &Blob) -> bool {
        let Some((frame, stem)) = self.stack.last().zip(name.0.strip_suffix(WAL_INDEX.as_bytes())) else {
            return false;
        };
        frame.waiting.lists(stem, b"") && frame.journals.contains_key(&Blob([stem, WAL.as_bytes()].concat()))
    }

    /// The current header of a database's WAL, if it has a valid one that the backup selects.
    pub(super) fn wal_header(&self, database: &Blob) -> Option<Header> {
        let name = with_suffix(database, WAL);
        let here = self.here().ok()?;
        let mut file = self.open_journal(&*here, &name).ok()??;
        Header::read(&mut *file).ok().filter(Header::is_of_wal)
    }

    /// Pins the journals of a database in the current directory, in place of those of an earlier attempt. If the
    /// database is reused from the parent, an idle journal is not copied, because it will probably be reused too.
    pub(super) fn pin_journals(&mut self, database: &Path, database_name: &Blob, is_reused: bool) -> Pinned {
        let mut pinned = Pinned::default();
        for name in JOURNALS.map(|suffix| self.journal_name(database_name, suffix)) {
            if name < *database_name {
                // The walk has passed it.
                pinned.is_incomplete |= self.has_content(&name);
                continue;
            }
            self.take_journal(&name);
            match self.pin_journal(database, &name, is_reused, &mut pinned) {
                Ok(Some(journal)) => self.keep_journal(name, Some(journal)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.keep_journal(name, None),
                Ok(None) => pinned.is_left_out |= self.has_content(&name),
                // The walk meets the same error when it comes to the journal.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied || is_cloud_only(&error) => {
                    pinned.is_incomplete |= self.has_content(&name);
                }
                // The error may pass, and the walk would then store a later state. A name that is too long has no file.
                Err(_) => {
                    let is_listed = self.stack.last().is_some_and(|frame| frame.waiting.lists(&name.0, b""));
                    pinned.is_torn |= is_listed || self.cached_len(&name).is_some();
                }
            }
        }
        pinned.is_incomplete |= pinned.is_left_out;
        pinned
    }

    /// Pins one journal: copies it into memory unless it is idle or too large, and otherwise holds it open. Its WAL
    /// header and any reset are recorded in `pinned`. Returns `None` if the backup leaves it out.
    fn pin_journal(
        &self,
        database: &Path,
        name: &Blob,
        is_reused: bool,
        pinned: &mut Pinned,
    ) -> io::Result<Option<Open>> {
        let began = self.clock.now();
        let Some(mut file) = self.open_journal(&*self.here()?, name)? else { return Ok(None) };
        let pinned_journals = || self.stack.iter().flat_map(|frame| frame.journals.values().flatten());
        if pinned_journals().count() >= PINNED_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        let mut metadata = file.metadata()?;
        let settled = self.settling.is_settled(&*self.files, &metadata, began);

        let copies = pinned_journals().filter(|other| matches!(other.role, Role::Journal { is_copy: true, .. }));
        let copied_bytes: u64 = copies.map(|other| other.metadata.len).sum();
        let is_idle = is_reused && has_rested(&metadata, IDLE_MS, began);
        let is_copy = !is_idle && metadata.len <= COPIES_BYTES_MAX.saturating_sub(copied_bytes);
        let wanted = if is_copy { metadata.len } else { metadata.len.min(HEADER_BYTES as u64) };
        let bytes = read_start(&mut *file, wanted)?;
        let header = Header::of(&bytes);
        if is_copy {
            pinned.is_torn |= !is_same_generation(&mut *file, &metadata, header, bytes.len() as u64);
            file = Box::new(FileCopy::new(bytes, &*file, &metadata));
            metadata = file.metadata()?;
        }
        if header.is_of_wal() {
            pinned.wal_header = Some(header);
        }

        let mut journal = Open::new(paths::join(&self.path, name), name.clone(), file, metadata, settled);
        journal.role = Role::Journal { database: Some(database.into()), header, is_copy, may_reuse: is_reused };
        Ok(Some(journal))
    }

    /// Opens a journal, unless the backup leaves it out.
    fn open_journal(&self, here: &dyn Directory, name: &Blob) -> io::Result<Option<Box<dyn SourceFile>>> {
        if self.is_journal_excluded(here, name) {
            return Ok(None);
        }
        let found = here.stat(paths::name(name)?)?;
        if found.kind != Kind::File || self.is_journal_too_large(name, found.len) {
            return Ok(None);
        }
        here.file(paths::name(name)?).map(Some)
    }

    /// Whether a name of the current directory is outside the sources, or excluded by a pattern.
    fn is_journal_excluded(&self, here: &dyn Directory, name: &Blob) -> bool {
        let Some(frame) = self.stack.last() else { return true };
        if frame.waiting.is_source(name) {
            return false;
        }
        // The database may be a source itself, which does not contain its journal.
        let containing = self.within.partition_point(|source| source.depth <= self.stack.len());
        let path = paths::join(&self.path, name);
        frame.directory.is_none() || self.exclusion_by_pattern(here, &path, &self.sources[..containing]).is_some()
    }

    fn is_journal_too_large(&self, name: &Blob, len: u64) -> bool {
        let is_source = self.stack.last().is_some_and(|frame| frame.waiting.is_source(name));
        !is_source && self.matcher.is_too_large(&paths::join(&self.path, name), len)
    }

    /// The length of a regular file in the current directory. This does not open it, because it may be excluded.
    fn cached_len(&self, name: &Blob) -> Option<u64> {
        let found = self.here().and_then(|here| here.stat_cached(paths::name(name)?)).ok()?;
        (found.kind == Kind::File).then_some(found.len)
    }

    /// Whether a database has a journal on the disk, even an empty or excluded one.
    pub(super) fn has_journal_file(&self, database: &Blob) -> bool {
        JOURNALS.iter().any(|suffix| self.cached_len(&self.journal_name(database, suffix)).is_some())
    }

    /// Whether a journal may hold transactions: it is longer than a header, and SQLite has not cleared it.
    fn has_content(&self, name: &Blob) -> bool {
        self.cached_len(name).is_some_and(|len| len > HEADER_BYTES as u64) && !self.is_cleared(name)
    }

    /// Whether a name is a rollback journal that SQLite would ignore, because its first byte is zero. With
    /// `journal_mode=PERSIST`, a commit zeroes the header and keeps the file.
    fn is_cleared(&self, name: &Blob) -> bool {
        let first_byte = || -> io::Result<Vec<u8>> {
            let mut file = self.here()?.file(paths::name(name)?)?;
            read_start(&mut *file, 1)
        };
        has_suffix(&name.0, ROLLBACK_JOURNAL) && first_byte().is_ok_and(|start| start == [0])
    }

    /// Keeps a journal, or the fact that it does not exist, for its turn in the walk.
    fn keep_journal(&mut self, name: Blob, journal: Option<Open>) {
        let Some(frame) = self.stack.last_mut() else { return };
        if journal.is_some() {
            frame.waiting.add(&name);
        }
        frame.journals.insert(name, journal);
    }

    /// The name of a journal. SQLite spells it as the program spelled the database, which may be in another case.
    pub(super) fn journal_name(&self, database: &Blob, suffix: &str) -> Blob {
        let name = with_suffix(database, suffix);
        let frame = self.stack.last().filter(|frame| self.system.ignores_case() && !frame.waiting.lists(&name.0, b""));
        frame.and_then(|frame| frame.waiting.spelling_of(&database.0, suffix.as_bytes())).cloned().unwrap_or(name)
    }

    /// Warns of each journal of a database that has content and that the backup leaves out.
    pub(super) fn warn_of_excluded_journals(&self, database: &Path, name: &Blob) {
        let Some((frame, here)) = self.stack.last().zip(self.here().ok()) else { return };
        for name in JOURNALS.map(|suffix| self.journal_name(name, suffix)) {
            let is_left_out = !frame.journals.contains_key(&name)
                && (self.is_journal_excluded(&*here, &name)
                    || self.cached_len(&name).is_some_and(|len| self.is_journal_too_large(&name, len)))
                && self.has_content(&name);
            if is_left_out && !self.matcher.allows_inconsistent(database) {
                self.progress.warn(format!(
                    "The database {} may be outdated or inconsistent without its journal {}, which this backup leaves \
                     out. Back up both.",
                    database.display(),
                    paths::join(&self.path, &name).display()
                ));
            }
        }
    }

    /// The metadata of the name whose turn it is. A journal appears as it was when it was pinned.
    pub(super) fn stat_entry(
        &mut self,
        here: &dyn Directory,
        name: &Blob,
        prefetched: Option<Metadata>,
    ) -> io::Result<Metadata> {
        if let Some(frame) = self.stack.last_mut().filter(|frame| !frame.journals.is_empty()) {
            frame.journals.retain(|pinned, _| pinned >= name);
            if let Some(journal) = frame.journals.get(name) {
                return journal.as_ref().map(|journal| journal.metadata.clone()).ok_or(io::ErrorKind::NotFound.into());
            }
        }
        match prefetched {
            Some(metadata) => Ok(metadata),
            None => self.latency.time(|| here.stat(paths::name(name)?)),
        }
    }

    /// Takes the pinned journal of this name, to read it.
    pub(super) fn take_journal(&mut self, name: &Blob) -> Option<Open> {
        self.stack.last_mut()?.journals.remove(name)?
    }

    /// Stores a journal that was read to its end. One that was held open may have been reset since it was pinned.
    pub(super) fn end_journal(&mut self, mut open: Open, header: Header) {
        let change = if !is_same_generation(&mut *open.file, &open.metadata, header, open.read) {
            Change::Modified
        } else if open.file.metadata().is_ok_and(|now| is_same_version(&now, &open.metadata)) {
            Change::None
        } else {
            Change::Harmless
        };
        self.store_file(open, change);
    }
}

/// Whether the `read` bytes of a journal, which had `before` and `header` when the reading began, are of one generation.
fn is_same_generation(file: &mut dyn SourceFile, before: &Metadata, header: Header, read: u64) -> bool {
    if before.len == 0 {
        return true;
    }
    let has_header = Header::read(file).is_ok_and(|now| now == header);
    let is_unchanged = || file.metadata().is_ok_and(|now| is_same_version(&now, before));
    read == before.len && has_header && (header.is_unique() || is_unchanged())
}
