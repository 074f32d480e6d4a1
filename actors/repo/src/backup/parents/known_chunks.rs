//! Chunks that this client recognizes by the keys derived from their plaintext, without compressing and encrypting
//! them.
//!
//! Invariant: the parent's file chunks are unconfirmed until the index has resolved them. Only this backup's chunks and
//! the parent's tree nodes are trusted without a lookup.

use std::{
    borrow::Borrow,
    collections::{BTreeSet, HashSet},
    hash::{BuildHasherDefault, Hash, Hasher},
    sync::{Mutex, PoisonError},
};

use probe::Limit;
use protocol::{
    format::chunk::{ChunkRef, MessageKey, Under},
    limits,
};

use crate::keys::RepoKeys;

/// A chunk that was encrypted before.
#[derive(Debug, Clone, Copy)]
pub struct KnownChunk {
    pub reference: ChunkRef,
    /// Whether the index must still say that it is stored.
    pub needs_index_lookup: bool,
}

/// A deterministic hasher that uses the first eight bytes of a key, which is already a keyed hash.
#[derive(Default)]
struct FirstWordHasher(u64);

impl Hasher for FirstWordHasher {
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
struct ChunkByKey(KnownChunk);

impl Borrow<MessageKey> for ChunkByKey {
    fn borrow(&self) -> &MessageKey {
        &self.0.reference.key
    }
}

impl Hash for ChunkByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.reference.key.hash(state);
    }
}

impl PartialEq for ChunkByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.reference.key == other.0.reference.key
    }
}

impl Eq for ChunkByKey {}

/// Never iterated.
type ChunkGeneration = HashSet<ChunkByKey, BuildHasherDefault<FirstWordHasher>>;

/// A bounded map from keys to chunks. When the newer half is full, the older one is dropped.
#[derive(Default)]
pub struct KnownChunks {
    generations: Mutex<[ChunkGeneration; 2]>,
    /// The secrets under which the parents have stored the files that are read again.
    parent_secrets: Mutex<BTreeSet<Under>>,
}

impl KnownChunks {
    pub fn get(&self, key: &MessageKey) -> Option<KnownChunk> {
        let generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        generations.iter().find_map(|generation| generation.get(key)).map(|chunk| chunk.0)
    }

    /// Notes the secret of a parent's chunk.
    pub fn note_parent_secret(&self, secret: Under) {
        self.parent_secrets.lock().unwrap_or_else(PoisonError::into_inner).insert(secret);
    }

    /// A parent's chunk with this plaintext under another secret than `secret`: one from before a rotation, or from
    /// before the file became private or public.
    pub fn get_under_other_secret(&self, keys: &RepoKeys, secret: Under, plaintext: &[u8]) -> Option<KnownChunk> {
        let secrets = self.parent_secrets.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let may_change_kind = (plaintext.len() as u64) < limits::PRIVATE_FILE_BYTES_MAX;
        let is_earlier = |other: &Under| {
            if std::mem::discriminant(other) == std::mem::discriminant(&secret) {
                *other < secret
            } else {
                may_change_kind
            }
        };
        let mut earlier_keys = secrets.into_iter().filter(is_earlier).filter_map(|other| keys.chunk_key(other).ok());
        earlier_keys.find_map(|key| self.get(&key.message_key(plaintext)))
    }

    /// Remembers a chunk. If it is unconfirmed, the index must confirm that it is stored before it is reused.
    pub fn insert(&self, reference: ChunkRef, is_unconfirmed: bool) {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        let [newer, older] = &mut *generations;
        if newer.len() >= probe::limit(Limit::KnownChunks, limits::KNOWN_CHUNKS_MAX) / 2 {
            std::mem::swap(newer, older);
            newer.clear();
        }
        newer.replace(ChunkByKey(KnownChunk { reference, needs_index_lookup: is_unconfirmed }));
    }
}
