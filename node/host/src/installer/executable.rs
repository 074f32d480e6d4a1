//! The replacement of an executable that may be running.
//!
//! Windows can rename a running program, but cannot overwrite or delete it. There the old file is first renamed to
//! `NAME.N.old`, and is deleted once nothing runs it.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use super::cannot;

/// The service, the agent and a few commands may each still run a different replaced program.
const RETIRED_MAX: usize = 16;

/// Copies the running program to `path`, unless it runs from there. The error is a message for the user.
pub fn install_program(path: &Path) -> Result<(), String> {
    let running = std::env::current_exe().and_then(fs::canonicalize).map_err(cannot("find", "nuthatch".as_ref()))?;
    if path.canonicalize().is_ok_and(|installed| installed == running) {
        return Ok(());
    }
    let temp_path = path.with_extension("new");
    let install = || {
        path.parent().map(fs::create_dir_all).transpose()?;
        // `fs::copy` could keep the owner and the quarantine mark of a download.
        let mut file = File::create(&temp_path)?;
        io::copy(&mut File::options().read(true).open(&running)?, &mut file)?;
        #[cfg(unix)]
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        file.sync_all()
    };
    replace_or_discard(install(), &temp_path, path)
}

/// Replaces a file with a copy of another, which is first written to `temp_path`.
pub fn replace_with_copy(from: &Path, temp_path: &Path, to: &Path) -> Result<(), String> {
    // Windows flushes only a file that is open for writing.
    let sync = |_| File::options().read(true).write(cfg!(windows)).open(temp_path)?.sync_all();
    replace_or_discard(fs::copy(from, temp_path).and_then(sync), temp_path, to)
}

/// Renames `temp_path` to `to` if it was written successfully. After any failure, `temp_path` is removed.
fn replace_or_discard(written: io::Result<()>, temp_path: &Path, to: &Path) -> Result<(), String> {
    written.and_then(|()| replace(temp_path, to)).map_err(|error| {
        let _ = fs::remove_file(temp_path);
        cannot("write", to)(error)
    })
}

/// Renames `new` to `path`. This is atomic, except for a running program on Windows.
pub fn replace(new: &Path, path: &Path) -> io::Result<()> {
    match fs::rename(new, path) {
        Err(_) if cfg!(windows) && path.exists() => retire_and_replace(new, path),
        renamed => renamed,
    }
}

/// Renames the running program to a free `NAME.N.old`, and `new` to `path`. If the second rename fails, the first is
/// undone.
fn retire_and_replace(new: &Path, path: &Path) -> io::Result<()> {
    remove_retired(path);
    let retired = retired_paths(path).find(|retired| !retired.exists());
    let retired = retired.ok_or_else(|| io::Error::other("too many old versions are running: restart the machine"))?;
    rename(path, &retired)?;
    rename(new, path).or_else(|error| rename(&retired, path).and(Err(error)))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    // A virus scanner may hold a program that has just been written or run.
    #[cfg(windows)]
    return crate::os::retry_while_in_use(|| fs::rename(from, to));
    #[cfg(unix)]
    fs::rename(from, to)
}

/// Deletes the replaced versions of a program that no longer run.
pub fn remove_retired(path: &Path) {
    for retired in retired_paths(path) {
        let _ = fs::remove_file(retired);
    }
}

fn retired_paths(path: &Path) -> impl Iterator<Item = PathBuf> {
    (0..RETIRED_MAX).map(move |number| path.with_extension(format!("{number}.old")))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_retired_program_comes_back_if_its_successor_cannot_be_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let [new, path] = ["new", "nuthatch.exe"].map(|name| dir.path().join(name));
        write!(File::create(&path).unwrap(), "old").unwrap();
        retire_and_replace(&new, &path).unwrap_err();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");

        write!(File::create(&new).unwrap(), "new").unwrap();
        retire_and_replace(&new, &path).unwrap();
        remove_retired(&path);
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
