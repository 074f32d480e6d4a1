//! The sources of the cases. Each depends only on its size, and is quick to make in an unoptimized build.

use std::{
    env::consts::ARCH,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

use benches::error::BenchError;
use protocol::limits::INLINE_BYTES_MAX;

use crate::corpus::{self, Draws, Part};

/// The bytes of noise that begin a tiny file. Zeros follow.
pub const NOISE_BYTES: usize = 8;
/// The length of a tiny file that has a chunk of its own.
pub const CHUNKED_BYTES: usize = INLINE_BYTES_MAX + NOISE_BYTES;
const FILES_PER_DIRECTORY: u64 = 100;
/// Directories are nested this deep, so that few are empty and share a tree node.
const DEPTH: u64 = 40;
const PIECE_BYTES: usize = 1 << 20;

/// Waits until new files are so old that a backup trusts their timestamps.
pub fn settle() {
    thread::sleep(Duration::from_millis(2100));
}

/// Makes the edits look so many seconds old to a backup, because the next one would otherwise read them again. It moves
/// the command's clock if libfaketime is installed, and waits if not.
pub fn age_edits(backup: &mut Command, seconds: u64) {
    let directories = [format!("/usr/lib/{ARCH}-linux-gnu"), "/usr/lib".to_owned()];
    let libraries = directories.map(|directory| Path::new(&directory).join("faketime/libfaketimeMT.so.1"));
    let Some(library) = libraries.iter().find(|library| library.exists()) else {
        return thread::sleep(Duration::from_secs(seconds));
    };
    backup.env("LD_PRELOAD", library).env("FAKETIME", format!("+{seconds}"));
    backup.env("NO_FAKE_STAT", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
}

/// So many files of the `tree` corpus.
pub fn corpus(root: &Path, files: u64) -> Result<(), BenchError> {
    // The corpus rounds its number of files down.
    let scale = (files as f64 + 0.5) / corpus::FILES;
    fill(root, || corpus::make(Part::Tree, root, 1, scale))
}

/// One file that neither compresses nor deduplicates.
pub fn noise(root: &Path, bytes: u64) -> Result<(), BenchError> {
    fill(root, || {
        let mut file = File::create_new(root.join("noise"))?;
        let mut draws = Draws::new(1, "noise");
        let mut piece = vec![0; PIECE_BYTES];
        for _ in 0..bytes.div_ceil(PIECE_BYTES as u64) {
            draws.fill(&mut piece);
            file.write_all(&piece)?;
        }
        file.set_len(bytes)
    })
}

/// Files that are stored in their directory's tree node.
pub fn inline_files(root: &Path, files: u64) -> Result<(), BenchError> {
    tiny_files(root, files, NOISE_BYTES)
}

/// Files that are one small chunk each.
pub fn chunked_files(root: &Path, files: u64) -> Result<(), BenchError> {
    tiny_files(root, files, CHUNKED_BYTES)
}

/// Directories without files. Their names differ, so that their tree nodes do.
pub fn directories(root: &Path, count: u64) -> Result<(), BenchError> {
    fill(root, || {
        let mut path = root.to_owned();
        for number in 0..count {
            let parent = if number.is_multiple_of(DEPTH) { root } else { &path };
            path = parent.join(format!("{number:06}"));
            fs::create_dir(&path)?;
        }
        Ok(())
    })
}

fn tiny_files(root: &Path, files: u64, len: usize) -> Result<(), BenchError> {
    fill(root, || {
        let mut draws = Draws::new(1, "tiny");
        let mut content = vec![0; len];
        for number in 0..files {
            let directory = root.join(format!("d{:05}", number / FILES_PER_DIRECTORY));
            if number.is_multiple_of(FILES_PER_DIRECTORY) {
                fs::create_dir(&directory)?;
            }
            draws.fill(&mut content[..NOISE_BYTES]);
            fs::write(directory.join(format!("f{number:07}")), &content)?;
        }
        Ok(())
    })
}

fn fill(root: &Path, write: impl FnOnce() -> io::Result<()>) -> Result<(), BenchError> {
    fs::create_dir_all(root).and_then(|()| write()).map_err(|error| BenchError::about("make the source", root, &error))
}
