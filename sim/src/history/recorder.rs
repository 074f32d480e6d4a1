//! Records a simulated machine's requests in the history.
//!
//! Invariant: a request is recorded with an unclear outcome when it starts, so it stays unclear if the machine crashes
//! before the response. Times come from the world's clock, not the machine's.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use env::{
    Files,
    files::{Directory, FileTime, Kind, Metadata, Name},
};
use protocol::time::UnixMillis;

use super::{Event, NEVER_MS, What};
use crate::kernel::{Kernel, clock::EPOCH_NS, lock};

/// Bytes that are read of a file at a time.
const READ_BYTES: usize = 256 << 10;

/// A history that is being written.
pub type Shared = Arc<Mutex<Vec<Event>>>;

/// Writes into the history of a run.
#[derive(Clone)]
pub struct Recorder {
    kernel: Arc<Kernel>,
    history: Shared,
    /// Content hashes by inode, cached because trees are digested often and change little.
    seen: Arc<Mutex<BTreeMap<u64, Seen>>>,
}

/// A file's content hash, valid while its ctime and length are unchanged.
struct Seen {
    ctime: FileTime,
    len: u64,
    hash: blake3::Hash,
}

/// A recorded request that awaits its outcome.
#[must_use]
pub struct Asked {
    recorder: Recorder,
    index: usize,
}

impl Recorder {
    /// Creates the recorder of a machine that is booting.
    pub fn new(kernel: &Arc<Kernel>, history: &Shared) -> Self {
        Self { kernel: Arc::clone(kernel), history: Arc::clone(history), seen: Arc::default() }
    }

    /// Records the start of a request. `unclear` stays in the history if no response arrives.
    pub fn ask(&self, unclear: What) -> Asked {
        let mut history = lock(&self.history);
        history.push(Event { from_ms: self.now_ms(), to_ms: NEVER_MS, what: unclear });
        Asked { recorder: self.clone(), index: history.len() - 1 }
    }

    /// Records an instantaneous event.
    pub fn note(&self, what: What) {
        self.note_since(self.now_ms(), what);
    }

    /// Records an observation that started at `from_ms` and ends now.
    pub fn note_since(&self, from_ms: u64, what: What) {
        lock(&self.history).push(Event { from_ms, to_ms: self.now_ms(), what });
    }

    /// The world's time.
    pub fn now_ms(&self) -> u64 {
        self.kernel.now_ns() / 1_000_000
    }

    /// The true wall-clock time, without the machine's clock error.
    pub fn now(&self) -> UnixMillis {
        UnixMillis(EPOCH_NS / 1_000_000 + self.now_ms())
    }

    /// Hashes everything below `root` that a restore must reproduce: names, attributes and contents.
    pub fn digest(&self, files: &dyn Files, root: &Path) -> std::io::Result<String> {
        let mut hasher = blake3::Hasher::new();
        let mut waiting = vec![PathBuf::new()];
        // Number the inodes in traversal order, so that the digest covers which names are hard links to one file.
        let mut things: BTreeMap<(u64, u64), usize> = BTreeMap::new();
        while let Some(relative) = waiting.pop() {
            let path = root.join(&relative);
            let (directory, name) = files.open_parent(&path)?;
            let held = directory.open_handle(name)?;
            let metadata = held.metadata()?;
            let next = things.len();
            let thing = *things.entry((metadata.device, metadata.inode)).or_insert(next);
            let Metadata { kind, mode, uid, gid, mtime, links, rdev, .. } = metadata;
            let description = format!("{relative:?} {thing} {kind:?} {mode} {uid} {gid} {mtime:?} {links} {rdev} ");
            hasher.update(description.as_bytes());
            for xattr in held.xattrs()? {
                hasher.update(format!("{xattr:?} ").as_bytes());
            }
            match metadata.kind {
                Kind::File => {
                    hasher.update(self.content(&*directory, name, &metadata)?.as_bytes());
                }
                Kind::Symlink => {
                    hasher.update(directory.read_link(name)?.as_encoded_bytes());
                }
                Kind::Directory => {
                    let names = directory.directory(name)?.names()?;
                    let mut names: Vec<PathBuf> = names.iter().map(|name| relative.join(name)).collect();
                    names.sort_unstable();
                    names.dedup();
                    waiting.extend(names);
                }
                _ => {}
            }
        }
        Ok(hasher.finalize().to_hex().to_string())
    }

    fn content(&self, directory: &dyn Directory, name: Name<'_>, metadata: &Metadata) -> std::io::Result<blake3::Hash> {
        let ctime = metadata.ctime;
        let len = metadata.len;
        let mut seen = lock(&self.seen);
        if let Some(seen) = seen.get(&metadata.inode).filter(|seen| (seen.ctime, seen.len) == (ctime, len)) {
            return Ok(seen.hash);
        }
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; READ_BYTES];
        let mut file = directory.file(name)?;
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                read => _ = hasher.update(&buffer[..read]),
            }
        }
        let hash = hasher.finalize();
        seen.insert(metadata.inode, Seen { ctime, len, hash });
        Ok(hash)
    }
}

impl Asked {
    /// Records the request's outcome at the current time.
    pub fn finish(self, what: What) {
        let to_ms = self.recorder.now_ms();
        if let Some(event) = lock(&self.recorder.history).get_mut(self.index) {
            event.to_ms = to_ms;
            event.what = what;
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recorder({} events)", lock(&self.history).len())
    }
}
