//! The overwrite policy of a restore that continues an unfinished one, possibly after a power failure.
//!
//! A restored file may then have its final name and attributes, but only a part of its content. A restore gives a file
//! the snapshot's mtime before it removes the mark of an unfinished file, whereas an edit sets the current time.
//!
//! Invariant: a file that an earlier run may have written is compared byte by byte, and one that was edited since the
//! first run began is kept. A restore that knows of no first run repairs a file with that mtime only if it is too short
//! and begins like the snapshot's, because some programs keep the mtime of a file that they change.

use env::files::{Attributes, FileTime, Kind, Metadata};
use protocol::time::UnixMillis;

use crate::restore::{OverwritePolicy, has_unfinished_mode};

/// FAT rounds times to two seconds, and no file system is coarser.
const ROUNDING_SECS: u64 = 2;
/// A file system that rounds times keeps multiples of this at best.
const ROUNDING_NANOS: u32 = 100;

/// The facts by which a repeated run judges existing entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContinuedRestore {
    /// The start of the first run.
    first_run_started: FileTime,
    preexisting: PreexistingEntries,
}

/// The treatment of entries that were there before the first run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreexistingEntries {
    /// There were none.
    Absent,
    Kept,
    KeptIfNewer,
    Replaced,
    /// They were compared, and may be replaced unless they have changed since.
    Compared,
}

impl OverwritePolicy {
    /// The policy that continues a restore which began with this one at `first_run_started`. [`Self::Refuse`] means
    /// that it found none of its files in the target. [`Self::Always`] already compares everything, and spares no edit.
    pub fn continued(self, first_run_started: UnixMillis) -> Self {
        let preexisting = match self {
            Self::Refuse => PreexistingEntries::Absent,
            Self::Never => PreexistingEntries::Kept,
            Self::IfNewer => PreexistingEntries::KeptIfNewer,
            Self::IfChanged => PreexistingEntries::Replaced,
            Self::Always | Self::Continue(_) => return self,
        };
        Self::since(first_run_started, preexisting)
    }

    /// The policy for a target whose entries were found to be replaceable at `compared_at`. It keeps each file that has
    /// changed or arrived since, whatever its mtime.
    pub fn after_comparison(compared_at: UnixMillis) -> Self {
        Self::since(compared_at, PreexistingEntries::Compared)
    }

    fn since(first_run_started: UnixMillis, preexisting: PreexistingEntries) -> Self {
        let secs = i64::try_from(first_run_started.0 / 1000).unwrap_or(i64::MAX);
        let nanos = u32::try_from(first_run_started.0 % 1000 * 1_000_000).unwrap_or(0);
        Self::Continue(ContinuedRestore { first_run_started: FileTime { secs, nanos }, preexisting })
    }

    /// Whether it keeps every entry that no restore has written, with its attributes.
    pub(in crate::restore) fn keeps_all_existing(self) -> bool {
        matches!(
            self,
            Self::Never
                | Self::Continue(ContinuedRestore {
                    preexisting: PreexistingEntries::Absent | PreexistingEntries::Kept,
                    ..
                })
        )
    }

    /// Whether the existing entry is kept in place of a file of `len` bytes. One that a power failure may have cut is not.
    pub(in crate::restore) fn keeps_file(self, existing: &Metadata, wanted: &Attributes, len: u64) -> bool {
        let may_be_truncated = looks_restored(existing, wanted) && existing.len < len;
        !may_be_truncated && self.keeps_entry(existing, wanted)
    }

    /// Whether the content of an existing file decides its fate. The comparison has left out each file that differed, so
    /// one that differs now has come with a directory that was moved or mounted since.
    pub(in crate::restore) fn keeps_if_different(self, existing: &Metadata, wanted: &Attributes) -> bool {
        let is_compared =
            matches!(self, Self::Continue(ContinuedRestore { preexisting: PreexistingEntries::Compared, .. }));
        is_compared
            && existing.kind == Kind::File
            && !has_unfinished_mode(existing)
            && !looks_restored(existing, wanted)
    }

    /// Whether an earlier run may have created this entry.
    pub(in crate::restore) fn may_be_from_earlier_run(self, existing: &Metadata) -> bool {
        matches!(self, Self::Continue(continuation) if continuation.may_be_from_earlier_run(existing))
    }
}

impl ContinuedRestore {
    /// Whether a restore that continues an interrupted one keeps an existing entry. Edits since the first run began are
    /// kept, that run's own files are not, and the rest follows the first run's overwrite policy.
    pub(in crate::restore) fn keeps_entry(self, existing: &Metadata, wanted: &Attributes) -> bool {
        if has_unfinished_mode(existing) {
            return false;
        }
        if existing.kind != Kind::Directory {
            if self.preexisting == PreexistingEntries::Compared && existing.ctime >= self.first_run_started {
                return true;
            }
            // An earlier run may have written only a part of it, so it must be compared.
            if looks_restored(existing, wanted) && self.may_be_from_earlier_run(existing) {
                return false;
            }
            // Somebody has edited it since the first run began.
            if existing.mtime >= self.first_run_started && self.has_changed_since_first_run(existing) {
                return true;
            }
        }
        match self.preexisting {
            PreexistingEntries::Absent | PreexistingEntries::Kept => true,
            PreexistingEntries::KeptIfNewer => existing.mtime >= wanted.mtime,
            PreexistingEntries::Replaced | PreexistingEntries::Compared => false,
        }
    }

    /// Whether an earlier run may have created an entry. The ctime is consulted only if the policy keeps entries that
    /// were there before the first run.
    fn may_be_from_earlier_run(self, existing: &Metadata) -> bool {
        matches!(
            self.preexisting,
            PreexistingEntries::Absent | PreexistingEntries::Replaced | PreexistingEntries::Compared
        ) || self.has_changed_since_first_run(existing)
    }

    /// Whether an entry's ctime is at or after the start of the first run, allowing for rounded times.
    fn has_changed_since_first_run(self, existing: &Metadata) -> bool {
        existing.ctime.secs.saturating_add_unsigned(ROUNDING_SECS) >= self.first_run_started.secs
    }
}

/// Whether an entry has the kind and the mtime that a restore gives it.
fn looks_restored(existing: &Metadata, wanted: &Attributes) -> bool {
    existing.kind == wanted.kind && is_same_time(existing.mtime, wanted.mtime)
}

/// Whether a stored time is the wanted one, as far as the file system can represent it.
pub fn is_same_time(stored: FileTime, wanted: FileTime) -> bool {
    let is_rounded = match stored.nanos {
        // A whole second may have been rounded, by up to two seconds on FAT.
        0 => stored.secs.abs_diff(wanted.secs) <= ROUNDING_SECS,
        nanos if nanos.is_multiple_of(ROUNDING_NANOS) => {
            // exFAT keeps hundredths of a second.
            stored.secs == wanted.secs && nanos.abs_diff(wanted.nanos) < 10_000_000
        }
        _ => false,
    };
    stored == wanted || is_rounded
}
