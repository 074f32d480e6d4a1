//! Tree nodes: the chunks that describe a snapshot's contents. They hold directories, and the piece lists of large
//! files.
//!
//! `siv(keeper key, listing key) ‖ siv(listing key, needs) ‖ siv(body key, codec ‖ body)`. The needs list the ids of
//! all referenced chunks, and the body refers to them by position. The client's keeper key decrypts only the needs.
//!
//! Invariant: every reference that a restore can follow is visible with the keeper key. A chunk listed as file data is
//! never read as a node, nor the other way round.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::DecodeError,
    crypto::siv,
    format::{
        FieldReader,
        chunk::{self, ChunkRef, MessageKey, PayloadCodec, Under},
        keys::{self, KeeperKey},
    },
    ids::ChunkId,
};

pub(super) const WHAT: &str = "tree node";
/// Length of the wrapped listing key with which a node begins.
const WRAPPED_KEY_LEN: usize = siv::TAG_LEN + 32;
/// The limit on each of a node's two lists of needs. Writers never exceed it.
const NEEDS_MAX: usize = 1 << 14;

/// The kind of a node's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum NodeKind {
    /// Entries of a directory.
    Entries = 0,
    /// Nodes of a directory.
    Branches = 1,
    /// Pieces of a file.
    Pieces = 2,
    /// An empty body. The node only keeps its needs alive for the next commit.
    Held = 3,
}

/// The distinct chunks that a node refers to, in order of first reference.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeNeeds {
    /// Child nodes.
    pub nodes: Vec<ChunkId>,
    /// Chunks of file data.
    pub chunks: Vec<ChunkId>,
}

impl NodeNeeds {
    /// Collects references, each given with whether it points to a node.
    pub fn of<'a>(references: impl Iterator<Item = (&'a ChunkRef, bool)>) -> Self {
        let mut positions = ChunkPositions::default();
        references.for_each(|(reference, is_node)| _ = positions.positioned(*reference, is_node));
        positions.finish()
    }

    fn encode(&self) -> Vec<u8> {
        let Self { nodes, chunks } = self;
        let mut bytes = Vec::with_capacity(8 + ChunkId::LEN * (nodes.len() + chunks.len()));
        for list in [nodes, chunks] {
            // At most `NEEDS_MAX`, as nodes are cut before they have more.
            bytes.extend_from_slice(&(list.len() as u32).to_le_bytes());
        }
        nodes.iter().chain(chunks).for_each(|id| bytes.extend_from_slice(&id.0));
        bytes
    }

    /// Reads the first eight bytes, and returns the encoded length and the two counts.
    fn len(start: [u8; 8]) -> Result<(usize, [usize; 2]), DecodeError> {
        let mut fields = FieldReader::new(WHAT, &start);
        let counts = [fields.u32()? as usize, fields.u32()? as usize];
        if counts.iter().any(|count| *count > NEEDS_MAX) {
            return Err(malformed("it lists more chunks than a node may have"));
        }
        Ok((8 + ChunkId::LEN * (counts[0] + counts[1]), counts))
    }

    /// Decrypts the needs at the start of `sealed`, and returns them with the remaining bytes.
    fn open<'a>(key: &[u8; 32], sealed: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        let short = || malformed("it is too short for the chunks that it lists");
        let (len, [nodes, chunks]) = Self::len(siv::peek_unauthenticated(key, sealed).ok_or_else(short)?)?;
        let (sealed, rest) = sealed.split_at_checked(siv::TAG_LEN + len).ok_or_else(short)?;
        let bytes = siv::open(WHAT, key, b"", sealed)?;
        let mut fields = FieldReader::new(WHAT, &bytes[8..]);
        let mut ids = |count| (0..count).map(|_| fields.array().map(ChunkId)).collect::<Result<Vec<_>, _>>();
        Ok((Self { nodes: ids(nodes)?, chunks: ids(chunks)? }, rest))
    }
}

/// A reference as it is encoded in a node, with a position instead of an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionedRef {
    /// The index into `NodeNeeds::nodes` or `NodeNeeds::chunks`.
    pub position: u32,
    /// The key that decrypts the chunk.
    pub key: MessageKey,
    /// Length of the plaintext in bytes.
    pub len: u32,
    /// The key from which `key` was derived.
    pub under: Under,
}

/// Builds a node's needs, and assigns each chunk its position in them.
#[derive(Debug, Clone, Default)]
pub struct ChunkPositions {
    needs: NodeNeeds,
    position_by_id: BTreeMap<(bool, ChunkId), u32>,
}

impl ChunkPositions {
    /// Adds the chunk to the needs if it is new, and returns its positional reference.
    pub fn positioned(&mut self, reference: ChunkRef, is_node: bool) -> PositionedRef {
        let ChunkRef { id, key, len, under } = reference;
        let list = if is_node { &mut self.needs.nodes } else { &mut self.needs.chunks };
        let position = *self.position_by_id.entry((is_node, id)).or_insert_with(|| {
            list.push(id);
            list.len() as u32 - 1
        });
        PositionedRef { position, key, len, under }
    }

    /// The needs collected so far.
    pub fn needs(&self) -> &NodeNeeds {
        &self.needs
    }

    /// Returns the collected needs.
    pub fn finish(self) -> NodeNeeds {
        self.needs
    }
}

/// Resolves the positional references of a node.
pub struct ReferenceResolver<'a> {
    needs: &'a NodeNeeds,
    seen_counts: [usize; 2],
}

impl<'a> ReferenceResolver<'a> {
    /// A resolver over a node's needs.
    pub fn new(needs: &'a NodeNeeds) -> Self {
        Self { needs, seen_counts: [0; 2] }
    }

    /// Resolves a reference. Positions must first appear in ascending order, without gaps.
    pub fn resolve(&mut self, stored: PositionedRef, is_node: bool) -> Result<ChunkRef, DecodeError> {
        let PositionedRef { position, key, len, under } = stored;
        let position = position as usize;
        let list = if is_node { &self.needs.nodes } else { &self.needs.chunks };
        // `met` counts the distinct chunks of this list so far. A reference repeats one of them, or is the next.
        let met = &mut self.seen_counts[usize::from(is_node)];
        let id = if position <= *met { list.get(position) } else { None };
        *met += usize::from(position == *met);
        let id = *id.ok_or_else(|| malformed("it refers to a chunk out of the listed order"))?;
        Ok(ChunkRef { id, key, len, under })
    }

    /// Refuses a node that needs more than it refers to.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.seen_counts == [self.needs.chunks.len(), self.needs.nodes.len()] {
            Ok(())
        } else {
            Err(malformed("it lists chunks to which it does not refer"))
        }
    }
}

/// The plaintext of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The chunks that it refers to.
    pub needs: NodeNeeds,
    /// The `NodeKind` byte, followed by the encoded contents.
    pub body: Vec<u8>,
}

impl Node {
    /// A node that keeps the chunks of a partly read file alive until the next commit.
    pub fn held(needs: NodeNeeds) -> Self {
        Self { needs, body: vec![NodeKind::Held as u8] }
    }

    /// Splits the body into its kind and contents.
    pub fn split_kind(&self) -> Result<(NodeKind, &[u8]), DecodeError> {
        let kind = |first| {
            [NodeKind::Entries, NodeKind::Branches, NodeKind::Pieces, NodeKind::Held]
                .into_iter()
                .find(|kind| *kind as u8 == first)
        };
        let (first, rest) = self.body.split_first().ok_or_else(|| malformed("it is empty"))?;
        let unknown = || DecodeError::UnknownKind { what: WHAT, number: (*first).into() };
        Ok((kind(*first).ok_or_else(unknown)?, rest))
    }
}

/// The keys that encrypt a client's tree nodes.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct NodeKeys {
    tree: [u8; 32],
    #[zeroize(skip)]
    keeper: KeeperKey,
}

impl NodeKeys {
    /// Derives the keys from a client's own secret.
    pub fn new(client_secret: &[u8; 32]) -> Self {
        Self { tree: keys::tree_key(client_secret), keeper: KeeperKey(keys::keeper_key(client_secret)) }
    }

    /// The key that decrypts only the needs of nodes.
    pub fn keeper(&self) -> &KeeperKey {
        &self.keeper
    }

    /// The message key of a node, derived from its needs and body.
    pub fn message_key(&self, node: &Node) -> MessageKey {
        let mut hasher = blake3::Hasher::new_keyed(&self.tree);
        hasher.update(blake3::hash(&node.needs.encode()).as_bytes()).update(blake3::hash(&node.body).as_bytes());
        MessageKey(*hasher.finalize().as_bytes())
    }

    /// Encrypts a node with its message key. `data` is the body, encoded with `codec`.
    pub fn encrypt(&self, key: &MessageKey, needs: &NodeNeeds, (codec, data): (PayloadCodec, &[u8])) -> Vec<u8> {
        let (listing_key, body_key) = derive_subkeys(key);
        let mut payload = Vec::with_capacity(1 + data.len());
        payload.push(codec as u8);
        payload.extend_from_slice(data);
        let listing = siv::seal(&listing_key, b"", &needs.encode());
        [siv::seal(&self.keeper.0, b"", &listing_key), listing, siv::seal(&body_key, b"", &payload)].concat()
    }

    /// Decrypts a node into its needs, codec and encoded body. The caller must then call [`NodeKeys::verify_plaintext`].
    pub fn decrypt(
        &self,
        sealed: &[u8],
        reference: &ChunkRef,
    ) -> Result<(NodeNeeds, PayloadCodec, Vec<u8>), DecodeError> {
        let opened = decrypt(sealed, reference)?;
        // The node must begin with its listing key under the keeper key, or that key could not read its needs.
        if sealed.starts_with(&siv::seal(&self.keeper.0, b"", &derive_subkeys(&reference.key).0)) {
            Ok(opened)
        } else {
            Err(DecodeError::Forged { what: WHAT, reason: "its key does not decrypt it" })
        }
    }

    /// Checks that the node yields the reference's message key.
    pub fn verify_plaintext(&self, node: &Node, reference: &ChunkRef) -> Result<(), DecodeError> {
        if self.message_key(node) == reference.key {
            Ok(())
        } else {
            Err(DecodeError::Forged { what: WHAT, reason: "its key does not match its content" })
        }
    }
}

/// Decrypts a node with its reference alone, for a guest who has none of the client's keys.
pub fn decrypt(sealed: &[u8], reference: &ChunkRef) -> Result<(NodeNeeds, PayloadCodec, Vec<u8>), DecodeError> {
    if chunk::id_of(sealed) != reference.id {
        return Err(DecodeError::Forged { what: WHAT, reason: "its bytes do not match its id" });
    }
    let (listing_key, body_key) = derive_subkeys(&reference.key);
    let (needs, rest) = NodeNeeds::open(&listing_key, sealed.get(WRAPPED_KEY_LEN..).unwrap_or_default())?;
    let mut payload = siv::open(WHAT, &body_key, b"", rest)?;
    let codec = PayloadCodec::of(WHAT, payload.first().copied())?;
    payload.drain(..1);
    Ok((needs, codec, payload))
}

/// Decrypts a node's needs with the keeper key. The caller must check the bytes against the node's id.
pub fn decrypt_needs(keeper: &KeeperKey, sealed: &[u8]) -> Result<NodeNeeds, DecodeError> {
    let (start, rest) = sealed.split_at_checked(WRAPPED_KEY_LEN).ok_or_else(|| malformed("it is too short"))?;
    let mut listing_key = [0; 32];
    listing_key.copy_from_slice(&siv::open(WHAT, &keeper.0, b"", start)?);
    NodeNeeds::open(&listing_key, rest).map(|(needs, _)| needs)
}

/// Derives a node's listing key and body key.
fn derive_subkeys(key: &MessageKey) -> ([u8; 32], [u8; 32]) {
    let mut keys = [[0; 32]; 2];
    blake3::Hasher::new_derive_key("nuthatch v2 node").update(&key.0).finalize_xof().fill(keys.as_flattened_mut());
    (keys[0], keys[1])
}

pub(super) fn malformed(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: WHAT, reason: reason.into() }
}
