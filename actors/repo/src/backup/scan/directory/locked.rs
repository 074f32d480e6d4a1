//! Recognises a directory that the file system encrypts (fscrypt), and whose key is absent, as after its user's logout.
//!
//! Such a directory can be listed, but shows encoded names, and none of its files can be opened. Without this check,
//! its entries would look deleted.
//!
//! Invariant: the flags and names that the walk has anyway rule out an ordinary or unchanged directory.

use std::ops::ControlFlow;

use env::files::{Directory, Kind, Name, Names};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{OsStr, OsStrExt as _},
    system::System,
};
use tokio_util::sync::CancellationToken;

use crate::backup::scan::output::report::WalkReport;

/// `FS_ENCRYPT_FL`.
const FS_ENCRYPT_FLAG: u32 = 0x800;
/// `ENOKEY`.
const ENOKEY: i32 = 126;
/// An encoded name has at least one cipher block in base64.
const ENCODED_LEN_MIN: usize = 22;
/// Deeper levels are not examined, because each level takes a stack frame.
const DEPTH_MAX: usize = 64;

/// Whether a listed directory is encrypted and lacks its key. `parent_entries` has its entries in the parent snapshots.
pub fn is_fscrypt_locked(
    system: System,
    directory: &dyn Directory,
    flags: u32,
    names: &Names,
    parent_entries: &[Entry],
) -> bool {
    let is_first_name_still_listed = |parent_entry: &Entry| match &parent_entry.what {
        EntryContent::Directory { content } => {
            content.first().is_some_and(|node| names.contains(OsStr::from_bytes(&node.first.0)))
        }
        _ => false,
    };
    // A locked directory lists only encoded names. These tests cost no system call, unlike opening a file.
    let may_be_locked = system == System::Linux
        && flags & FS_ENCRYPT_FLAG != 0
        && names.iter().all(looks_encoded)
        && !parent_entries.iter().any(is_first_name_still_listed);
    if !may_be_locked {
        return false;
    }

    // One file decides, unless it fails for another reason.
    let mut is_locked = false;
    let _ = visit_files(directory, 0, &mut |parent_dir, name| {
        let open_error = parent_dir.file(name).err();
        is_locked = open_error.as_ref().is_some_and(|error| error.raw_os_error() == Some(ENOKEY));
        if open_error.is_none() || is_locked { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    is_locked
}

/// Counts the files of an encrypted, locked directory that no earlier backup has. It stops if the walk is suspended.
pub fn count_locked_files(directory: &dyn Directory, report: &mut WalkReport, end_part: &CancellationToken) {
    let _ = visit_files(directory, 0, &mut |_, _| {
        report.count_file_without_own_problem();
        if end_part.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
}

/// Linux has used two alphabets of base64.
fn looks_encoded(name: &OsStr) -> bool {
    name.len() >= ENCODED_LEN_MIN
        && name.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_+,".contains(byte))
}

/// Passes the regular files below a directory to `visit`, until that breaks. Unreadable directories are skipped.
fn visit_files(
    directory: &dyn Directory,
    depth: usize,
    visit: &mut dyn FnMut(&dyn Directory, Name<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut names = directory.names().unwrap_or_default();
    names.sort();
    for name in names.iter().filter_map(|name| Name::new(name).ok()) {
        match directory.stat(name).map(|metadata| metadata.kind) {
            Ok(Kind::File) => visit(directory, name)?,
            Ok(Kind::Directory) if depth < DEPTH_MAX => {
                let Ok(subdirectory) = directory.directory(name) else { continue };
                visit_files(&*subdirectory, depth + 1, visit)?;
            }
            _ => {}
        }
    }
    ControlFlow::Continue(())
}
