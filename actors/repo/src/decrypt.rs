//! Decrypts and decompresses chunks and tree nodes.

use std::{
    io::{self, Cursor},
    ops::Range,
};

use bytes::Bytes;
use protocol::{
    format::{
        chunk::{self, ChunkRef, PayloadCodec, Under},
        commit::CommitBody,
        manifest::{self, Manifest},
        node::{self, Node, NodeKeys},
    },
    limits,
};
use zstd::bulk::Decompressor;

use crate::{error::RepoError, keys::RepoKeys};

/// Decrypts chunks, reusing one decompression context and one buffer.
pub struct ChunkDecryptor {
    decompressor: Decompressor<'static>,
    /// The payload of the last compressed chunk.
    payload: Vec<u8>,
}

impl ChunkDecryptor {
    /// Creates a decryptor.
    pub fn new() -> Result<Self, RepoError> {
        let decompressor =
            Decompressor::new().map_err(|error| RepoError::internal("cannot create a zstd context").because(error))?;
        Ok(Self { decompressor, payload: Vec::new() })
    }

    /// The plaintext of a chunk, checked against its id, its tag, its key and its length.
    pub fn decrypt_chunk(
        &mut self,
        keys: &RepoKeys,
        encrypted: &[u8],
        reference: &ChunkRef,
    ) -> Result<Bytes, RepoError> {
        let mut plain = Vec::new();
        let range = self.decrypt_chunk_into(keys, encrypted, reference, &mut plain)?;
        Ok(Bytes::from(plain).slice(range))
    }

    /// A node, checked against its id, its tags, its key and its length.
    pub fn decrypt_node(&mut self, keys: &RepoKeys, encrypted: &[u8], reference: &ChunkRef) -> Result<Node, RepoError> {
        let keys = match reference.under {
            // A guest has none of the client's secrets, so only the reference can check the node.
            _ if keys.guest_excerpt.is_some() => None,
            Under::Own(number) => Some(&keys.own_secret_keys(number)?.nodes),
            Under::Generation(_) => Some(&keys.own_secret_keys(1)?.nodes),
        };
        self.decrypt_node_with(keys, encrypted, reference)
    }

    /// A node, checked against its reference alone.
    pub(crate) fn decrypt_node_as_guest(&mut self, encrypted: &[u8], reference: &ChunkRef) -> Result<Node, RepoError> {
        self.decrypt_node_with(None, encrypted, reference)
    }

    /// Decrypts and decompresses a tree node. With `keys`, its content is also checked against them; without, only
    /// against its reference.
    fn decrypt_node_with(
        &mut self,
        keys: Option<&NodeKeys>,
        encrypted: &[u8],
        reference: &ChunkRef,
    ) -> Result<Node, RepoError> {
        let damage_error = |reason: &str| RepoError::corrupt(format!("tree {} is damaged: {reason}", reference.id));
        let decoding_error = |error| RepoError::decoding(format_args!("tree {}", reference.id), error);
        let len = reference.len as usize;
        if len > limits::CHUNK_BYTES_MAX {
            return Err(damage_error("its length exceeds the limit"));
        }
        let decrypted =
            keys.map_or_else(|| node::decrypt(encrypted, reference), |keys| keys.decrypt(encrypted, reference));
        let (needs, codec, data) = decrypted.map_err(decoding_error)?;
        let body = match codec {
            PayloadCodec::Raw => data,
            PayloadCodec::Zstd => {
                let body = self.decompressor.decompress(&data, len);
                body.map_err(|error| damage_error("decompression failed").because(error))?
            }
        };
        if body.len() != len {
            return Err(damage_error("its length does not match its reference"));
        }
        let node = Node { needs, body };
        if let Some(keys) = keys {
            keys.verify_plaintext(&node, reference).map_err(decoding_error)?;
        }
        Ok(node)
    }

    /// The manifest of a commit.
    pub fn decrypt_manifest(&mut self, keys: &RepoKeys, commit: &CommitBody) -> Result<Manifest, RepoError> {
        let decoding_error = |error| RepoError::decoding("the manifest of a snapshot", error);
        let (codec, data) =
            manifest::decrypt(&keys.own_secret_keys(commit.own)?.secret, &commit.lease, &commit.manifest.0)
                .map_err(decoding_error)?;
        let bytes = match codec {
            PayloadCodec::Raw => data,
            PayloadCodec::Zstd => {
                let bytes = self.decompressor.decompress(&data, limits::MANIFEST_BYTES_MAX);
                bytes.map_err(|error| RepoError::corrupt("cannot decompress a manifest").because(error))?
            }
        };
        Manifest::decode(&bytes, &commit.nodes).map_err(decoding_error)
    }

    /// Like [`ChunkDecryptor::decrypt_chunk`], appended to `out`, which is left as it was on failure. Returns the range
    /// of the plaintext, which up to [`chunk::OVERHEAD`] other bytes may surround.
    pub fn decrypt_chunk_into(
        &mut self,
        keys: &RepoKeys,
        encrypted: &[u8],
        reference: &ChunkRef,
        out: &mut Vec<u8>,
    ) -> Result<Range<usize>, RepoError> {
        let start = out.len();
        self.append_verified_plaintext(keys, encrypted, reference, out).inspect_err(|_| out.truncate(start))
    }

    fn append_verified_plaintext(
        &mut self,
        keys: &RepoKeys,
        encrypted: &[u8],
        reference: &ChunkRef,
        out: &mut Vec<u8>,
    ) -> Result<Range<usize>, RepoError> {
        let damage_error = |reason: &str| RepoError::corrupt(format!("chunk {} is damaged: {reason}", reference.id));
        let decoding_error = |error| RepoError::decoding(format_args!("chunk {}", reference.id), error);
        let len = reference.len as usize;
        if len > limits::CHUNK_BYTES_MAX {
            return Err(damage_error("its length exceeds the limit"));
        }
        let (cipher, chunk_key) = keys.cipher_and_chunk_key(reference.under)?;

        // The codec is encrypted, but the length gives a raw chunk away. That is decrypted where it will stay.
        let start = out.len();
        let has_raw_length = encrypted.len() == len + chunk::OVERHEAD;
        self.payload.clear();
        let buffer = if has_raw_length { &mut *out } else { &mut self.payload };
        let (codec, mut data) = chunk::open(cipher, encrypted, reference, buffer).map_err(decoding_error)?;
        if codec == PayloadCodec::Zstd {
            if has_raw_length {
                // Padding has given the frames this length.
                self.payload.extend_from_slice(&out[data]);
                data = 0..len;
                out.truncate(start);
            }
            let decompressed = append_decompressed(&mut self.decompressor, &self.payload[data], len, out);
            data = decompressed.map_err(|error| damage_error("decompression failed").because(error))?;
        }
        // This also refuses a raw chunk that was not decrypted into `out`.
        if data.len() != len {
            return Err(damage_error("its length does not match its reference"));
        }

        // A guest of a share has no chunk key, and so cannot check that the chunk's key was derived from its plaintext.
        if let Some(chunk_key) = chunk_key {
            chunk::verify_plaintext(chunk_key, &out[data.clone()], reference).map_err(decoding_error)?;
        }
        Ok(data)
    }
}

/// Decompresses onto the end of `out`, without zeroing that memory first, and returns the range of the result. It may be
/// longer than `expected_len`, but only as far as `out` has capacity.
fn append_decompressed(
    decompressor: &mut Decompressor<'static>,
    frames: &[u8],
    expected_len: usize,
    out: &mut Vec<u8>,
) -> io::Result<Range<usize>> {
    out.reserve(expected_len);
    let start = out.len();
    let mut end_of_out = Cursor::new(out);
    end_of_out.set_position(start as u64);
    let len = decompressor.decompress_to_buffer(frames, &mut end_of_out)?;
    Ok(start..start + len)
}
