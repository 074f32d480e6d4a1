//! Chunks that this client recognizes by the keys derived from their plaintext, without compressing and encrypting
//! them.
//!
//! Invariant: what a file was in the parent is in doubt until the index has resolved it;
//! only what was stored in this job, and the parent's trees, are taken as they are.

use std::{
    borrow::Borrow,
    collections::HashSet,
    hash::{BuildHasherDefault, Hash, Hasher},
    sync::{Mutex, PoisonError},
};

use probe::Limit;
use protocol::{
    format::chunk::{ChunkRef, MessageKey},
    limits,
};

/// A chunk that was sealed before.
#[derive(Debug, Clone, Copy)]
pub struct Known {
    /// How trees refer to it.
    pub reference: ChunkRef,
    /// Whether the index must still say that it is stored.
    pub doubtful: bool,
}

/// The first eight bytes of a keyed hash are hash enough, and the same in every run.
#[derive(Default)]
struct FirstWord(u64);

impl Hasher for FirstWord {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        if let Some(word) = bytes.first_chunk() {
            self.0 = u64::from_le_bytes(*word);
        }
    }
    fn write_usize(&mut self, _: usize) {}
}

/// A chunk that is identified by the key in its reference. A map would store the key twice.
struct ByKey(Known);

impl Borrow<MessageKey> for ByKey {
    fn borrow(&self) -> &MessageKey {
        &self.0.reference.key
    }
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.reference.key.hash(state);
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.reference.key == other.0.reference.key
    }
}

impl Eq for ByKey {}

/// Never iterated.
type Half = HashSet<ByKey, BuildHasherDefault<FirstWord>>;

/// Key → chunk, bounded: when the newer half is full, the older
/// is forgotten.
#[derive(Default)]
pub struct KnownChunks {
    halves: Mutex<[Half; 2]>,
}

impl KnownChunks {
    /// What is known of the chunk with this key.
    pub fn get(&self, key: &MessageKey) -> Option<Known> {
        let halves = self.halves.lock().unwrap_or_else(PoisonError::into_inner);
        halves.iter().find_map(|half| half.get(key)).map(|found| found.0)
    }

    /// Remembers a chunk.
    pub fn insert(&self, reference: ChunkRef, doubtful: bool) {
        let mut halves = self.halves.lock().unwrap_or_else(PoisonError::into_inner);
        let [newer, older] = &mut *halves;
        if newer.len() >= probe::limit(Limit::KnownChunks, limits::KNOWN_CHUNKS_MAX) / 2 {
            std::mem::swap(newer, older);
            newer.clear();
        }
        newer.replace(ByKey(Known { reference, doubtful }));
    }
}
