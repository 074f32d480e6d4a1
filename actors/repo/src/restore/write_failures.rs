//! Handles a target that is full or not writable. A failed write reveals the limit, and files that cannot fit either
//! are then not downloaded.
//!
//! Invariant: nothing is left out on a guess: it needs at least as much as something that was refused
//! when nothing else was being written, and its file system says the same. Quotas tell little; those
//! that bind root are of directories, as may be leave to write, and say nothing of others.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use env::files::Metadata;

use super::{
    destination::Destination,
    file::nothing_made,
    steps::{Part, PlannedPart, TargetState, Wave},
};

/// What writing has found out.
pub struct WriteFailures {
    known: Mutex<Known>,
    /// Whether a user's own quota does not count.
    is_root: bool,
}

#[derive(Default)]
struct Known {
    /// The least that was refused, and where.
    lacks: BTreeMap<Scope, WriteRefusal>,
    /// A file that is wanted no more, though not all of it was fetched.
    given_up: Option<PathBuf>,
}

/// For what a refusal holds: a file system, or a directory on it.
type Scope = (u64, Option<u64>);

/// What was refused.
#[derive(Debug, Clone, Copy)]
pub struct WriteRefusal {
    /// Bytes that it needed at least.
    bytes: u64,
    /// Why.
    pub reason: io::ErrorKind,
}

impl WriteRefusal {
    /// None: others may be written all the same.
    pub fn of(error: &io::Error, bytes: u64) -> Option<Self> {
        let reason = error.kind();
        let is_refused = is_full(reason) || reason == io::ErrorKind::ReadOnlyFilesystem;
        is_refused.then_some(Self { bytes, reason })
    }
}

/// Whether there would have been room for less.
pub fn is_full(reason: io::ErrorKind) -> bool {
    matches!(reason, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether nothing more can be written to a file.
pub fn is_final(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::FileTooLarge || WriteRefusal::of(error, 0).is_some()
}

impl WriteFailures {
    /// Nothing is known yet.
    pub fn new(is_root: bool) -> Self {
        Self { known: Mutex::default(), is_root }
    }

    fn scope(&self, lack: WriteRefusal, directory: &Metadata) -> Scope {
        let is_everywhere = match lack.reason {
            io::ErrorKind::QuotaExceeded => !self.is_root,
            reason => reason == io::ErrorKind::StorageFull,
        };
        (directory.device, (!is_everywhere).then_some(directory.inode))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Something was refused at a place.
    pub fn lacked(&self, place: &Destination, lack: WriteRefusal) {
        // What cannot be looked at any more says so itself when it is written to.
        let Ok(found) = place.directory.metadata() else { return };
        let mut known = self.known();
        let least = known.lacks.entry(self.scope(lack, &found)).or_insert(lack);
        if lack.bytes < least.bytes {
            *least = lack;
        }
    }

    /// What took room there is gone. How much a quota allows now is not told.
    pub fn freed(&self) {
        self.known().lacks.retain(|_, lack| lack.reason != io::ErrorKind::QuotaExceeded);
    }

    /// Whether anything was.
    pub fn is_short(&self) -> bool {
        !self.known().lacks.is_empty()
    }

    /// Nothing is made of a file of which more would come.
    pub fn give_up(&self, path: &Path) {
        self.known().given_up = Some(path.into());
    }

    /// Whether the rest of this file is wanted no more.
    pub fn is_given_up(&self, path: &Path) -> bool {
        self.known().given_up.as_deref() == Some(path)
    }

    /// Leaves out of a wave what begins in it and cannot fit. True: the last file, of which more
    /// would come, is among that.
    pub fn leave_out(&self, wave: &mut Wave) -> bool {
        let (outcome, mut rest_left) = (&mut wave.outcome, false);
        wave.parts.retain(|PlannedPart { place, target_state, part }| {
            let needed = if part.first { needed(part) } else { 0 };
            let refused = if needed > 0 { self.refuses(place, needed) } else { None };
            if let Some(reason) = refused {
                rest_left = !part.last;
                outcome.refused(
                    &place.path,
                    nothing_made(matches!(target_state, TargetState::New), &reason.to_string()),
                    reason,
                );
            }
            refused.is_none()
        });
        rest_left
    }

    /// Why so much cannot be written to a place, as far as is known.
    fn refuses(&self, place: &Destination, needed: u64) -> Option<io::ErrorKind> {
        // What cannot be looked at says so itself when it is written to.
        let found = place.directory.metadata().ok()?;
        let lacks = [None, Some(found.inode)].map(|within| self.known().lacks.get(&(found.device, within)).copied());
        let mut lacks = lacks.into_iter().flatten().filter(|lack| needed >= lack.bytes);
        let has_room = || place.directory.room().is_ok_and(|room| needed <= room);
        lacks.find(|lack| lack.reason != io::ErrorKind::StorageFull || !has_room()).map(|lack| lack.reason)
    }
}

/// The least that has to be written of a file that begins here: what follows may be holes.
fn needed(part: &Part) -> u64 {
    if part.pieces.iter().all(|piece| piece.same) {
        return 0;
    }
    part.pieces.iter().filter(|at| !at.is_hole()).map(|at| at.piece.len()).sum()
}
