//! Decrypts and decompresses chunks and tree nodes.

use bytes::Bytes;
use protocol::{
    format::{
        chunk::{self, ChunkRef, PayloadCodec, Under},
        commit::CommitBody,
        manifest::{self, Manifest},
        node::{self, Node, NodeKeys},
    },
    kernels::resize_zeroed,
    limits,
};
use zstd::bulk::Decompressor;

use crate::{error::RepoError, keys::RepoKeys};

/// Decrypts chunks, reusing one decompression context and one buffer.
pub struct ChunkDecryptor {
    decompressor: Decompressor<'static>,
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
        self.decrypt_chunk_into(keys, encrypted, reference, &mut plain)?;
        Ok(plain.into())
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

    /// Like [`ChunkDecryptor::decrypt_chunk`], appended to `out`, which is left as it was on failure.
    pub fn decrypt_chunk_into(
        &mut self,
        keys: &RepoKeys,
        encrypted: &[u8],
        reference: &ChunkRef,
        out: &mut Vec<u8>,
    ) -> Result<(), RepoError> {
        let damage_error = |reason: &str| RepoError::corrupt(format!("chunk {} is damaged: {reason}", reference.id));
        let decoding_error = |error| RepoError::decoding(format_args!("chunk {}", reference.id), error);
        let len = reference.len as usize;
        if len > limits::CHUNK_BYTES_MAX {
            return Err(damage_error("its length exceeds the limit"));
        }
        let (cipher, chunk_key) = keys.cipher_and_chunk_key(reference.under)?;
        let start = out.len();
        let plain_len = match chunk::open(cipher, encrypted, reference, &mut self.payload).map_err(decoding_error)? {
            (PayloadCodec::Raw, plain) if plain.len() == len => {
                out.extend_from_slice(plain);
                Ok(len)
            }
            // The length is wrong, which is reported below.
            (PayloadCodec::Raw, plain) => Ok(plain.len()),
            (PayloadCodec::Zstd, frame) => {
                resize_zeroed(out, start + len);
                self.decompressor.decompress_to_buffer(frame, &mut out[start..])
            }
        };
        // A guest of a share has no chunk key, and so cannot check that the chunk's key was derived from its plaintext.
        let checked = match plain_len {
            Ok(plain_len) if plain_len == len => chunk_key
                .map_or(Ok(()), |key| chunk::verify_plaintext(key, &out[start..], reference))
                .map_err(decoding_error),
            Ok(_) => Err(damage_error("its length does not match its reference")),
            Err(error) => Err(damage_error("decompression failed").because(error)),
        };
        if checked.is_err() {
            out.truncate(start);
        }
        checked
    }
}
