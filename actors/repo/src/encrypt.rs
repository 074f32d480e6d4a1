//! Compresses and encrypts chunks and tree nodes.

use std::io::Cursor;

use protocol::{
    crypto::aead::Cipher,
    format::{
        chunk::{self, ChunkKey, ChunkRef, MessageKey, PayloadCodec, Under},
        manifest::{self, Manifest},
        node::Node,
    },
    ids::{ChunkId, LeaseId},
    record::Codec,
};
use zstd::bulk::Compressor;

use crate::{error::RepoError, keys::RepoKeys, randomness};

/// The level for data that looks random. A higher one would take up to forty times as long to gain nothing.
const FASTEST_LEVEL: i32 = 1;

/// Encrypts chunks, reusing one compression context.
pub struct ChunkEncryptor {
    compressor: Option<Compressor<'static>>,
    /// Present if the domain has a slower level than `FASTEST_LEVEL`.
    fast_compressor: Option<Compressor<'static>>,
    /// The compressed body of the last node or manifest.
    compressed: Vec<u8>,
}

impl ChunkEncryptor {
    /// Creates an encryptor with the domain's compression.
    pub fn new(codec: Codec) -> Result<Self, RepoError> {
        let Codec::Zstd(level) = codec else {
            return Ok(Self { compressor: None, fast_compressor: None, compressed: Vec::new() });
        };
        let compressor_at = |level| {
            Compressor::new(level).map_err(|error| {
                RepoError::invalid(format!("the domain's compression level {level} cannot be used")).because(error)
            })
        };
        let fast_compressor = if level > FASTEST_LEVEL { Some(compressor_at(FASTEST_LEVEL)?) } else { None };
        Ok(Self { compressor: Some(compressor_at(level)?), fast_compressor, compressed: Vec::new() })
    }

    /// Compresses `plain` if that shrinks it, encrypts it and appends it to `out`. `key` must be derived from `plain`
    /// with `chunk_key`.
    pub fn encrypt_chunk(
        &mut self,
        (chunk_key, under): (&ChunkKey, Under),
        key: MessageKey,
        plain: &[u8],
        out: &mut Vec<u8>,
    ) -> ChunkRef {
        let id = self.append_encrypted(chunk_key.cipher, &key, plain, out);
        // Chunks are far below 4 GiB (`limits::CHUNK_BYTES_MAX`).
        ChunkRef { id, key, len: plain.len() as u32, under }
    }

    /// Whether `plain` encrypts to this chunk, which needs no key but the one in its reference. It says no if the
    /// chunk was compressed in another way.
    pub(crate) fn encrypts_to_chunk(&mut self, cipher: Cipher, reference: &ChunkRef, plain: &[u8]) -> bool {
        self.append_encrypted(cipher, &reference.key, plain, &mut Vec::new()) == reference.id
    }

    fn append_encrypted(&mut self, cipher: Cipher, key: &MessageKey, plain: &[u8], out: &mut Vec<u8>) -> ChunkId {
        let start = out.len();
        chunk::begin(out, PayloadCodec::Zstd, plain.len());
        let fast_compressor = self.fast_compressor.as_mut().filter(|_| randomness::is_random_throughout(plain));
        if !append_compressed(fast_compressor.or(self.compressor.as_mut()), plain, out) {
            out.truncate(start);
            chunk::begin(out, PayloadCodec::Raw, plain.len());
            out.extend_from_slice(plain);
        }
        chunk::seal(cipher, key, out, start)
    }

    /// Encrypts a node with its key, and returns its reference and ciphertext.
    pub fn encrypt_node(&mut self, keys: &RepoKeys, key: MessageKey, node: &Node) -> (ChunkRef, Vec<u8>) {
        let encrypted = keys.secrets.own.nodes.encrypt(&key, &node.needs, self.compress_if_smaller(&node.body));
        // Nodes are cut at `tree::NODE_BYTES_MAX`.
        (
            ChunkRef {
                id: chunk::id_of(&encrypted),
                key,
                len: node.body.len() as u32,
                under: keys.newest_own_secret(),
            },
            encrypted,
        )
    }

    /// Encrypts the manifest for a lease's commit. Also returns the nodes that the commit must list.
    pub fn encrypt_manifest(
        &mut self,
        keys: &RepoKeys,
        lease: &LeaseId,
        manifest: &Manifest,
    ) -> (Vec<u8>, Vec<ChunkId>) {
        let (bytes, nodes) = manifest.encode();
        (manifest::encrypt(&keys.secrets.own.secret, lease, self.compress_if_smaller(&bytes)), nodes)
    }

    fn compress_if_smaller<'a>(&'a mut self, plain: &'a [u8]) -> (PayloadCodec, &'a [u8]) {
        self.compressed.clear();
        let is_smaller = append_compressed(self.compressor.as_mut(), plain, &mut self.compressed);
        if is_smaller { (PayloadCodec::Zstd, &self.compressed) } else { (PayloadCodec::Raw, plain) }
    }
}

/// Compresses `plain` onto the end of `out`, and returns whether that made it smaller.
fn append_compressed(compressor: Option<&mut Compressor<'static>>, plain: &[u8], out: &mut Vec<u8>) -> bool {
    let Some(compressor) = compressor else { return false };
    // With less space, zstd may produce other bytes, and so another id for the same chunk.
    out.reserve(zstd::zstd_safe::compress_bound(plain.len()));
    let start = out.len() as u64;
    let mut end_of_out = Cursor::new(out);
    end_of_out.set_position(start);
    // A failure of the compressor costs the saving, not the chunk.
    compressor.compress_to_buffer(plain, &mut end_of_out).is_ok_and(|len| len < plain.len())
}
