//! Sums excluded entries as an orchestrator measures a snapshot: by stored length, and a chunk once for each node.

use protocol::{
    codec,
    format::{
        chunk::ChunkRef,
        list::Item as _,
        manifest::ExcludedFiles,
        node::NodeNeeds,
        split::{self, SplitDepth},
        tree::{Entry, EntryContent},
    },
    ids::ChunkId,
    replicated::TreeSize,
};

use super::unless_damaged;
use crate::{error::RepoError, view::SnapshotView};

/// The chunks whose lengths are looked up at once.
const LOOKUP_CHUNKS: usize = 4096;
/// A share of a node is given in this many parts.
const WHOLE_SHARE: u64 = 1024;
/// A directory with a node of this length has several, so its number of nodes shrinks with its entries.
const SPLIT_NODE_BYTES: u32 = 32 << 10;

/// A chunk that counts once its stored length is known.
struct UnmeasuredChunk {
    id: ChunkId,
    is_node: bool,
    share: u64,
}

/// The sums so far.
#[derive(Default)]
pub(super) struct ExcludedSize {
    data: TreeSize,
    node_bytes: u64,
    node_shares: u64,
    files: ExcludedFiles,
    unmeasured_chunks: Vec<UnmeasuredChunk>,
}

impl ExcludedSize {
    /// Adds the entries of a node that are paired with true, which means excluded, but not the nodes of subdirectories.
    /// The node itself counts in proportion to the encoded length of those entries.
    pub async fn add_node(
        &mut self,
        view: &SnapshotView,
        node: &ChunkRef,
        entries: &[(Entry, bool)],
    ) -> Result<(), RepoError> {
        let excluded: Vec<&Entry> =
            entries.iter().filter(|(_, is_excluded)| *is_excluded).map(|(entry, _)| entry).collect();
        if excluded.is_empty() {
            return Ok(());
        }
        for entry in &excluded {
            if let EntryContent::File { len, .. } = entry.what {
                self.files.files += 1;
                // A backup counts the length of a file with several links once.
                self.files.bytes = self.files.bytes.saturating_add(len / entry.attributes.links.max(1));
            }
        }

        let encoded_len = |entry: &Entry| codec::encode(entry).len() as u64;
        let total_len: u64 = entries.iter().map(|(entry, _)| encoded_len(entry)).sum();
        let share = WHOLE_SHARE * excluded.iter().map(|entry| encoded_len(entry)).sum::<u64>() / total_len;
        // A small node remains as long as any of its entries does.
        if share == WHOLE_SHARE || node.len >= SPLIT_NODE_BYTES {
            self.node_shares += share;
        }
        self.unmeasured_chunks.push(UnmeasuredChunk { id: node.id, is_node: true, share });

        let pieces = excluded.iter().flat_map(|entry| entry.contents()).flatten();
        let references = NodeNeeds::of(pieces.filter_map(|piece| piece.reference()).collect::<Vec<_>>().into_iter());
        self.add_contents(view, references).await
    }

    /// Adds file chunks, and the lists of large files with all that they name.
    async fn add_contents(&mut self, view: &SnapshotView, references: NodeNeeds) -> Result<(), RepoError> {
        let NodeNeeds { nodes: mut piece_lists, mut chunks } = references;
        self.data.chunks += chunks.len() as u64;
        let mut split_depth = None;
        loop {
            self.unmeasured_chunks.extend(chunks.drain(..).map(|id| UnmeasuredChunk {
                id,
                is_node: false,
                share: WHOLE_SHARE,
            }));
            if self.unmeasured_chunks.len() >= LOOKUP_CHUNKS {
                self.measure_chunks(view).await?;
            }
            let Some(id) = piece_lists.pop() else { return Ok(()) };
            self.unmeasured_chunks.push(UnmeasuredChunk { id, is_node: true, share: WHOLE_SHARE });
            let list_references = unless_damaged(view.trees.read_needs(&id).await)?.unwrap_or_default();
            // Small chunks count for the whole ones that they replace, and their list and its wrappers for nothing.
            if split::has_wrapper_needs(&list_references) {
                split_depth = Some(SplitDepth::below_wrapper(split_depth));
            } else if let Some(depth) = split_depth.take() {
                self.data.chunks += depth.whole_chunks(list_references.chunks.len());
            } else {
                self.node_shares += WHOLE_SHARE;
                self.data.chunks += list_references.chunks.len() as u64;
            }
            piece_lists.extend(list_references.nodes);
            chunks = list_references.chunks;
        }
    }

    /// Looks up the stored lengths of the waiting chunks, and adds them to the sums. A missing chunk adds no bytes.
    async fn measure_chunks(&mut self, view: &SnapshotView) -> Result<(), RepoError> {
        let ids: Vec<ChunkId> = self.unmeasured_chunks.iter().map(|chunk| chunk.id).collect();
        let locations = unless_damaged(view.index.locate_without_waiting(&ids).await)?.unwrap_or_default();
        for (chunk, location) in self.unmeasured_chunks.drain(..).zip(locations) {
            let bytes = location.map_or(0, |location| u64::from(location.len)) * chunk.share / WHOLE_SHARE;
            if chunk.is_node {
                self.node_bytes += bytes;
            } else {
                self.data.bytes += bytes;
            }
        }
        Ok(())
    }

    /// Returns the sizes of the excluded file chunks and tree nodes, and the count and length of the excluded files.
    pub async fn finish(mut self, view: &SnapshotView) -> Result<(TreeSize, TreeSize, ExcludedFiles), RepoError> {
        self.measure_chunks(view).await?;
        Ok((self.data, TreeSize { chunks: self.node_shares / WHOLE_SHARE, bytes: self.node_bytes }, self.files))
    }
}
