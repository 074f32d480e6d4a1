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
    format::tree::What,
    path::{Path, PathBuf},
};

use super::{
    Overwrite,
    plan::batches::kind_of,
    survey::is_same_time,
    target::{destination, read_only::Unlocked},
};
use crate::{diff::Change, last_state::journals, problems::Problems};

/// An entry of an older snapshot that a newer one lacks, or has in another version.
#[derive(Debug, Clone)]
pub struct Superseded {
    /// Its path in the snapshots.
    path: PathBuf,
    /// Its path below the target.
    restored: PathBuf,
    kind: Kind,
    len: u64,
    mtime: FileTime,
    /// Whether a restore of the newer version can take its place. Otherwise it is removed.
    has_successor: bool,
}

/// The result of [`withdraw`].
#[derive(Debug, Default)]
pub struct Withdrawal {
    /// The paths in the snapshots of the entries that a restore has to replace.
    pub outdated: Vec<PathBuf>,
    /// The number of entries that were removed.
    pub removed: u64,
    /// The entries that could not be removed.
    pub problems: Problems,
}

impl Superseded {
    /// The older side of a change, which was restored to `restored_path` below the target. A directory that stays is
    /// `None`.
    pub fn of(change: &Change<'_>, restored_path: &Path) -> Option<Self> {
        let before = change.before?;
        let kind = kind_of(&before.what)?;
        let stays_directory = change.after.map(|after| matches!(after.what, What::Directory { .. }));
        if kind == Kind::Directory && stays_directory == Some(true) {
            return None;
        }
        Some(Self {
            path: change.path.into(),
            restored: restored_path.into(),
            kind,
            len: if let What::File { len, .. } = before.what { len } else { 0 },
            mtime: before.attributes.mtime,
            has_successor: kind != Kind::Directory && stays_directory == Some(false),
        })
    }

    /// Whether an existing entry is this version. A power failure may have cut it.
    fn is(&self, existing: &Metadata) -> bool {
        match existing.kind {
            kind if kind != self.kind => false,
            Kind::Directory => true,
            Kind::File if existing.len > self.len => false,
            _ => is_same_time(existing.mtime, self.mtime),
        }
    }
}

/// Removes the entries that have no newer version, and returns those that have one. `entries` are in path order, and
/// `overwrite` is the policy of a restore that continues the earlier run. Blocks.
pub fn withdraw(files: &dyn Files, target: &Path, overwrite: Overwrite, entries: Vec<Superseded>) -> Withdrawal {
    let mut withdrawal = Withdrawal::default();
    // The restore reports a target that cannot be opened.
    let Ok(root) = files.directory(target) else { return withdrawal };
    let in_use = databases_in_use(&root, &entries);
    // In reverse order, the contents of a directory are removed before it.
    for entry in entries.into_iter().rev() {
        let Ok((parent, name)) = destination::parent_below(root.clone(), &entry.restored) else { continue };
        if !parent.stat(name).is_ok_and(|existing| entry.is(&existing) && overwrite.may_have_made(&existing)) {
            continue;
        }
        if in_use.iter().any(|database| entry.restored == *database || journals(database).contains(&entry.restored)) {
            continue;
        }
        if entry.has_successor {
            withdrawal.outdated.push(entry.path);
            continue;
        }
        match remove(&parent, name) {
            Ok(()) => withdrawal.removed += 1,
            // It has files of the user's.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) => {
                let reason = format!("it comes from an older snapshot, and cannot be removed: {error}");
                withdrawal.problems.add(&target.join(&entry.restored), reason);
            }
        }
    }
    withdrawal
}

/// The files beside which a program has written a journal. Their edits may be there, although they look untouched.
fn databases_in_use(root: &Arc<dyn Directory>, entries: &[Superseded]) -> Vec<PathBuf> {
    let by_path: BTreeMap<&Path, &Superseded> = entries.iter().map(|entry| (&*entry.restored, entry)).collect();
    let was_written_by_program = |journal: &PathBuf| {
        let existing = destination::stat_below(root.clone(), journal);
        existing.is_ok_and(|existing| by_path.get(&**journal).is_none_or(|restored| !restored.is(&existing)))
    };
    let files = entries.iter().filter(|entry| entry.kind == Kind::File);
    files
        .filter(|file| journals(&file.restored).iter().any(was_written_by_program))
        .map(|file| file.restored.clone())
        .collect()
}

fn remove(parent: &Arc<dyn Directory>, name: Name<'_>) -> io::Result<()> {
    match parent.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let _unlocked = Unlocked::new(parent);
            parent.remove(name)
        }
        removed => removed,
    }
}
