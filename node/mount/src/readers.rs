//! The readers of the files that were read most recently.
//!
//! The kernel does not report opens and closes, which saves two round trips for each file. A reader therefore lives
//! from a file's first read until the read of its end, or until it is displaced or idle.

use std::{collections::VecDeque, sync::Arc};

use repo::SnapshotFileReader;

use super::node::MountNodeKey;

/// Each reader holds one chunk outside the cache. A file whose reader was displaced restarts its read-ahead.
const READERS_MAX: usize = 16;

pub type SharedReader = Arc<tokio::sync::Mutex<SnapshotFileReader>>;

#[derive(Default)]
pub struct RecentReaders {
    /// The most recently used comes first.
    slots: VecDeque<ReaderSlot>,
}

struct ReaderSlot {
    key: MountNodeKey,
    reader: SharedReader,
    was_used: bool,
}

impl RecentReaders {
    pub fn get(&mut self, key: MountNodeKey) -> Option<SharedReader> {
        self.remove(key).map(|reader| self.push(key, reader))
    }

    /// Adds a reader, unless a concurrent request has done so, and returns the one to use.
    pub fn insert(&mut self, key: MountNodeKey, reader: SnapshotFileReader) -> SharedReader {
        self.get(key).unwrap_or_else(|| self.push(key, Arc::new(reader.into())))
    }

    pub fn remove(&mut self, key: MountNodeKey) -> Option<SharedReader> {
        let position = self.slots.iter().position(|slot| slot.key == key)?;
        self.slots.remove(position).map(|slot| slot.reader)
    }

    /// Drops the readers that were not used since the last call, which frees their share of the read-ahead.
    pub fn drop_idle(&mut self) {
        self.slots.retain_mut(|slot| std::mem::take(&mut slot.was_used));
    }

    fn push(&mut self, key: MountNodeKey, reader: SharedReader) -> SharedReader {
        self.slots.push_front(ReaderSlot { key, reader: reader.clone(), was_used: true });
        self.slots.truncate(READERS_MAX);
        reader
    }
}
