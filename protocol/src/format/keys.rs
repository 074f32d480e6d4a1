//! Every key of the data plane, each from its own `derive_key` context.
//!
//! Three secrets are given from outside: a convergence secret for each generation
//! of the domain, the domain's index keys, and the client's own secret. Everything
//! else is derived here, so that no key ever serves two purposes.

use std::fmt;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::chunk::ChunkKey;
use crate::{codec::DecodeError, crypto::aead::Cipher, format::FieldReader, ids::SeriesId};

/// One generation of the secret that encrypts a domain's shared chunks. A rotation adds the next.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The generation's number.
    pub number: u32,
    /// The cipher of its chunks.
    pub cipher: Cipher,
    /// The convergence secret.
    pub secret: [u8; 32],
}

/// Decrypts the chunk ids that a client's snapshots refer to, and nothing else.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperKey(pub [u8; 32]);

impl fmt::Debug for KeeperKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeeperKey(..)")
    }
}

/// Encrypts a domain's index segments and pack tables until the next rotation. Orchestrators have it too.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct IndexKey {
    /// The key's number.
    pub number: u32,
    /// The key.
    pub secret: [u8; 32],
}

/// All index keys of a domain. The older ones are kept for decryption.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct IndexKeys {
    newest: IndexKey,
    older: Vec<IndexKey>,
}

impl IndexKeys {
    /// A set that holds only key 1.
    pub fn new(secret: [u8; 32]) -> Self {
        Self { newest: IndexKey { number: 1, secret }, older: Vec::new() }
    }

    /// A set of keys, given in any order. Returns `None` if there are none.
    pub fn from_keys(mut keys: Vec<IndexKey>) -> Option<Self> {
        keys.sort_unstable_by_key(|key| key.number);
        Some(Self { newest: keys.pop()?, older: keys })
    }

    /// The key that encrypts new objects.
    pub fn newest(&self) -> &IndexKey {
        &self.newest
    }

    /// Adds the missing keys. An existing number keeps its key.
    pub fn add_missing(&mut self, others: &Self) {
        self.older.push(self.newest.clone());
        add_missing(&mut self.older, &others.iter().cloned().collect::<Vec<_>>(), |key| key.number);
        if let Some(newest) = self.older.pop() {
            self.newest = newest;
        }
    }

    /// Makes `newest` return the key of `generation`, or else the last one before it, so that new objects are encrypted
    /// with that key. All keys stay available for decryption.
    pub fn encrypting_for(mut self, generation: u32) -> Self {
        if self.newest.number > Self::number_of(generation)
            && let Some(named) = self.older.iter_mut().rfind(|key| key.number <= Self::number_of(generation))
        {
            std::mem::swap(named, &mut self.newest);
        }
        self
    }

    /// The number of the key that comes with a generation.
    pub const fn number_of(generation: u32) -> u32 {
        generation.saturating_add(1)
    }

    /// All, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &IndexKey> {
        [&self.newest].into_iter().chain(self.older.iter().rev())
    }

    /// The key with this number. `what` names the object to decrypt, for the error if the key is missing.
    pub fn get(&self, what: &'static str, number: u32) -> Result<&IndexKey, DecodeError> {
        self.iter().find(|key| key.number == number).ok_or(DecodeError::MissingKey { what, number })
    }
}

impl std::fmt::Debug for IndexKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IndexKeys({}, ..)", self.newest.number)
    }
}

/// The highest generation number allowed under a keyset. The next keyset starts above it, so no number is reused, even
/// if a removed admin issued it or a rebuilt ledger has forgotten it.
pub fn last_generation(keyset: u64) -> u32 {
    u32::try_from(keyset.saturating_mul(crate::limits::GENERATIONS_MAX as u64)).unwrap_or(u32::MAX)
}

/// Adds the items whose numbers are not in `list`, and sorts it by number.
pub(crate) fn add_missing<T: Clone>(list: &mut Vec<T>, others: &[T], number: impl Fn(&T) -> u32) {
    list.extend_from_slice(others);
    // The sort is stable, so existing items win.
    list.sort_by_key(&number);
    list.dedup_by_key(|one| number(one));
}

fn derive(context: &'static str, secret: &[u8; 32], more: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    hasher.update(secret).update(more);
    *hasher.finalize().as_bytes()
}

/// The key from which the message keys of a generation's chunks are derived.
pub fn chunk_key(generation: &Generation) -> ChunkKey {
    let Generation { cipher, secret, .. } = generation;
    ChunkKey { cipher: *cipher, secret: derive("nuthatch v2 chunk key", secret, &[cipher.suite()]) }
}

/// The key from which the message keys of a client's unshared chunks are derived.
pub fn own_chunk_key(client_secret: &[u8; 32]) -> ChunkKey {
    let cipher = Cipher::ChaCha20Poly1305;
    ChunkKey { cipher, secret: derive("nuthatch v2 own chunk key", client_secret, &[cipher.suite()]) }
}

/// The gear table of a generation's chunker: 256 little-endian words of the
/// extendable output.
pub fn gear_table(convergence: &[u8; 32]) -> [u64; 256] {
    let mut bytes = [0; 256 * 8];
    blake3::Hasher::new_derive_key("nuthatch v2 gear table").update(convergence).finalize_xof().fill(&mut bytes);
    let mut fields = FieldReader::new("gear table", &bytes);
    // The output has exactly the bytes of 256 words.
    std::array::from_fn(|_| fields.u64().unwrap_or_default())
}

/// The key that encrypts a client's manifests.
pub fn manifest_key(client_secret: &[u8; 32]) -> [u8; 32] {
    derive("nuthatch v2 manifest key", client_secret, b"")
}

/// The series of backups of these sources: absolute paths, in any order.
pub fn series_id(client_secret: &[u8; 32], sources: &[&[u8]]) -> SeriesId {
    let mut sources = sources.to_vec();
    sources.sort_unstable();
    sources.dedup();
    let mut hasher = blake3::Hasher::new_derive_key("nuthatch v2 lineage");
    hasher.update(client_secret);
    for source in sources {
        hasher.update(&(source.len() as u64).to_le_bytes()).update(source);
    }
    let mut id = [0; SeriesId::LEN];
    hasher.finalize_xof().fill(&mut id);
    SeriesId(id)
}

/// The key from which the message keys of a client's tree nodes are derived.
pub fn tree_key(client_secret: &[u8; 32]) -> [u8; 32] {
    derive("nuthatch v2 tree key", client_secret, b"")
}

/// The key that decrypts the chunk ids listed in a client's tree nodes.
pub fn keeper_key(client_secret: &[u8; 32]) -> [u8; 32] {
    derive("nuthatch v2 keeper key", client_secret, b"")
}

/// The key that encrypts pack tables.
pub fn pack_table_key(index: &IndexKey) -> [u8; 32] {
    derive("nuthatch v2 pack table", &index.secret, b"")
}

/// The key that encrypts the head and blocks of index objects.
pub fn index_object_key(index: &IndexKey) -> [u8; 32] {
    derive("nuthatch v2 index object", &index.secret, b"")
}

/// The key that encrypts and names the entries of a client's local cache.
pub fn cache_key(client_secret: &[u8; 32]) -> [u8; 32] {
    derive("nuthatch v2 cache key", client_secret, b"")
}
