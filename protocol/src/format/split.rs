//! Split chunks: a chunk that keeps changing is stored as small chunks, so that its next change costs only a few.
//!
//! Consecutive small chunks of one size share a list node. Above that lie one to three *wrappers*: list nodes whose only
//! piece is the node below. Readers need not know that. Wrappers exist for orchestrators, which see only the references
//! and the length of a node. Their number says how many small chunks count as one whole chunk, so that one database does
//! not outnumber all the documents beside it.
//!
//! Invariant: no node with a directory entry is as short as a wrapper.

use crate::format::{
    chunk::ChunkRef,
    content::Piece,
    list::{self, Item as _},
    node::{Node, NodeNeeds},
};

/// The greatest stored length of a wrapper.
pub const WRAPPER_BYTES_MAX: u32 = 216;

/// The size of small chunks, as the number of wrappers above their list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitDepth(u32);

impl SplitDepth {
    /// The largest small chunks, which a huge file has most of. They take the fewest nodes.
    pub const COARSE: Self = Self(1);
    /// The size between the others.
    pub const MEDIUM: Self = Self(2);
    /// The smallest ones.
    pub const FINE: Self = Self(3);

    /// The depth below a wrapper that has this depth itself, or is the outermost.
    pub fn below_wrapper(depth: Option<Self>) -> Self {
        Self(depth.map_or(1, |depth| Self::FINE.0.min(depth.0 + 1)))
    }

    /// The small chunks in a whole chunk of average size.
    pub fn chunks_per_whole(self) -> u32 {
        4_u32.pow(self.0)
    }

    /// The whole chunks for which a list of this many small chunks counts.
    pub fn whole_chunks(self, small_chunks: usize) -> u64 {
        let per_whole = u64::from(self.chunks_per_whole());
        ((small_chunks as u64 + per_whole / 2) / per_whole).max(1)
    }
}

/// Consecutive small chunks of one size that are not in a node yet.
#[derive(Debug, Clone)]
pub struct SmallChunkRun {
    /// Their size.
    pub depth: SplitDepth,
    /// It is never empty.
    pub chunks: Vec<Piece>,
}

impl SmallChunkRun {
    /// Whether the list ends here, by the rule of all lists.
    pub fn is_full(&self) -> bool {
        self.chunks.last().is_some_and(|last| list::ends_node(self.chunks.len(), last))
    }

    /// Returns the piece that stands for the run. `store` turns a node into a chunk.
    pub fn wrap<E>(self, store: &mut dyn FnMut(Node) -> Result<ChunkRef, E>) -> Result<Piece, E> {
        let mut list = Piece::parent_item(&self.chunks, store(Piece::encode_node(&self.chunks))?);
        for _ in 0..self.depth.0 {
            let only_piece = [list];
            list = Piece::parent_item(&only_piece, store(Piece::encode_node(&only_piece))?);
        }
        Ok(list)
    }
}

/// Whether a list with these pieces is a wrapper.
pub fn is_wrapper(pieces: &[Piece]) -> bool {
    matches!(pieces, [Piece::List(_)])
}

/// Whether a node has the references of a wrapper. So has a directory with one subdirectory, but that is longer.
pub fn has_wrapper_needs(needs: &NodeNeeds) -> bool {
    needs.nodes.len() == 1 && needs.chunks.is_empty()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::{
        codec::blob::Blob,
        format::{
            chunk::{MessageKey, PayloadCodec, Under},
            node::NodeKeys,
            tree::{Branch, Entry, EntryAttributes, EntryContent, NodeBuilder},
        },
        ids::ChunkId,
    };

    fn stored_len(node: &Node) -> u32 {
        let keys = NodeKeys::new(&[1; 32]);
        keys.encrypt(&keys.message_key(node), &node.needs, (PayloadCodec::Raw, &node.body)).len() as u32
    }

    #[test]
    fn longest_wrapper_is_shorter_than_the_shortest_directory() {
        let reference = |len, secret| ChunkRef { id: ChunkId([2; 32]), key: MessageKey([3; 32]), len, under: secret };
        let late_secret = Under::Own(16_000);
        let chunks = vec![Piece::Chunk(reference(1 << 20, late_secret)); 4096];
        let run = SmallChunkRun { depth: SplitDepth::COARSE, chunks };
        assert!(run.is_full());
        let mut nodes = Vec::new();
        let Ok(piece) = run.wrap(&mut |node| {
            let len = node.body.len() as u32;
            nodes.push(node);
            Ok::<_, Infallible>(reference(len, late_secret))
        });
        assert_eq!(piece.len(), 4 << 30);
        assert!(!has_wrapper_needs(&nodes[0].needs) && has_wrapper_needs(&nodes[1].needs));
        assert_eq!(stored_len(&nodes[1]), WRAPPER_BYTES_MAX);

        let name = Blob(b"a".to_vec());
        let content = vec![Branch { first: name.clone(), node: reference(1, Under::Own(1)) }];
        let mut directory = NodeBuilder::default();
        let full_node =
            directory.push(Entry::new(name, EntryAttributes::default(), EntryContent::Directory { content }));
        let (_, node) = full_node.or_else(|| directory.finish()).unwrap();
        assert!(has_wrapper_needs(&node.needs) && stored_len(&node) > WRAPPER_BYTES_MAX);
    }
}
