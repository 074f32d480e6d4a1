//! File contents: an ordered list of any number of pieces.
//!
//! Invariant: every piece, including a nested list, states its length in bytes. Reading a range of a file therefore
//! needs only the nodes on the path to that range.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, blob::Blob},
    format::{
        chunk::ChunkRef,
        list::{self, Item},
        node::{ChunkPositions, Node, NodeKind, PositionedRef, ReferenceResolver, malformed},
    },
    limits,
};

/// The contents of a file.
pub type Content<R = ChunkRef> = Vec<Piece<R>>;

/// Some bytes of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Piece<R = ChunkRef> {
    /// Inline data of at most [`limits::INLINE_BYTES_MAX`] bytes.
    Bytes(Blob),
    /// A hole of this many zeros, which are not stored.
    Hole(u64),
    /// The contents of a chunk.
    Chunk(R),
    /// A nested list of pieces.
    List(PieceList<R>),
}

/// Pieces in a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PieceList<R = ChunkRef> {
    /// Their total length in bytes.
    pub len: u64,
    /// The node that holds them.
    pub node: R,
}

impl<R> Piece<R> {
    /// Converts the reference. The second argument of `convert` is true for a node.
    pub(super) fn map<S, E>(self, convert: &mut impl FnMut(R, bool) -> Result<S, E>) -> Result<Piece<S>, E> {
        Ok(match self {
            Self::Bytes(bytes) => Piece::Bytes(bytes),
            Self::Hole(len) => Piece::Hole(len),
            Self::Chunk(reference) => Piece::Chunk(convert(reference, false)?),
            Self::List(PieceList { len, node }) => Piece::List(PieceList { len, node: convert(node, true)? }),
        })
    }
}

impl Piece {
    /// The number of file bytes that it covers.
    pub fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.0.len() as u64,
            Self::Hole(len) => *len,
            Self::Chunk(reference) => reference.len.into(),
            Self::List(list) => list.len,
        }
    }

    /// Whether it covers no bytes, which is invalid.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Item for Piece {
    fn parent_item(items: &[Self], node: ChunkRef) -> Self {
        Self::List(PieceList { len: total_len(items), node })
    }

    fn reference(&self) -> Option<(&ChunkRef, bool)> {
        match self {
            Self::Bytes(_) | Self::Hole(_) => None,
            Self::Chunk(reference) => Some((reference, false)),
            Self::List(list) => Some((&list.node, true)),
        }
    }

    fn encode_node(items: &[Self]) -> Node {
        let mut positions = ChunkPositions::default();
        let stored: Vec<Piece<PositionedRef>> =
            items.iter().cloned().map(|piece| positioned(piece, &mut positions)).collect();
        let mut body = vec![NodeKind::Pieces as u8];
        body.extend_from_slice(&codec::encode(&stored));
        Node { needs: positions.finish(), body }
    }
}

/// Converts a piece to its stored form, in which a position in the node's chunk lists replaces the chunk id.
fn positioned(piece: Piece, positions: &mut ChunkPositions) -> Piece<PositionedRef> {
    let Ok(stored) = piece.map(&mut |reference, is_node| Ok::<_, Infallible>(positions.positioned(reference, is_node)));
    stored
}

/// The total length of the pieces in bytes.
pub fn total_len(pieces: &[Piece]) -> u64 {
    // Forged lengths could overflow.
    pieces.iter().fold(0, |sum, piece| sum.saturating_add(piece.len()))
}

/// Refuses empty pieces and oversized inline data.
pub(super) fn check(pieces: &[Piece]) -> Result<(), DecodeError> {
    let is_long = |piece: &Piece| matches!(piece, Piece::Bytes(bytes) if bytes.0.len() > limits::INLINE_BYTES_MAX);
    if pieces.iter().any(|piece| piece.is_empty() || is_long(piece)) {
        Err(malformed("a piece of a file is empty or too long"))
    } else {
        Ok(())
    }
}

/// Reads the node of a list.
pub fn decode(node: &Node, list: &PieceList) -> Result<Vec<Piece>, DecodeError> {
    let (NodeKind::Pieces, body) = node.split_kind()? else { return Err(malformed("it has no pieces of a file")) };
    let stored: Vec<Piece<PositionedRef>> = codec::decode("list of pieces", body)?;
    let mut finder = ReferenceResolver::new(&node.needs);
    let pieces = stored.into_iter().map(|piece| piece.map(&mut |stored, is_node| finder.resolve(stored, is_node)));
    let pieces: Vec<Piece> = pieces.collect::<Result<_, _>>()?;
    finder.finish()?;
    list::check_node(&pieces)?;
    check(&pieces)?;
    if total_len(&pieces) == list.len {
        Ok(pieces)
    } else {
        Err(malformed("its pieces do not add up to the expected length"))
    }
}
