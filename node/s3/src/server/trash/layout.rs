//! The names of the files in the trash: `trash/<batch>/<bucket>,<key>=<time of deletion>`.
//!
//! A batch is named after the running time, in seconds, at which it began. The time of deletion is in Unix
//! milliseconds. The key's slashes become commas, so that a delete rarely needs space for a new directory. A name
//! that is too long for one file is split into directories. Readers join the pieces, wherever a release has split it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use protocol::time::UnixMillis;

use crate::{
    client::{built_in::TRASH_NAME_BYTES_MAX, is_bucket_name},
    server::directory::BucketKey,
};

/// The directory of the trash, in the storage's directory.
pub const TRASH_DIRECTORY: &str = "trash";

/// A deleted object.
#[derive(Debug)]
pub struct TrashEntry {
    /// Its file in the trash.
    pub file: PathBuf,
    /// The bucket that it was in.
    pub bucket: String,
    /// Its key there.
    pub key: BucketKey,
    /// The time of its deletion, by the storage's wall clock.
    pub deleted_at: UnixMillis,
    /// Its size in bytes.
    pub len: u64,
}

/// The file of a deleted object in a batch.
pub fn entry_path(batch: &Path, bucket: &str, key: &BucketKey, deleted_at: UnixMillis) -> PathBuf {
    let name = format!("{bucket},{}", key.as_str().replace('/', ","));
    let mut path = batch.to_path_buf();
    let mut rest = name.as_str();
    while rest.len() > TRASH_NAME_BYTES_MAX {
        // A split behind a comma lets the objects of one directory share a directory here too.
        let piece_len = rest[..TRASH_NAME_BYTES_MAX].rfind(',').map_or(TRASH_NAME_BYTES_MAX, |comma| comma + 1);
        let (piece, after) = rest.split_at(piece_len);
        path.push(piece);
        rest = after;
    }
    path.join(format!("{rest}={}", deleted_at.0))
}

fn parse_name(name: &str) -> Option<(String, BucketKey, UnixMillis)> {
    let (object, deleted_at) = name.split_once('=')?;
    let (bucket, key) = object.split_once(',').filter(|(bucket, _)| is_bucket_name(bucket))?;
    Some((bucket.to_owned(), BucketKey::parse(&key.replace(',', "/"))?, UnixMillis(deleted_at.parse().ok()?)))
}

/// The batches with their start times, oldest first.
pub fn batches(trash: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut batches = Vec::new();
    for dir_entry in if_found(fs::read_dir(trash))?.into_iter().flatten() {
        let dir_entry = dir_entry?;
        let start_secs = dir_entry.file_name().to_str().and_then(|name| name.parse::<u64>().ok());
        batches.extend(start_secs.map(|start_secs| (start_secs, dir_entry.path())));
    }
    batches.sort();
    Ok(batches)
}

/// Calls `visit` for each entry of a batch. It skips foreign files, and entries that expire meanwhile.
pub fn for_each_entry(batch: &Path, visit: &mut dyn FnMut(TrashEntry) -> io::Result<()>) -> io::Result<()> {
    walk(batch, "", visit)
}

fn walk(directory: &Path, start: &str, visit: &mut dyn FnMut(TrashEntry) -> io::Result<()>) -> io::Result<()> {
    for dir_entry in if_found(fs::read_dir(directory))?.into_iter().flatten() {
        let dir_entry = dir_entry?;
        let Some(metadata) = if_found(dir_entry.metadata())? else { continue };
        let name = format!("{start}{}", dir_entry.file_name().to_string_lossy());
        if metadata.is_dir() {
            walk(&dir_entry.path(), &name, visit)?;
        } else if let Some((bucket, key, deleted_at)) = parse_name(&name) {
            visit(TrashEntry { file: dir_entry.path(), bucket, key, deleted_at, len: metadata.len() })?;
        }
    }
    Ok(())
}

/// Turns `NotFound` into None: the running storage and local commands work on the trash without a common lock.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
