//! Test helpers that fill, list, copy and compare directory trees.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    process::Command,
};

/// Bytes that do not compress, and that differ for every seed.
pub fn noise(seed: impl AsRef<[u8]>, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(seed.as_ref()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Writes a file of noise, and creates its directory.
pub fn put_noise(path: &Path, seed: impl AsRef<[u8]>, len: usize) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, noise(seed, len)).unwrap();
}

/// An amount of incompressible data. The same seed gives the same bytes.
#[derive(Clone, Copy)]
pub struct Noise {
    pub mebibytes: u64,
    pub seed: u64,
}

/// Divides the noise among the files `f0` to `f3`.
pub fn put_noise_files(root: &Path, Noise { mebibytes, seed }: Noise) {
    for number in 0..4 {
        put_noise(&root.join(format!("f{number}")), [seed as u8, number], (mebibytes << 20) as usize / 4);
    }
}

/// The bytes that `put_small_files` writes. Their loss is large enough for a hold.
pub const SMALL_BYTES: u64 = 256 << 10;

/// Divides `SMALL_BYTES` of noise among the files `f0` to `f3`.
pub fn put_small_files(root: &Path, seed: u64) {
    for number in 0..4 {
        put_noise(&root.join(format!("f{number}")), [seed as u8, number], SMALL_BYTES as usize / 4);
    }
}

/// All paths below a directory, in order and without following links. A missing directory counts as empty, because
/// running nodes create and remove theirs at any time.
pub fn paths_below(root: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        entries => entries.unwrap_or_else(|error| panic!("cannot list {}: {error}", root.display())),
    };
    let mut paths = Vec::new();
    for entry in entries.map(Result::unwrap) {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            paths.extend(paths_below(&entry.path()));
        }
        paths.push(entry.path());
    }
    paths.sort();
    paths
}

/// The regular files below a directory, in order.
pub fn files_below(root: &Path) -> Vec<PathBuf> {
    paths_below(root).into_iter().filter(|path| path.is_file()).collect()
}

/// Copies a tree with all its attributes.
#[track_caller]
pub fn copy_tree(from: &Path, to: &Path) {
    assert_silent(Command::new("cp").arg("-a").args([from, to]));
}

/// The path at which a restore of a whole snapshot to `target` puts `source`.
pub fn restored_path(source: &Path, target: &Path) -> PathBuf {
    target.join(source.strip_prefix("/").unwrap())
}

/// Fails unless two trees have the same names, contents and link targets.
#[track_caller]
pub fn assert_same_content(source: &Path, copy: &Path) {
    assert_same_content_except(source, copy, &[]);
}

/// The same without the entries that have these names. `diff` cannot compare pipes and devices.
#[track_caller]
pub fn assert_same_content_except(source: &Path, copy: &Path, names: &[&str]) {
    // The roots themselves may be links.
    let roots = [source, copy].map(|root| root.canonicalize().unwrap_or_else(|_| root.to_owned()));
    let exclusions = names.iter().flat_map(|name| ["-x", name]);
    assert_silent(Command::new("diff").args(["-r", "--no-dereference"]).args(exclusions).args(roots));
}

/// Also compares owners, modes, times to the nanosecond, hard links, ACLs and extended attributes. It needs rsync.
#[track_caller]
pub fn assert_identical(source: &Path, copy: &Path) {
    let options = ["-aHAXn", "--checksum", "--delete", "--itemize-changes", "--modify-window=-1"];
    assert_silent(Command::new("rsync").args(options).arg(source.join("")).arg(copy));
}

/// Fails unless a program succeeds and prints nothing.
#[track_caller]
fn assert_silent(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success() && output.stdout.is_empty(), "{command:?}: {output:?}");
}
