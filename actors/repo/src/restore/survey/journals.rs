//! Keeps a restore from silently pairing a SQLite database with a journal of another time.
//!
//! SQLite applies a `-wal` or `-journal` file to whatever database has its name. A journal that stays beside a restored
//! database undoes the restore or corrupts the database, so it is reported. It is never removed, because it may hold
//! the only copy of recent transactions. A database that is kept does not get the snapshot's journal.
//!
//! The walk is in the order of names, so a database comes before its journals.

use std::collections::BTreeMap;

use env::files::{FileTime, Kind, Metadata};
use protocol::{
    format::tree::EntryContent,
    path::{OsStr, OsStrExt as _, Path, PathBuf},
};

use crate::{
    context::RepoContext,
    progress::RunProgress,
    restore::{RestoreOutcome, RestoreRun, plan::compare, steps::FilePart, target::destination::EntryDestination},
    sqlite_names::{JOURNALS, WAL},
    view::{SnapshotView, snapshot::Snapshot},
};

const DATABASE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The starts of a WAL in both byte orders, and of a rollback journal. Encrypted databases have them too.
const JOURNAL_MAGICS: [&[u8]; 3] = [b"\x37\x7f\x06\x82", b"\x37\x7f\x06\x83", b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7"];
/// A WAL of this length has only its header.
const WAL_HEADER_BYTES: u64 = 32;

/// A journal that was in the target, and stays beside a restored database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaleJournal {
    /// Its path in the target.
    pub path: PathBuf,
    database: PathBuf,
    len: u64,
    mtime: FileTime,
    /// Whether the walk has met a journal of this name in the snapshot.
    is_in_snapshot: bool,
    /// Whether it has no transactions, and is kept in place of the snapshot's journal.
    is_empty: bool,
}

/// The journals of one directory that existed before the restore.
#[derive(Default)]
pub struct JournalTracker {
    /// The paths of the existing journals, by the path of their database. They are listed at the first file.
    existing: Option<BTreeMap<PathBuf, Vec<PathBuf>>>,
    /// The files that are kept although they differ from the snapshot, and whose journals may still follow.
    kept_files: Vec<PathBuf>,
    /// The same for the files that are restored, or already match the snapshot.
    restored_files: Vec<PathBuf>,
    stale: BTreeMap<PathBuf, StaleJournal>,
}

impl JournalTracker {
    /// Records a file of the snapshot, to detect a SQLite database and a journal of different times. `kept_entry` is
    /// the existing entry that stays in its place, if any. Returns whether the file may be restored, which the journal
    /// of a kept database may not.
    pub fn record_and_allow(
        &mut self,
        file: &EntryDestination,
        kept_entry: Option<&Metadata>,
        part: &FilePart,
    ) -> bool {
        // Names come in order, so a file is forgotten once its journals can no longer follow.
        for paths in [&mut self.kept_files, &mut self.restored_files] {
            paths.retain(|path| file.path.as_os_str().as_bytes().starts_with(path.as_os_str().as_bytes()));
        }
        let kept_database = database_of(&file.path).filter(|database| self.kept_files.contains(database));
        if kept_database.is_some_and(|database| is_database(&sibling_of(file, database))) {
            return false;
        }

        match kept_entry {
            None => {
                // A journal is no longer stale once it is replaced, but a database makes its old journals stale.
                self.stale.remove(&file.path);
                self.restored_files.push(file.path.clone());
                self.mark_existing_journals_stale(file);
            }
            // The kept file matches the snapshot, so it counts as restored.
            Some(existing) if existing.len == part.file_len && existing.mtime == part.attributes.mtime => {
                self.stale.remove(&file.path);
                self.restored_files.push(file.path.clone());
            }
            Some(existing) => {
                self.kept_files.push(file.path.clone());
                if let Some(journal) = self.stale.get_mut(&file.path) {
                    journal.is_in_snapshot = true;
                } else if part.file_len > WAL_HEADER_BYTES {
                    self.mark_stale_if_empty(file, existing);
                }
            }
        }
        true
    }

    /// Takes the journals that the restore has not replaced. The walk must have left the directory.
    pub fn take_stale(&mut self) -> impl Iterator<Item = StaleJournal> + use<> {
        std::mem::take(&mut self.stale).into_values()
    }

    /// Records a kept journal as stale if it is empty and its database is restored. The database then lacks the
    /// transactions in the snapshot's journal.
    fn mark_stale_if_empty(&mut self, journal: &EntryDestination, existing: &Metadata) {
        let Some(database) = database_of(&journal.path).filter(|path| self.restored_files.contains(path)) else {
            return;
        };
        let is_empty = existing.len == 0 || existing.len == WAL_HEADER_BYTES && has_journal_magic(journal);
        if existing.kind == Kind::File && is_empty {
            let path = journal.path.clone();
            let len = existing.len;
            let mtime = existing.mtime;
            let stale = StaleJournal { path, database, len, mtime, is_in_snapshot: true, is_empty };
            self.stale.insert(journal.path.clone(), stale);
        }
    }

    /// Records the existing journals of a database that is being restored as stale, if they may hold transactions.
    /// SQLite would apply them to the restored database, so the user must be told.
    fn mark_existing_journals_stale(&mut self, database: &EntryDestination) {
        let journals_by_database = self.existing.get_or_insert_with(|| list_journals(database));
        for path in journals_by_database.remove(&database.path).unwrap_or_default() {
            let journal = sibling_of(database, path.clone());
            let Ok(Some(existing)) = journal.stat() else { continue };
            if may_have_transactions(&journal, &existing, database) {
                let database = database.path.clone();
                let len = existing.len;
                let mtime = existing.mtime;
                let stale = StaleJournal { path, database, len, mtime, is_in_snapshot: false, is_empty: false };
                self.stale.insert(journal.path, stale);
            }
        }
    }
}

/// Lists the journals in the directory of `file`. One listing is cheaper than two lookups for each restored file.
fn list_journals(file: &EntryDestination) -> BTreeMap<PathBuf, Vec<PathBuf>> {
    let mut journals = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
    let names = file.directory.names().unwrap_or_default();
    for name in names.iter() {
        if let Some(database) = database_of(Path::new(name)) {
            journals.entry(file.path.with_file_name(database)).or_default().push(file.path.with_file_name(name));
        }
    }
    journals
}

/// The path of the database, if `journal` has the name of a journal.
pub fn database_of(journal: &Path) -> Option<PathBuf> {
    let name = journal.file_name()?.as_bytes();
    let database = JOURNALS.iter().find_map(|suffix| name.strip_suffix(suffix.as_bytes()))?;
    (!database.is_empty()).then(|| journal.with_file_name(OsStr::from_bytes(database)))
}

fn sibling_of(file: &EntryDestination, path: PathBuf) -> EntryDestination {
    EntryDestination { directory: file.directory.clone(), path }
}

/// The first bytes of a regular file, if it has that many and can be read.
fn read_header(file: &EntryDestination, len: usize) -> Option<Vec<u8>> {
    let mut header = vec![0; len];
    let is_read = compare::read_full(&mut *file.open().ok()?, &mut header).ok()?;
    is_read.then_some(header)
}

fn has_magic(file: &EntryDestination, magic: &[u8]) -> bool {
    read_header(file, magic.len()).is_some_and(|header| header == magic)
}

/// Whether an existing file is a SQLite database. An encrypted one is recognized only by a journal beside it.
pub fn is_database(file: &EntryDestination) -> bool {
    let has_journal = |suffix: &&str| {
        let mut path = file.path.clone().into_os_string();
        path.push(suffix);
        has_journal_magic(&sibling_of(file, path.into()))
    };
    has_magic(file, DATABASE_MAGIC)
        || file.stat().is_ok_and(|existing| existing.is_some()) && JOURNALS.iter().any(has_journal)
}

fn has_journal_magic(file: &EntryDestination) -> bool {
    JOURNAL_MAGICS.iter().any(|magic| has_magic(file, magic))
}

/// Whether a journal may hold transactions. SQLite retires one by truncating it, or by zeroing its header.
fn may_have_transactions(journal: &EntryDestination, existing: &Metadata, database: &EntryDestination) -> bool {
    if existing.kind != Kind::File || existing.len == 0 {
        return false;
    }
    if has_journal_magic(journal) {
        // A WAL that has only its header holds no transaction.
        return existing.len != WAL_HEADER_BYTES;
    }
    // It may be unreadable, so it counts unless its header is zeroed. The database must be a real one, because the
    // name alone proves nothing, as in `travel` and `travel-journal`.
    !has_magic(journal, &[0]) && has_magic(database, DATABASE_MAGIC)
}

/// Warns if the snapshot has a WAL with transactions beside the single file that is restored.
pub async fn warn_of_omitted_wal(view: &SnapshotView, snapshot: &Snapshot, file: &Path, progress: &RunProgress) {
    let mut wal = file.to_path_buf().into_os_string();
    wal.push(WAL);
    let wal = PathBuf::from(wal);
    let stored = view.require_entry(snapshot, &wal).await;
    if stored.is_ok_and(|entry| matches!(entry.what, EntryContent::File { len, .. } if len > WAL_HEADER_BYTES)) {
        progress.warn(format!(
            "The snapshot also has {}, which holds the latest transactions of this database. Restore it into the same \
             directory before you open the database.",
            protocol::path::shown(&wal).display()
        ));
    }
}

/// Reports the old SQLite journals that remain beside restored databases as problems. It drops those that the snapshot
/// has as they are, which the walk misses if they are not selected.
pub async fn report_stale(
    context: &RepoContext,
    snapshot: &Snapshot,
    run: &RestoreRun,
    is_single_file: bool,
    mut outcome: RestoreOutcome,
) -> RestoreOutcome {
    if outcome.stale_journals.is_empty() {
        return outcome;
    }
    let view = SnapshotView::new(context.clone(), run.segments.clone());
    let start = run.path.as_deref().unwrap_or(Path::new("/"));
    let start = if is_single_file { start.parent().unwrap_or(start) } else { start };

    for mut journal in std::mem::take(&mut outcome.stale_journals) {
        let stored_path = start.join(journal.path.strip_prefix(&run.target).unwrap_or(&journal.path));
        let stored = view.require_entry(snapshot, &stored_path).await.ok();
        let is_same = stored.as_ref().is_some_and(|entry| {
            matches!(entry.what, EntryContent::File { len, .. } if len == journal.len)
                && entry.attributes.mtime == journal.mtime
        });
        if is_same {
            continue;
        }
        journal.is_in_snapshot |= stored.is_some();
        outcome.problems.add(&journal.database, journal.problem_message());
        outcome.stale_journals.push(journal);
    }
    outcome
}

impl StaleJournal {
    /// The problem to report for this journal. Its advice ends with another restore, because a program that stops
    /// writes its journal into the database.
    fn problem_message(&self) -> String {
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let database = name(&self.database);
        let journal = name(&self.path);
        let files = if self.is_in_snapshot { format!("{database} and {journal}") } else { database };
        let harm = if self.is_empty {
            "is empty, so the restored database lacks the transactions in the snapshot's journal"
        } else {
            "SQLite would apply it to the restored database"
        };
        format!(
            "the journal {journal} beside it is not from the snapshot, and {harm}. Stop the program that uses the \
             database, move {journal} away if it is still there, and restore {files} again with --overwrite always"
        )
    }
}
