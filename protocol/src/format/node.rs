//! Tree nodes: the chunks that describe a snapshot's contents. They hold directories, and the piece lists of large
//! files.
//!
//! `siv(keeper key, listing key) ‖ siv(listing key, needs) ‖ siv(body key, codec ‖ body)`. The needs are the ids
//! of all chunks that the body refers to, and the body names them by their places among these. Whoever has
//! the client's keeper key sees which chunks a snapshot needs, and nothing else of it.
//!
//! Invariant: nothing can be followed that keepers do not see. A chunk that is listed as one of a file
//! is never read as a node, nor the other way round.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{
    codec::DecodeError,
    crypto::siv,
    format::{
        Fields,
        chunk::{self, ChunkRef, MessageKey, PayloadCodec, Under},
        keys::{self, KeeperKey},
    },
    ids::ChunkId,
};

pub(super) const WHAT: &str = "tree node";
/// Length of the part that is the same for all of a node's readers.
const START_LEN: usize = siv::TAG_LEN + 32;
/// Nodes that a node may need, and chunks: no writer makes one of more.
const NEEDS_MAX: usize = 1 << 14;

/// What is in a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Entries of a directory.
    Entries = 0,
    /// Nodes of a directory.
    Branches = 1,
    /// Pieces of a file.
    Pieces = 2,
    /// Nothing: what it needs is for the next commit.
    Held = 3,
}

/// The chunks that a node refers to, each once, in the order in which it first does.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Needs {
    /// Those that are nodes themselves.
    pub nodes: Vec<ChunkId>,
    /// Those of files.
    pub chunks: Vec<ChunkId>,
}

impl Needs {
    /// All of these, each with whether it is a node.
    pub fn of<'a>(references: impl Iterator<Item = (&'a ChunkRef, bool)>) -> Self {
        let mut places = ChunkPositions::default();
        references.for_each(|(reference, is_node)| _ = places.place(*reference, is_node));
        places.finish()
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

    /// How many bytes all of them take, by the first eight.
    fn len(start: [u8; 8]) -> Result<(usize, [usize; 2]), DecodeError> {
        let mut fields = Fields::new(WHAT, &start);
        let counts = [fields.u32()? as usize, fields.u32()? as usize];
        if counts.iter().any(|count| *count > NEEDS_MAX) {
            return Err(malformed("it lists more chunks than a node may have"));
        }
        Ok((8 + ChunkId::LEN * (counts[0] + counts[1]), counts))
    }

    /// Opens those at the start of `sealed`; returns also what is behind them.
    fn open<'a>(key: &[u8; 32], sealed: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        let short = || malformed("it is too short for the chunks that it lists");
        let (len, [nodes, chunks]) = Self::len(siv::peek(key, sealed).ok_or_else(short)?)?;
        let (sealed, rest) = sealed.split_at_checked(siv::TAG_LEN + len).ok_or_else(short)?;
        let bytes = siv::open(WHAT, key, b"", sealed)?;
        let mut fields = Fields::new(WHAT, &bytes[8..]);
        let mut ids = |count| (0..count).map(|_| fields.array().map(ChunkId)).collect::<Result<Vec<_>, _>>();
        Ok((Self { nodes: ids(nodes)?, chunks: ids(chunks)? }, rest))
    }
}

/// A reference as it stands in a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionedRef {
    /// The chunk's place among the node's needs: among the nodes, or among the chunks.
    pub place: u32,
    /// What opens it.
    pub key: MessageKey,
    /// Length of the plaintext in bytes.
    pub len: u32,
    /// What keyed `key`.
    pub under: Under,
}

/// Gives chunks their places.
#[derive(Debug, Clone, Default)]
pub struct ChunkPositions {
    needs: Needs,
    known: BTreeMap<(bool, ChunkId), u32>,
}

impl ChunkPositions {
    /// The reference as it stands in the node.
    pub fn place(&mut self, reference: ChunkRef, is_node: bool) -> PositionedRef {
        let ChunkRef { id, key, len, under } = reference;
        let list = if is_node { &mut self.needs.nodes } else { &mut self.needs.chunks };
        let place = *self.known.entry((is_node, id)).or_insert_with(|| {
            list.push(id);
            list.len() as u32 - 1
        });
        PositionedRef { place, key, len, under }
    }

    /// What was given places so far.
    pub fn needs(&self) -> &Needs {
        &self.needs
    }

    /// All that was given places.
    pub fn finish(self) -> Needs {
        self.needs
    }
}

/// Finds chunks by their places.
pub struct Finder<'a> {
    needs: &'a Needs,
    met: [usize; 2],
}

impl<'a> Finder<'a> {
    /// Among these.
    pub fn new(needs: &'a Needs) -> Self {
        Self { needs, met: [0; 2] }
    }

    /// The reference that stands in the node like this.
    pub fn find(&mut self, placed: PositionedRef, is_node: bool) -> Result<ChunkRef, DecodeError> {
        let PositionedRef { place, key, len, under } = placed;
        let place = place as usize;
        let list = if is_node { &self.needs.nodes } else { &self.needs.chunks };
        let met = &mut self.met[usize::from(is_node)];
        let id = list.get(place).filter(|_| place <= *met);
        *met += usize::from(place == *met);
        let id = *id.ok_or_else(|| malformed("it refers to a chunk out of the listed order"))?;
        Ok(ChunkRef { id, key, len, under })
    }

    /// Refuses a node that needs more than it refers to.
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.met == [self.needs.chunks.len(), self.needs.nodes.len()] {
            true => Ok(()),
            false => Err(malformed("it lists chunks to which it does not refer")),
        }
    }
}

/// The plaintext of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The chunks that it refers to.
    pub needs: Needs,
    /// Its kind, and what that has.
    pub body: Vec<u8>,
}

impl Node {
    /// Holds what a backup that goes on in the next commit has of a file so far.
    pub fn held(needs: Needs) -> Self {
        Self { needs, body: vec![Kind::Held as u8] }
    }

    /// Its kind, and what is behind that in its body.
    pub fn read(&self) -> Result<(Kind, &[u8]), DecodeError> {
        let kind = |first| {
            [Kind::Entries, Kind::Branches, Kind::Pieces, Kind::Held].into_iter().find(|kind| *kind as u8 == first)
        };
        let (first, rest) = self.body.split_first().ok_or_else(|| malformed("it is empty"))?;
        let unknown = || DecodeError::UnknownKind { what: WHAT, number: (*first).into() };
        Ok((kind(*first).ok_or_else(unknown)?, rest))
    }
}

/// What a client seals its nodes under.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct NodeKeys {
    tree: [u8; 32],
    #[zeroize(skip)]
    keeper: KeeperKey,
}

impl NodeKeys {
    /// Those of the client with this secret.
    pub fn new(client_secret: &[u8; 32]) -> Self {
        Self { tree: keys::tree_key(client_secret), keeper: KeeperKey(keys::keeper_key(client_secret)) }
    }

    /// What shows which chunks the client's snapshots need.
    pub fn keeper(&self) -> &KeeperKey {
        &self.keeper
    }

    /// The key of a node, which follows from all that is in it.
    pub fn key(&self, node: &Node) -> MessageKey {
        let mut hasher = blake3::Hasher::new_keyed(&self.tree);
        hasher.update(blake3::hash(&node.needs.encode()).as_bytes()).update(blake3::hash(&node.body).as_bytes());
        MessageKey(*hasher.finalize().as_bytes())
    }

    /// Seals a node of which this is the key, and whose body this codec makes of `data`.
    pub fn seal(&self, key: &MessageKey, needs: &Needs, (codec, data): (PayloadCodec, &[u8])) -> Vec<u8> {
        let (listing_key, body_key) = derived(key);
        let mut payload = Vec::with_capacity(1 + data.len());
        payload.push(codec as u8);
        payload.extend_from_slice(data);
        let listing = siv::seal(&listing_key, b"", &needs.encode());
        [siv::seal(&self.keeper.0, b"", &listing_key), listing, siv::seal(&body_key, b"", &payload)].concat()
    }

    /// Opens a node: what it needs, and codec and data of its body. They count only after [`NodeKeys::check`].
    pub fn open(&self, sealed: &[u8], reference: &ChunkRef) -> Result<(Needs, PayloadCodec, Vec<u8>), DecodeError> {
        let opened = open(sealed, reference)?;
        match sealed.starts_with(&siv::seal(&self.keeper.0, b"", &derived(&reference.key).0)) {
            true => Ok(opened),
            false => Err(DecodeError::Forged { what: WHAT, reason: "its key does not decrypt it" }),
        }
    }

    /// Whether this is the node of which a key was made.
    pub fn check(&self, node: &Node, reference: &ChunkRef) -> Result<(), DecodeError> {
        match self.key(node) == reference.key {
            true => Ok(()),
            false => Err(DecodeError::Forged { what: WHAT, reason: "its key does not match its content" }),
        }
    }
}

/// Opens a node by its reference alone, as somebody does who was given that and none of its client's keys.
pub fn open(sealed: &[u8], reference: &ChunkRef) -> Result<(Needs, PayloadCodec, Vec<u8>), DecodeError> {
    if chunk::id_of(sealed) != reference.id {
        return Err(DecodeError::Forged { what: WHAT, reason: "its bytes do not match its id" });
    }
    let (listing_key, body_key) = derived(&reference.key);
    let (needs, rest) = Needs::open(&listing_key, sealed.get(START_LEN..).unwrap_or_default())?;
    let mut payload = siv::open(WHAT, &body_key, b"", rest)?;
    let codec = PayloadCodec::of(WHAT, payload.first().copied())?;
    payload.drain(..1);
    Ok((needs, codec, payload))
}

/// Which chunks a node needs, for who has its client's keeper key. That these are the node's bytes, its id
/// has to say.
pub fn needs(keeper: &KeeperKey, sealed: &[u8]) -> Result<Needs, DecodeError> {
    let (start, rest) = sealed.split_at_checked(START_LEN).ok_or_else(|| malformed("it is too short"))?;
    let mut listing_key = [0; 32];
    listing_key.copy_from_slice(&siv::open(WHAT, &keeper.0, b"", start)?);
    Needs::open(&listing_key, rest).map(|(needs, _)| needs)
}

/// What needs and body of one node are sealed under.
fn derived(key: &MessageKey) -> ([u8; 32], [u8; 32]) {
    let mut keys = [[0; 32]; 2];
    blake3::Hasher::new_derive_key("nuthatch v2 node").update(&key.0).finalize_xof().fill(keys.as_flattened_mut());
    (keys[0], keys[1])
}

pub(super) fn malformed(reason: &str) -> DecodeError {
    DecodeError::Malformed { what: WHAT, reason: reason.into() }
}
