//! Recognises a directory that the file system encrypts (fscrypt), and whose key is absent, as after its user's logout.
//!
//! Such a directory can be listed, but shows encoded names, and none of its files can be opened. Without this check, its
//! entries would look deleted.
//!
//! Invariant: the flags and names that the walk has anyway rule out an ordinary or unchanged directory.

use env::files::{Directory, Kind, Name, Names};
use protocol::{
    format::tree::{Entry, What},
    path::{OsStr, OsStrExt as _},
    system::System,
};

use super::Scanner;

/// `FS_ENCRYPT_FL`.
const ENCRYPTED: u32 = 0x800;
/// `ENOKEY`.
const NO_KEY: i32 = 126;
/// An encoded name has at least one cipher block in base64.
const ENCODED_LEN_MIN: usize = 22;
/// Deeper levels are not examined, because each level takes a stack frame.
const DEPTH_MAX: usize = 64;

impl Scanner {
    /// Whether a listed directory is locked. `before` has its entries in the parents.
    pub(super) fn is_locked(&self, directory: &dyn Directory, flags: u32, names: &Names, before: &[Entry]) -> bool {
        let is_still_listed = |was: &Entry| match &was.what {
            What::Directory { content } => {
                content.first().is_some_and(|node| names.has(OsStr::from_bytes(&node.first.0)))
            }
            _ => false,
        };
        if self.system != System::Linux
            || flags & ENCRYPTED == 0
            || !names.iter().all(looks_encoded)
            || before.iter().any(is_still_listed)
        {
            return false;
        }

        // One file decides, unless it fails for another reason.
        let mut is_locked = false;
        visit_files(directory, 0, &mut |parent, name| {
            let error = parent.file(name).err();
            is_locked = error.as_ref().is_some_and(|error| error.raw_os_error() == Some(NO_KEY));
            error.is_some() && !is_locked
        });
        is_locked
    }

    /// Counts the files of a locked directory that no earlier backup has.
    pub(super) fn count_locked_files(&mut self, directory: &dyn Directory) {
        visit_files(directory, 0, &mut |_, _| {
            self.skipped.shortfall.unnamed_files += 1;
            !self.wind_up.is_cancelled()
        });
    }
}

/// Linux has used two alphabets of base64.
fn looks_encoded(name: &OsStr) -> bool {
    name.len() >= ENCODED_LEN_MIN
        && name.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_+,".contains(byte))
}

/// Passes the regular files below a directory to `visit`. Returns false as soon as that does.
fn visit_files(
    directory: &dyn Directory,
    depth: usize,
    visit: &mut dyn FnMut(&dyn Directory, Name<'_>) -> bool,
) -> bool {
    let mut names = directory.names().unwrap_or_default();
    names.sort();
    names.iter().filter_map(|name| Name::new(name).ok()).all(|name| {
        match directory.stat(name).map(|found| found.kind) {
            Ok(Kind::File) => visit(directory, name),
            Ok(Kind::Directory) if depth < DEPTH_MAX => {
                directory.directory(name).ok().is_none_or(|inner| visit_files(&*inner, depth + 1, visit))
            }
            _ => true,
        }
    })
}
