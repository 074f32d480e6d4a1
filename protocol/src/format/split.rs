//! Split chunks: a chunk that keeps changing is stored as small chunks, so that its next change costs only a few.
//!
//! In the file's pieces, a split chunk is a list node, the *wrapper*, whose only piece is the list of the small chunks.
//! Readers need not know that. The wrapper exists for orchestrators, which see only the references and the length of a
//! node. It lets them count a split chunk as one, so that one database does not outnumber all the documents beside it.
//!
//! Invariant: no node with a directory entry is as short as a wrapper.

use crate::format::{
    chunk::ChunkRef,
    content::Piece,
    list::{Item as _, NODE_ITEMS_MAX},
    node::{Node, NodeNeeds},
};

/// The most small chunks that one chunk can become.
pub const SMALL_CHUNKS_MAX: usize = NODE_ITEMS_MAX;
/// The greatest stored length of a wrapper.
pub const WRAPPER_BYTES_MAX: u32 = 166;

/// Returns the piece that stands for these small chunks. `store` turns a node into a chunk.
pub fn wrap<E>(small_chunks: &[Piece], store: &mut dyn FnMut(Node) -> Result<ChunkRef, E>) -> Result<Piece, E> {
    let list = [Piece::parent_item(small_chunks, store(Piece::encode_node(small_chunks))?)];
    Ok(Piece::parent_item(&list, store(Piece::encode_node(&list))?))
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
        limits,
    };

    fn stored_len(node: &Node) -> u32 {
        let keys = NodeKeys::new(&[1; 32]);
        keys.encrypt(&keys.message_key(node), &node.needs, (PayloadCodec::Raw, &node.body)).len() as u32
    }

    #[test]
    fn longest_wrapper_is_shorter_than_the_shortest_directory() {
        let reference = |len, secret| ChunkRef { id: ChunkId([2; 32]), key: MessageKey([3; 32]), len, under: secret };
        let late_secret = Under::Own(16_000);
        let small_len = (limits::CHUNK_BYTES_MAX / SMALL_CHUNKS_MAX) as u32;
        let small_chunks = vec![Piece::Chunk(reference(small_len, late_secret)); SMALL_CHUNKS_MAX];
        let mut nodes = Vec::new();
        let Ok(piece) = wrap(&small_chunks, &mut |node| {
            let len = node.body.len() as u32;
            nodes.push(node);
            Ok::<_, Infallible>(reference(len, late_secret))
        });
        assert_eq!(piece.len(), limits::CHUNK_BYTES_MAX as u64);
        assert!(!has_wrapper_needs(&nodes[0].needs) && has_wrapper_needs(&nodes[1].needs));
        assert_eq!(stored_len(&nodes[1]), WRAPPER_BYTES_MAX);

        let name = Blob(b"a".to_vec());
        let content = vec![Branch { first: name.clone(), node: reference(1, Under::Own(1)) }];
        let mut directory = NodeBuilder::default();
        let full_node =
            directory.push(Entry::new(name, EntryAttributes::default(), EntryContent::Directory { content }));
        let (_, node) = full_node.or_else(|| directory.finish()).unwrap();
        assert!(has_wrapper_needs(&node.needs) && stored_len(&node) > WRAPPER_BYTES_MAX + 10);
    }
}
