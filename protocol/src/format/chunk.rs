//! Chunks: message-locked encryption with a convergence secret (Bellare, Keelveedhi, Ristenpart 2013; Tahoe-LAFS).
//!
//! `key = keyed(chunk key, hash(plaintext))` and `payload = codec byte ‖ data`. A stored chunk is a nonce followed by
//! the payload, encrypted under keys derived from `key`. Its id is the hash of those stored bytes.
//!
//! Invariant: the message key depends on the plaintext and not on its compression, so a reference is enough to
//! recognize a chunk. The nonce is derived from the payload, so two payloads never share one. A decrypted plaintext
//! must yield the key that decrypted it (key commitment).

use std::ops::Range;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

pub use crate::crypto::aead::NONCE_LEN;
use crate::{
    codec::DecodeError,
    crypto::{aead::Cipher, encryption::TAG_LEN},
    ids::ChunkId,
    limits,
};

/// The bytes that encryption adds to an uncompressed chunk.
pub const OVERHEAD: usize = NONCE_LEN + 1 + TAG_LEN;
/// The size limit of an encrypted chunk or node.
pub const ENCRYPTED_MAX: usize = limits::CHUNK_BYTES_MAX + OVERHEAD;

const WHAT: &str = "chunk";

/// The first byte of a payload, which says how its data is compressed.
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

/// The key that decrypts one chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageKey(pub [u8; 32]);

impl std::fmt::Debug for MessageKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MessageKey(..)")
    }
}

/// Identifies the key from which a message key was derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Under {
    /// The client's own chunk key of this number or, for a node, its tree key.
    Own(u32),
    /// The domain's chunk key of this generation.
    Generation(u32),
}

/// A reference from a tree to a chunk. It never names the pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkRef {
    /// The chunk's id.
    pub id: ChunkId,
    /// The key that decrypts it.
    pub key: MessageKey,
    /// Length of the plaintext in bytes.
    pub len: u32,
    /// The key from which `key` was derived.
    pub under: Under,
}

/// The key from which the message keys of chunks are derived.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct ChunkKey {
    /// The cipher of those chunks.
    #[zeroize(skip)]
    pub cipher: Cipher,
    /// The key.
    pub secret: [u8; 32],
}

impl ChunkKey {
    /// The key of the chunk with this plaintext.
    pub fn message_key(&self, plain: &[u8]) -> MessageKey {
        MessageKey(*blake3::keyed_hash(&self.secret, blake3::hash(plain).as_bytes()).as_bytes())
    }
}

/// Derives a chunk's cipher key and nonce key.
fn derive_subkeys(key: &MessageKey) -> ([u8; 32], [u8; 32]) {
    let mut keys = [[0; 32]; 2];
    blake3::Hasher::new_derive_key("nuthatch v2 chunk").update(&key.0).finalize_xof().fill(keys.as_flattened_mut());
    (keys[0], keys[1])
}

/// Starts a chunk at the end of `buffer`: a placeholder for the nonce, and the codec byte. The caller appends the data,
/// and then calls `seal`.
pub fn begin(buffer: &mut Vec<u8>, codec: PayloadCodec, data_len: usize) {
    buffer.reserve(data_len + OVERHEAD);
    buffer.extend_from_slice(&[0; NONCE_LEN]);
    buffer.push(codec as u8);
}

/// Encrypts the chunk in `buffer[start..]` in place, and returns its id.
pub fn seal(cipher: Cipher, key: &MessageKey, buffer: &mut Vec<u8>, start: usize) -> ChunkId {
    let (cipher_key, nonce_key) = derive_subkeys(key);
    let (nonce_field, payload) = buffer[start..].split_at_mut(NONCE_LEN);
    let mut nonce = [0; NONCE_LEN];
    nonce.copy_from_slice(&blake3::keyed_hash(&nonce_key, payload).as_bytes()[..NONCE_LEN]);
    nonce_field.copy_from_slice(&nonce);
    let tag = cipher.seal(&cipher_key, nonce, payload);
    buffer.extend_from_slice(&tag);
    id_of(&buffer[start..])
}

/// The id of an encrypted chunk.
pub fn id_of(sealed: &[u8]) -> ChunkId {
    ChunkId(*blake3::hash(sealed).as_bytes())
}

/// Decrypts a chunk onto the end of `buffer`, and returns its codec and the range of its data. The caller must pass the
/// decompressed plaintext to [`verify_plaintext`].
pub fn open(
    cipher: Cipher,
    sealed: &[u8],
    reference: &ChunkRef,
    buffer: &mut Vec<u8>,
) -> Result<(PayloadCodec, Range<usize>), DecodeError> {
    let forged = |reason| DecodeError::Forged { what: WHAT, reason };
    if id_of(sealed) != reference.id {
        return Err(forged("its bytes do not match its id"));
    }
    let (nonce, payload) = sealed.split_first_chunk().ok_or_else(|| forged("it is shorter than its nonce"))?;
    let start = buffer.len();
    buffer.extend_from_slice(payload);
    let payload = cipher.open(&derive_subkeys(&reference.key).0, *nonce, &mut buffer[start..]);
    let payload = payload.ok_or_else(|| forged("its key does not decrypt it"))?;
    let codec = PayloadCodec::of(WHAT, payload.first().copied())?;
    Ok((codec, start + 1..start + payload.len()))
}

/// Checks that the plaintext yields the reference's message key.
pub fn verify_plaintext(chunk_key: &ChunkKey, plain: &[u8], reference: &ChunkRef) -> Result<(), DecodeError> {
    if chunk_key.message_key(plain) == reference.key {
        Ok(())
    } else {
        Err(DecodeError::Forged { what: WHAT, reason: "its key does not match its content" })
    }
}
