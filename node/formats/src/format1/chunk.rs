//! Chunks of format 1, which use message-locked encryption.
//!
//! The payload is a codec byte and the data. The message key is the keyed BLAKE3 hash of the payload, and the chunk's
//! id is the BLAKE3 hash of the encrypted payload.

use protocol::codec::DecodeError;
use serde::Deserialize;

use super::{
    keys::V1Keys,
    object::{decrypt, malformed},
};

const WHAT: &str = "chunk";
/// The writer of format 1 never cut a longer chunk.
const CHUNK_BYTES_MAX: usize = 8 << 20;

/// The origin of the key that keyed a chunk's message key.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum V1KeyOrigin {
    /// The client's own secret.
    Client,
    /// The domain's secret of this generation.
    Generation(u32),
    /// The reference stands for a hole in a sparse file, and no chunk is stored.
    Hole,
}

/// A reference from a tree to a chunk.
#[derive(Clone, Copy, Deserialize)]
pub struct V1ChunkRef {
    pub id: [u8; 32],
    pub key: [u8; 32],
    /// The length of the plaintext.
    pub len: u32,
    pub keyed_by: V1KeyOrigin,
}

impl V1ChunkRef {
    /// Returns the plaintext, after checking the id, the authentication tag, the message key and the length.
    pub fn open(&self, keys: &V1Keys, encrypted: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let forged = |reason| DecodeError::Forged { what: WHAT, reason };
        if *blake3::hash(encrypted).as_bytes() != self.id {
            return Err(forged("its bytes do not match its id"));
        }
        let chunk_key = keys.chunk_key(self.keyed_by).ok_or_else(|| forged("the key file does not have its key"))?;
        let payload = decrypt(WHAT, &self.key, encrypted)?;
        if *blake3::keyed_hash(chunk_key, &payload).as_bytes() != self.key {
            return Err(forged("its key is not the hash of its payload"));
        }
        let len = self.len as usize;
        let plain = match &payload[..] {
            _ if len > CHUNK_BYTES_MAX => return Err(malformed(WHAT, "it is longer than any chunk")),
            [0, raw @ ..] => raw.to_vec(),
            [1, frame @ ..] => {
                zstd::bulk::decompress(frame, len).map_err(|_| malformed(WHAT, "it does not decompress"))?
            }
            _ => return Err(malformed(WHAT, "its compression is unknown")),
        };
        if plain.len() == len { Ok(plain) } else { Err(malformed(WHAT, "its length differs from that in the tree")) }
    }
}
