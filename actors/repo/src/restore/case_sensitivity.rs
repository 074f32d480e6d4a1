//! Detects name collisions on case-insensitive file systems.
//!
//! Invariant: what is found there is taken for what a name of the snapshot is to be only if it has that
//! name. It may be what this restore has just made of another.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
};

use env::files::{Metadata, Name, Names};

use super::destination::{Destination, Identity};

/// Why something cannot have its name.
pub const SAME: &str = "the file system is case-insensitive, and a name that differs only in case already exists";

/// What is known of a directory.
#[derive(Default)]
pub enum CaseSensitivity {
    /// Nothing yet.
    #[default]
    Unknown,
    /// They are told apart.
    Differ,
    /// They are not, and these names are there.
    Same(Names),
}

impl CaseSensitivity {
    /// Fails if what was found in the directory has another name.
    pub fn check(&mut self, place: &Destination, found: &Metadata) -> io::Result<()> {
        let name = place.name()?.as_os();
        if matches!(self, Self::Unknown) {
            let other = swapped(name);
            if other == name {
                return Ok(());
            }
            let seen = place.directory.look(Name::new(&other)?);
            let is_same = seen.is_ok_and(|seen| Identity::of(&seen) == Identity::of(found));
            *self = if is_same { Self::Same(Names::default()) } else { Self::Differ };
        }
        let Self::Same(names) = self else { return Ok(()) };
        if names.has(name) {
            return Ok(());
        }
        *names = place.directory.names()?;
        names.sort();
        if names.has(name) {
            return Ok(());
        }
        let small = |name: &OsStr| name.to_string_lossy().to_lowercase();
        let wanted = small(name);
        if names.iter().any(|there| small(there) == wanted) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, SAME));
        }
        // It writes names in a way of its own, so that they tell nothing.
        *self = Self::Differ;
        Ok(())
    }
}

/// The name with small letters for capital ones, and the other way round.
fn swapped(name: &OsStr) -> OsString {
    let swap = |byte: &u8| if byte.is_ascii_alphabetic() { byte ^ 0x20 } else { *byte };
    OsString::from_vec(name.as_bytes().iter().map(swap).collect())
}
