//! Finds and examines the journals of SQLite databases in the current directory, on the disk or as they were pinned.

use std::io;

use env::files::{Kind, Metadata, SourceFile};
use protocol::codec::blob::Blob;

use super::SqliteRole;
use crate::{
    backup::scan::{
        directory::DirectoryStack,
        file::{
            file_copy::read_start_and_rewind,
            is_same_version,
            open_file::{ChangeDuringRead, OpenSourceFile},
        },
    },
    paths,
    sqlite_names::{JOURNALS, ROLLBACK_JOURNAL, WAL, WAL_INDEX},
};

/// The length of a WAL's header. That of a rollback journal is shorter.
pub const JOURNAL_HEADER_BYTES: usize = 32;
/// The start of a WAL. The next byte gives the byte order of its checksums.
const WAL_MAGIC: &[u8] = &[0x37, 0x7f, 0x06];
/// The start of a rollback journal that has to be played back.
const ROLLBACK_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// The first bytes of a journal, which identify its generation. A shorter file is padded with zeros.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct JournalHeader([u8; JOURNAL_HEADER_BYTES]);

impl JournalHeader {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let mut header = Self::default();
        let len = bytes.len().min(JOURNAL_HEADER_BYTES);
        header.0[..len].copy_from_slice(&bytes[..len]);
        header
    }

    pub(super) fn read(file: &mut dyn SourceFile) -> io::Result<Self> {
        Ok(Self::from_bytes(&read_start_and_rewind(file, JOURNAL_HEADER_BYTES as u64)?))
    }

    pub(super) fn is_wal(&self) -> bool {
        self.0.starts_with(WAL_MAGIC)
    }

    /// Whether it has random numbers, so that the same header cannot return in a later generation.
    fn is_unique(&self) -> bool {
        self.is_wal() || self.0.starts_with(ROLLBACK_MAGIC)
    }
}

pub(super) fn with_suffix(name: &Blob, suffix: &str) -> Blob {
    Blob([&name.0[..], suffix.as_bytes()].concat())
}

pub(super) fn has_suffix(name: &[u8], suffix: &str) -> bool {
    name.len().checked_sub(suffix.len()).is_some_and(|at| name[at..].eq_ignore_ascii_case(suffix.as_bytes()))
}

/// Whether a name ends as that of a journal does, in any case.
pub fn is_journal_name(name: &[u8]) -> bool {
    JOURNALS.iter().any(|suffix| has_suffix(name, suffix))
}

impl DirectoryStack {
    /// Whether the listing of the current directory has a SQLite journal for this name.
    pub fn lists_journal_of(&self, database_name: &Blob) -> bool {
        let Some(frame) = self.current() else { return false };
        JOURNALS.map(str::as_bytes).iter().any(|suffix| {
            frame.pending_names.has_name_with_suffix(&database_name.0, suffix)
                || self.system().ignores_case()
                    && frame.pending_names.find_journal_ignoring_case(&database_name.0, suffix).is_some()
        })
    }

    /// The name of a journal. SQLite spells it as the program spelled the database, which may be in another case.
    pub(super) fn journal_name(&self, database_name: &Blob, suffix: &str) -> Blob {
        let exact_name = with_suffix(database_name, suffix);
        if let Some(frame) = self.current()
            && self.system().ignores_case()
            && !frame.pending_names.has_name(&exact_name.0)
            && let Some(other_spelling) =
                frame.pending_names.find_journal_ignoring_case(&database_name.0, suffix.as_bytes())
        {
            return other_spelling.clone();
        }
        exact_name
    }

    /// Whether a name is the `-shm` file of a database. SQLite rebuilds that from the WAL, so its content is
    /// irrelevant.
    pub(super) fn is_wal_index(&self, name: &Blob) -> bool {
        let Some(frame) = self.current() else { return false };
        let Some(database_name) = name.0.strip_suffix(WAL_INDEX.as_bytes()) else { return false };
        frame.pending_names.has_name(database_name)
            && frame.pinned_journals.contains_key(&Blob([database_name, WAL.as_bytes()].concat()))
    }

    /// The length of a regular file in the current directory. This does not open it, because it may be excluded.
    pub(super) fn cached_file_len(&self, name: &Blob) -> Option<u64> {
        let metadata =
            self.current_dir().and_then(|directory| directory.stat_cached(paths::to_entry_name(name)?)).ok()?;
        (metadata.kind == Kind::File).then_some(metadata.len)
    }

    /// Whether a database has a journal on the disk, even an empty or excluded one.
    pub(super) fn has_journal_on_disk(&self, database_name: &Blob) -> bool {
        JOURNALS.iter().any(|suffix| self.cached_file_len(&self.journal_name(database_name, suffix)).is_some())
    }

    /// Whether a journal may have transactions: it is longer than a header, and SQLite has not cleared it.
    pub(super) fn journal_has_content(&self, name: &Blob) -> bool {
        self.cached_file_len(name).is_some_and(|len| len > JOURNAL_HEADER_BYTES as u64)
            && !self.is_cleared_journal(name)
    }

    /// Whether a name is a rollback journal that SQLite would ignore, because its first byte is zero. With
    /// `journal_mode=PERSIST`, a commit zeroes the header and keeps the file.
    fn is_cleared_journal(&self, name: &Blob) -> bool {
        let read_first_byte = || -> io::Result<Vec<u8>> {
            let mut file = self.current_dir()?.file(paths::to_entry_name(name)?)?;
            read_start_and_rewind(&mut *file, 1)
        };
        has_suffix(&name.0, ROLLBACK_JOURNAL) && read_first_byte().is_ok_and(|first_byte| first_byte == [0])
    }

    /// Keeps a journal, or the fact that it does not exist, until the walk comes to its name.
    pub(super) fn add_pinned_journal(&mut self, name: Blob, journal: Option<OpenSourceFile>) {
        let Some(frame) = self.current_mut() else { return };
        if journal.is_some() {
            // It may have been created after the directory was listed.
            frame.pending_names.insert_if_missing(&name);
        }
        frame.pinned_journals.insert(name, journal);
    }

    pub fn take_pinned_journal(&mut self, name: &Blob) -> Option<OpenSourceFile> {
        self.current_mut()?.pinned_journals.remove(name)?
    }

    /// Whether a name is the pinned journal of a database that was read. No other version of it matches that reading.
    pub fn must_store_pinned_journal(&self, name: &Blob) -> bool {
        let journal = self.current().and_then(|frame| frame.pinned_journals.get(name)?.as_ref());
        journal.is_some_and(|journal| matches!(journal.sqlite_role, SqliteRole::Journal { may_reuse: false, .. }))
    }

    /// The result of `stat` at the time when a journal was pinned, or `None` if the name is no pinned journal. It also
    /// releases the pinned journals that the walk has passed.
    pub fn stat_pinned_journal(&mut self, name: &Blob) -> Option<io::Result<Metadata>> {
        let frame = self.current_mut().filter(|frame| !frame.pinned_journals.is_empty())?;
        frame.pinned_journals.retain(|pinned_name, _| pinned_name >= name);
        Some(match frame.pinned_journals.get(name)? {
            Some(journal) => Ok(journal.metadata.clone()),
            None => Err(io::ErrorKind::NotFound.into()),
        })
    }
}

/// Classifies the change to a SQLite journal since it was captured with `pinned_header`. A reset by SQLite invalidates
/// what was read, whereas appended data does no harm.
pub fn journal_change(journal: &mut OpenSourceFile, pinned_header: JournalHeader) -> ChangeDuringRead {
    if !is_same_generation(&mut *journal.file, &journal.metadata, pinned_header, journal.bytes_read) {
        ChangeDuringRead::Modified
    } else if journal.file.metadata().is_ok_and(|current| is_same_version(&current, &journal.metadata)) {
        ChangeDuringRead::None
    } else {
        ChangeDuringRead::Harmless
    }
}

/// Whether the bytes that were read of a journal are of one generation, which means that SQLite has not reset it since
/// it had `metadata_before` and `header_before`.
pub(super) fn is_same_generation(
    file: &mut dyn SourceFile,
    metadata_before: &Metadata,
    header_before: JournalHeader,
    bytes_read: u64,
) -> bool {
    if metadata_before.len == 0 {
        return true;
    }
    let has_same_header = JournalHeader::read(file).is_ok_and(|header| header == header_before);
    let is_unchanged = || file.metadata().is_ok_and(|current| is_same_version(&current, metadata_before));
    // A header without random numbers could recur after a reset, so the metadata must then be unchanged too.
    bytes_read == metadata_before.len && has_same_header && (header_before.is_unique() || is_unchanged())
}
