//! The lookup of names on Windows, for the in-memory file system.
//!
//! It refuses nothing: a name with a drive or `..\` leads out of its directory, as it does in the Win32 API. It also
//! takes both Unicode forms of `é` for the same, as macOS does.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use env::files::LinkKind;

/// The properties of an inode that `Metadata` lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Native {
    pub flags: u32,
    pub link: Option<LinkKind>,
    pub has_streams: bool,
    pub is_cloud_only: bool,
    /// Whether it is encrypted by fscrypt, and its key is absent.
    pub lacks_key: bool,
}

/// Whether `name` finds the entry that is listed as `listed`.
pub fn finds(name: &OsStr, listed: &OsStr) -> bool {
    let folded = |name: &OsStr| name.to_string_lossy().to_lowercase().replace("e\u{301}", "é");
    let name = folded(name);
    let listed = folded(listed);
    name == listed || listed.len() > 8 && name.strip_suffix("~1").is_some_and(|short| listed.get(..6) == Some(short))
}

/// The path to which a name in a directory leads.
pub fn resolve(paths: &BTreeMap<PathBuf, u64>, directory: &Path, name: &OsStr) -> PathBuf {
    let mut path = directory.to_path_buf();
    for part in name.to_string_lossy().split('\\') {
        match part.split_once(':') {
            _ if part == ".." => _ = path.pop(),
            _ if part.is_empty() => path = "/C:".into(),
            Some((drive, "")) => path = format!("/{drive}:").into(),
            stream => {
                let name = OsStr::new(stream.map_or(part, |(file, _)| file));
                let entries = paths.keys().filter(|entry| entry.parent() == Some(&*path));
                let found = entries.filter(|entry| finds(name, entry.file_name().unwrap()));
                // A long name does not get an alias that another entry has as its name.
                let found = found.min_by_key(|entry| entry.as_os_str().len()).cloned();
                path = found.unwrap_or_else(|| path.join(name));
            }
        }
    }
    path
}
