//! Chunks: message-locked encryption with a convergence secret (Bellare,
//! Keelveedhi, Ristenpart 2013; Tahoe-LAFS).
//!
//! `key = keyed(chunk key, hash(plaintext))`, `payload = codec byte ‖ data`, and sealed are the nonce and
//! what the cipher makes of the payload under keys that are derived from `key`. `id = hash(sealed)`.
//!
//! Invariant: a message key is a function of the plaintext, so whoever has a reference knows the chunk
//! again, however it was compressed; and a nonce is one of the payload, so that none meets a second one.
//! What was opened has to give the key that opened it (key commitment).

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::DecodeError,
    crypto::{aead::Cipher, encryption::TAG_LEN},
    ids::ChunkId,
    limits,
};

pub use crate::crypto::aead::NONCE_LEN;

/// What sealing adds to the plaintext of a chunk that is not compressed.
pub const OVERHEAD: usize = NONCE_LEN + 1 + TAG_LEN;
/// No chunk or node is longer than this when it is sealed.
pub const ENCRYPTED_MAX: usize = limits::CHUNK_BYTES_MAX + OVERHEAD;

const WHAT: &str = "chunk";

/// How a payload's data became its plaintext. The codec byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum PayloadCodec {
    /// The data is the plaintext.
    Raw = 0,
    /// The data is zstd frames of the plaintext; skippable ones are padding.
    Zstd = 1,
}

impl PayloadCodec {
    /// The codec with which a payload begins.
    pub(super) fn of(what: &'static str, first: Option<u8>) -> Result<Self, DecodeError> {
        match first {
            Some(0) => Ok(Self::Raw),
            Some(1) => Ok(Self::Zstd),
            Some(codec) => Err(DecodeError::UnknownKind { what, number: codec.into() }),
            None => Err(DecodeError::Malformed { what, reason: "it is empty".into() }),
        }
    }
}

/// The key of one chunk. Whoever has it, and the sealed bytes, has the plaintext.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageKey(pub [u8; 32]);

impl std::fmt::Debug for MessageKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MessageKey(..)")
    }
}

/// Which chunk key keyed a message key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Under {
    /// The client's own chunk key of this number; of a node, its tree key.
    Own(u32),
    /// The domain's chunk key of this generation.
    Generation(u32),
}

/// How trees refer to a chunk: its id, never its pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRef {
    /// Which chunk.
    pub id: ChunkId,
    /// What opens it.
    pub key: MessageKey,
    /// Length of the plaintext in bytes.
    pub len: u32,
    /// What keyed `key`.
    pub under: Under,
}

/// Keys the message keys of many chunks.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct ChunkKey {
    /// How they are sealed.
    #[zeroize(skip)]
    pub cipher: Cipher,
    /// The key.
    pub secret: [u8; 32],
}

impl ChunkKey {
    /// The key of the chunk with this plaintext.
    pub fn of(&self, plain: &[u8]) -> MessageKey {
        MessageKey(*blake3::keyed_hash(&self.secret, blake3::hash(plain).as_bytes()).as_bytes())
    }
}

/// What one chunk is sealed under.
fn derived(key: &MessageKey) -> ([u8; 32], [u8; 32]) {
    let mut keys = [[0; 32]; 2];
    blake3::Hasher::new_derive_key("nuthatch v2 chunk").update(&key.0).finalize_xof().fill(keys.as_flattened_mut());
    (keys[0], keys[1])
}

/// Begins a chunk with this codec; its data follows.
pub fn begin(buffer: &mut Vec<u8>, codec: PayloadCodec, data_len: usize) {
    buffer.reserve(data_len + OVERHEAD);
    buffer.extend_from_slice(&[0; NONCE_LEN]);
    buffer.push(codec as u8);
}

/// Seals the chunk that begins at `buffer[start..]` in place.
pub fn seal(cipher: Cipher, key: &MessageKey, buffer: &mut Vec<u8>, start: usize) -> ChunkId {
    let (cipher_key, nonce_key) = derived(key);
    let (room, payload) = buffer[start..].split_at_mut(NONCE_LEN);
    let mut nonce = [0; NONCE_LEN];
    nonce.copy_from_slice(&blake3::keyed_hash(&nonce_key, payload).as_bytes()[..NONCE_LEN]);
    room.copy_from_slice(&nonce);
    let tag = cipher.seal(&cipher_key, nonce, payload);
    buffer.extend_from_slice(&tag);
    id_of(&buffer[start..])
}

/// The id of these sealed bytes.
pub fn id_of(sealed: &[u8]) -> ChunkId {
    ChunkId(*blake3::hash(sealed).as_bytes())
}

/// Opens a chunk in `buffer`, which is used again, and returns its codec and its data. What comes of that
/// counts only after [`check`].
pub fn open<'a>(
    cipher: Cipher,
    sealed: &[u8],
    reference: &ChunkRef,
    buffer: &'a mut Vec<u8>,
) -> Result<(PayloadCodec, &'a [u8]), DecodeError> {
    let forged = |reason| DecodeError::Forged { what: WHAT, reason };
    if id_of(sealed) != reference.id {
        return Err(forged("its bytes do not match its id"));
    }
    let (nonce, payload) = sealed.split_first_chunk().ok_or_else(|| forged("it is shorter than its nonce"))?;
    buffer.clear();
    buffer.extend_from_slice(payload);
    let payload = cipher.open(&derived(&reference.key).0, *nonce, buffer);
    let payload = payload.ok_or_else(|| forged("its key does not decrypt it"))?;
    let codec = PayloadCodec::of(WHAT, payload.first().copied())?;
    Ok((codec, &payload[1..]))
}

/// Whether this is the plaintext of which a chunk's key was made.
pub fn check(chunk_key: &ChunkKey, plain: &[u8], reference: &ChunkRef) -> Result<(), DecodeError> {
    match chunk_key.of(plain) == reference.key {
        true => Ok(()),
        false => Err(DecodeError::Forged { what: WHAT, reason: "its key does not match its content" }),
    }
}
