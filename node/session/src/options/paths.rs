//! Converts the paths that users type into absolute ones, and into the form that snapshots store.

use std::{
    ffi::OsString,
    path::{Component, Path, PathBuf},
};

use clap::builder::{PathBufValueParser, TypedValueParser};
use node_host::{os, text::safe_path};
use protocol::{
    format::guest,
    path::{StoredPath, StoredPathBuf, from_host, from_typed, is_windows, to_host},
};

use super::windows_shells;
use crate::error::CliError;

/// The parser of a path in a snapshot. It accepts `C:\Users` on every system.
pub fn parser() -> impl TypedValueParser<Value = StoredPathBuf> {
    PathBufValueParser::new().map(|typed| from_typed(&with_home(typed.into())))
}

/// On Windows, replaces the `~` at the start of a path, or of the path in `SNAPSHOT:PATH`.
pub fn with_home(arg: OsString) -> OsString {
    if !cfg!(windows) {
        return arg;
    }
    let expanded = os::home_dir().and_then(|home| windows_shells::with_home(arg.to_str()?, home.to_str()?));
    expanded.map_or(arg, OsString::from)
}

/// Makes a path in a snapshot absolute. A relative one starts at the working directory.
pub fn in_snapshot(path: &StoredPath) -> Result<StoredPathBuf, CliError> {
    if let Some(guest_path) = path.to_str().and_then(guest::typed_path) {
        return Ok(guest_path);
    }
    // Windows would put a drive before the path of a Linux snapshot.
    if is_windows(path) || cfg!(windows) && path.is_absolute() {
        return Ok(path.to_path_buf());
    }
    stored_local_path(&to_host(path))
}

/// Completes the path of a snapshot address. A relative one starts at the working directory, as in [`in_snapshot`].
/// Shells do not expand the `~` in `latest:~/a`, so this does.
pub fn in_address(path: StoredPathBuf) -> Result<StoredPathBuf, CliError> {
    if path.is_absolute() {
        return Ok(path);
    }
    #[cfg(unix)]
    if let Ok(below) = path.strip_prefix("~") {
        let unknown = || CliError::usage("`~` cannot be used, because HOME is not set: write the path in full");
        let home = os::shell_home_dir().filter(|home| home.is_absolute()).ok_or_else(unknown)?;
        return in_snapshot(&home.iter().chain(below).collect::<PathBuf>());
    }
    in_snapshot(&path)
}

/// The absolute, stored form of a source or a restore target on this machine.
pub fn stored_local_path(typed: &Path) -> Result<StoredPathBuf, CliError> {
    Ok(from_host(&host_path(typed)?))
}

/// Like [`stored_local_path`], in the form that the operating system takes.
pub fn host_path(typed: &Path) -> Result<PathBuf, CliError> {
    let typed = match typed.to_str() {
        Some(text) if cfg!(windows) => Path::new(windows_shells::unquoted(text)),
        _ => typed,
    };
    let stored = from_typed(typed.as_os_str());
    let text = typed.to_string_lossy();
    let refuse = |reason: &str| CliError::usage(format!("{} {reason}", safe_path(typed)));
    let names_drive = !typed.is_absolute() && is_windows(&stored);
    if !cfg!(windows) {
        if names_drive && text.contains('\\') && !typed.exists() {
            return Err(refuse("is a Windows path").hint("Give a path on this machine."));
        }
        return absolute_path(typed);
    }
    if text.contains('"') {
        return Err(refuse("contains a quotation mark")
            .hint("Remove it. In a command, Windows takes a backslash before the closing one for an escape."));
    }
    if text.trim_start_matches(r"\\?\").contains(['*', '?']) {
        return Err(refuse("contains a wildcard").hint("Give each path by its name."));
    }
    // To Windows, `D:` is the last working directory on that drive, and its shells do not expand `~`.
    absolute_path(&if names_drive { to_host(&stored) } else { expand_home(typed.into()) })
}

/// Makes a path absolute without resolving symbolic links. If it contains `..`, its directory is canonicalized, because
/// the meaning of `a/..` depends on whether `a` is a link.
pub fn absolute_path(path: &Path) -> Result<PathBuf, CliError> {
    let refuse = |error| CliError::file("find", path, &error);
    let absolute_path = std::path::absolute(path).map_err(refuse)?;
    if !absolute_path.components().any(|part| part == Component::ParentDir) {
        return Ok(absolute_path);
    }
    match (absolute_path.parent(), absolute_path.file_name()) {
        (Some(directory), Some(name)) => Ok(directory.canonicalize().map_err(refuse)?.join(name)),
        _ => absolute_path.canonicalize().map_err(refuse),
    }
}

/// Expands a leading `~`, which no shell does in an answer at a prompt or after `=`.
pub fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), os::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_path_names_a_file_in_a_snapshot_but_not_on_linux() {
        let typed = Path::new(r"c:\Users\ann");
        assert_eq!(in_snapshot(&from_typed(typed.as_os_str())).unwrap(), Path::new("/C:/Users/ann"));
        assert!(stored_local_path(typed).unwrap_err().message.contains("is a Windows path"));
        assert_eq!(stored_local_path(Path::new(r"/srv/a\b")).unwrap(), Path::new(r"/srv/a\b"));
    }
}
