//! The suffixes that SQLite appends to the name of a database for the files that belong to it.

/// The write-ahead log (WAL).
pub const WAL: &str = "-wal";
/// The rollback journal.
pub const ROLLBACK_JOURNAL: &str = "-journal";
/// The index of the WAL, which SQLite can rebuild.
pub const WAL_INDEX: &str = "-shm";

/// The files that can hold transactions, in the order of their names.
pub const JOURNALS: [&str; 2] = [ROLLBACK_JOURNAL, WAL];
/// All files that belong to a database, and that corrupt another version of it.
pub const ALL: [&str; 3] = [WAL, ROLLBACK_JOURNAL, WAL_INDEX];

/// The name of the database to which a file of this name would belong.
pub fn database_of(name: &[u8]) -> Option<&[u8]> {
    ALL.iter().find_map(|suffix| name.strip_suffix(suffix.as_bytes()))
}
