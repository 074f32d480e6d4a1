//! Finds the entries that an earlier run of a recovery has taken from an older snapshot, because a newer one was damaged.
//!
//! Invariant: only an entry that is still as that run wrote it is removed or replaced, so the older snapshot has
//! everything that is lost. No symbolic link below the target is followed.

use std::{collections::BTreeMap, io, sync::Arc};

use env::{
    Files,
    files::{Directory, FileTime, Kind, Metadata, Name},
};
use protocol::{
    format::tree::EntryContent,
    path::{Path, PathBuf},
};

use super::{
    OverwritePolicy,
    plan::batches::restorable_kind,
    survey::is_same_time,
    target::{destination, read_only::TemporarilyWritable},
};
use crate::{diff::PathChange, last_state::journal_paths_of, problems::FileProblems};

/// An entry of an older snapshot that a newer one lacks, or has in another version.
#[derive(Debug, Clone)]
pub struct SupersededEntry {
    /// Its path in the snapshots.
    path: PathBuf,
    /// Its path below the target.
    restored_path: PathBuf,
    kind: Kind,
    len: u64,
    mtime: FileTime,
    /// Whether a restore of the newer version can take its place. Otherwise it is removed.
    has_successor: bool,
}

/// The result of [`withdraw_superseded`].
#[derive(Debug, Default)]
pub struct WithdrawalOutcome {
    /// The paths in the snapshots of the entries that a restore has to replace.
    pub outdated: Vec<PathBuf>,
    /// The number of entries that were removed.
    pub removed: u64,
    /// The entries that could not be removed.
    pub problems: FileProblems,
}

impl SupersededEntry {
    /// Describes the older side of a change between two snapshots, which was restored to `restored_path` below the
    /// target. Returns `None` if there is nothing to undo: the entry is new, of an unknown kind, or stays a directory.
    pub fn of(change: &PathChange<'_>, restored_path: &Path) -> Option<Self> {
        let before = change.before?;
        let kind = restorable_kind(&before.what)?;
        let stays_directory = change.after.map(|after| matches!(after.what, EntryContent::Directory { .. }));
        if kind == Kind::Directory && stays_directory == Some(true) {
            return None;
        }
        Some(Self {
            path: change.path.into(),
            restored_path: restored_path.into(),
            kind,
            len: if let EntryContent::File { len, .. } = before.what { len } else { 0 },
            mtime: before.attributes.mtime,
            has_successor: kind != Kind::Directory && stays_directory == Some(false),
        })
    }

    /// Whether an existing entry is this version. A power failure may have cut it.
    fn matches_existing(&self, existing: &Metadata) -> bool {
        match existing.kind {
            kind if kind != self.kind => false,
            Kind::Directory => true,
            Kind::File if existing.len > self.len => false,
            _ => is_same_time(existing.mtime, self.mtime),
        }
    }
}

/// Undoes what an earlier recovery took from an older snapshot because a newer one was damaged. Removes the entries
/// that have no newer version, and returns those that have one. `entries` are in path order, and `overwrite` is the
/// policy of a restore that continues the earlier run. Blocks.
pub fn withdraw_superseded(
    files: &dyn Files,
    target: &Path,
    overwrite: OverwritePolicy,
    entries: Vec<SupersededEntry>,
) -> WithdrawalOutcome {
    let mut withdrawal = WithdrawalOutcome::default();
    // The restore reports a target that cannot be opened.
    let Ok(root) = files.directory(target) else { return withdrawal };
    let in_use = databases_in_use(&root, &entries);
    // In reverse order, the contents of a directory are removed before it.
    for entry in entries.into_iter().rev() {
        let Ok((parent, name)) = destination::open_parent_below(root.clone(), &entry.restored_path) else { continue };
        // An entry that is no longer as the earlier run wrote it may hold the user's edits.
        if !parent
            .stat(name)
            .is_ok_and(|existing| entry.matches_existing(&existing) && overwrite.may_be_from_earlier_run(&existing))
        {
            continue;
        }
        // A database that a program has used since may have edits in its journal, so both stay.
        if in_use.iter().any(|database| {
            entry.restored_path == *database || journal_paths_of(database).contains(&entry.restored_path)
        }) {
            continue;
        }
        if entry.has_successor {
            withdrawal.outdated.push(entry.path);
            continue;
        }
        match remove_even_if_read_only(&parent, name) {
            Ok(()) => withdrawal.removed += 1,
            // It has files of the user's.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) => {
                let reason = format!("it comes from an older snapshot, and cannot be removed: {error}");
                withdrawal.problems.add(&target.join(&entry.restored_path), reason);
            }
        }
    }
    withdrawal
}

/// The files beside which a program has written a journal. Their edits may be there, although they look untouched.
fn databases_in_use(root: &Arc<dyn Directory>, entries: &[SupersededEntry]) -> Vec<PathBuf> {
    let by_path: BTreeMap<&Path, &SupersededEntry> =
        entries.iter().map(|entry| (&*entry.restored_path, entry)).collect();
    let was_written_by_program = |journal: &PathBuf| {
        let existing = destination::stat_below(root.clone(), journal);
        existing
            .is_ok_and(|existing| by_path.get(&**journal).is_none_or(|restored| !restored.matches_existing(&existing)))
    };
    let files = entries.iter().filter(|entry| entry.kind == Kind::File);
    files
        .filter(|file| journal_paths_of(&file.restored_path).iter().any(was_written_by_program))
        .map(|file| file.restored_path.clone())
        .collect()
}

fn remove_even_if_read_only(parent: &Arc<dyn Directory>, name: Name<'_>) -> io::Result<()> {
    match parent.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let _unlocked = TemporarilyWritable::new(parent);
            parent.remove(name)
        }
        removed => removed,
    }
}
