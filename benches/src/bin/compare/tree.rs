//! Directory trees for the comparison: lists their files, measures their size, and tests two for equality.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use benches::error::BenchError;
use tempfile::TempDir;

const MIB: usize = 1 << 20;

/// Makes a directory and its parents, unless they exist.
pub fn make_directory(path: &Path) -> Result<(), BenchError> {
    fs::create_dir_all(path).map_err(|error| BenchError::about("make", path, &error))
}

/// Makes a directory with an absolute path below `parent`, which is removed on drop.
pub fn temporary_directory(parent: &Path) -> Result<TempDir, BenchError> {
    fs::create_dir_all(parent)
        .and_then(|()| tempfile::Builder::new().prefix("nuthatch-compare-").tempdir_in(parent.canonicalize()?))
        .map_err(|error| BenchError::about("work in", parent, &error))
}

/// Removes a directory with its contents, if it exists.
pub fn remove(directory: &Path) -> Result<(), BenchError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(BenchError::about("remove", directory, &error)),
        _ => Ok(()),
    }
}

/// The paths of all regular files below `root`, relative to it, sorted.
pub fn files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = unsorted_files(root)?;
    found.sort_unstable();
    Ok(found)
}

/// Sorting takes longer than listing in an unoptimized build.
fn unsorted_files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for_each_file(root, |path| {
        found.push(path);
        Ok(())
    })?;
    Ok(found)
}

fn for_each_file(root: &Path, mut visit: impl FnMut(PathBuf) -> io::Result<()>) -> io::Result<()> {
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let kind = entry.file_type()?;
            if kind.is_dir() {
                directories.push(path);
            } else if kind.is_file() {
                visit(path)?;
            }
        }
    }
    Ok(())
}

/// Bytes in all files below `root`.
pub fn bytes(root: &Path) -> io::Result<u64> {
    unsorted_files(root)?.iter().map(|path| fs::symlink_metadata(root.join(path)).map(|found| found.len())).sum()
}

/// Reads every file into the page cache. It keeps no list of them, so that this process stays small (see `measure`).
pub fn warm(root: &Path) -> Result<(), BenchError> {
    let mut buffer = vec![0; MIB];
    let read = for_each_file(root, |path| {
        let mut file = File::open(root.join(path))?;
        while file.read(&mut buffer)? > 0 {}
        Ok(())
    });
    read.map_err(|error| BenchError::about("read", root, &error))
}

/// Truncates every writable file, which frees its space without deleting it.
pub fn empty(root: &Path) -> io::Result<()> {
    for path in unsorted_files(root)? {
        if let Ok(file) = File::options().write(true).open(root.join(path)) {
            file.set_len(0)?;
        }
    }
    Ok(())
}

/// Describes the first difference between two trees, comparing names and then contents.
pub fn difference(one: &Path, other: &Path) -> io::Result<Option<String>> {
    let names = files(one)?;
    let others = files(other)?;
    if names != others {
        let missing = names.iter().find(|name| others.binary_search(name).is_err());
        let more = others.iter().find(|name| names.binary_search(name).is_err());
        return Ok(Some(format!("missing: {missing:?}, surplus: {more:?}")));
    }
    let mut buffers = (vec![0; MIB], vec![0; MIB]);
    for name in names {
        let mut pair = (File::open(one.join(&name))?, File::open(other.join(&name))?);
        loop {
            let read = fill(&mut pair.0, &mut buffers.0)?;
            let also = fill(&mut pair.1, &mut buffers.1)?;
            if buffers.0[..read] != buffers.1[..also] {
                return Ok(Some(format!("{} has other bytes", name.display())));
            }
            if read == 0 {
                break;
            }
        }
    }
    Ok(None)
}

fn fill(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..])? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_of_names_and_bytes_are_seen() {
        let work = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| work.path().join(name));
        for root in [&a, &b] {
            fs::create_dir_all(root.join("d")).unwrap();
            fs::write(root.join("d/file"), "text").unwrap();
        }
        assert_eq!(difference(&a, &b).unwrap(), None);
        assert_eq!(bytes(&a).unwrap(), 4);
        fs::write(b.join("d/file"), "tExt").unwrap();
        assert!(difference(&a, &b).unwrap().unwrap().contains("other bytes"));
        empty(&b).unwrap();
        assert_eq!((bytes(&b).unwrap(), files(&b).unwrap().len()), (0, 1));
        fs::rename(b.join("d/file"), b.join("d/moved")).unwrap();
        assert!(difference(&a, &b).unwrap().unwrap().contains("moved"));
    }
}
