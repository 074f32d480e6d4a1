//! The survey of locks. A dry run and a real one ask the same questions here, so that they agree.

use std::{io, sync::Arc};

use env::files::{Attributes, Directory, Kind, Metadata};

use super::TargetSurvey;
use crate::restore::target::locks::{self, LiftedLock};

/// The lock of a directory in the target.
pub(super) enum DirectoryLock {
    None,
    /// It is lifted only for a change, because nothing would bring it back after a power failure.
    Liftable(Arc<dyn Directory>),
    Lifted(LiftedLock),
    /// The restore may not lift these flags.
    Stays(u32),
}

impl DirectoryLock {
    /// Lifts a lock that may be lifted. It stays if this process lacks the capability.
    pub fn lift(&mut self) {
        if let Self::Liftable(directory) = self {
            *self = match LiftedLock::new(directory.clone()) {
                Ok(lifted) => lifted.map_or(Self::None, Self::Lifted),
                Err(_) => Self::Stays(env::files::IMMUTABLE_FLAGS),
            };
        }
    }
}

impl TargetSurvey {
    /// Fails if a lock forbids creating or replacing an entry of the directory that was entered last.
    pub(super) fn require_unlocked(&mut self, existing: Option<&Metadata>, wanted: &Attributes) -> io::Result<()> {
        if existing.is_some_and(|existing| locks::stays_locked(existing, wanted)) {
            return Err(locks::locked_error(locks::LOCKED));
        }
        let Some(frame) = self.stack.last_mut() else { return Ok(()) };
        frame.lock.lift();
        match frame.lock {
            DirectoryLock::Stays(locks::APPEND_ONLY) if existing.is_none() && wanted.kind == Kind::Directory => Ok(()),
            DirectoryLock::Stays(_) => Err(locks::locked_error(locks::IN_LOCKED_DIRECTORY)),
            _ => Ok(()),
        }
    }
}
