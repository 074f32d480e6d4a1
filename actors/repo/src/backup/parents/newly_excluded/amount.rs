//! Sums excluded entries as an orchestrator measures a snapshot: by stored length, and a chunk once for each node.

use protocol::{
    codec,
    format::{
        chunk::ChunkRef,
        list::Item as _,
        manifest::ExcludedFiles,
        node::Needs,
        tree::{Entry, What},
    },
    ids::ChunkId,
    replicated::TreeSize,
};

use super::unless_damaged;
use crate::{error::RepoError, view::View};

/// The chunks whose lengths are looked up at once.
const LOOKUP_CHUNKS: usize = 4096;
/// A share of a node is given in this many parts.
const WHOLE: u64 = 1024;
/// A directory with a node of this length has several, so its number of nodes shrinks with its entries.
const SPLIT_NODE_BYTES: u32 = 32 << 10;

/// A chunk that counts once its stored length is known.
struct Waiting {
    id: ChunkId,
    is_node: bool,
    share: u64,
}

/// The sums so far.
#[derive(Default)]
pub(super) struct Amount {
    data: TreeSize,
    node_bytes: u64,
    node_shares: u64,
    files: ExcludedFiles,
    waiting: Vec<Waiting>,
}

impl Amount {
    /// Adds the entries of a node that are paired with true, which means excluded, but not the nodes of subdirectories.
    /// The node itself counts in proportion to the encoded length of those entries.
    pub async fn add_node(&mut self, view: &View, node: &ChunkRef, entries: &[(Entry, bool)]) -> Result<(), RepoError> {
        let excluded: Vec<&Entry> =
            entries.iter().filter(|(_, is_excluded)| *is_excluded).map(|(entry, _)| entry).collect();
        if excluded.is_empty() {
            return Ok(());
        }
        for entry in &excluded {
            if let What::File { len, .. } = entry.what {
                self.files.files += 1;
                // A backup counts the length of a file with several links once.
                self.files.bytes = self.files.bytes.saturating_add(len / entry.attributes.links.max(1));
            }
        }

        let encoded_len = |entry: &Entry| codec::encode(entry).len() as u64;
        let total_len: u64 = entries.iter().map(|(entry, _)| encoded_len(entry)).sum();
        let share = WHOLE * excluded.iter().map(|entry| encoded_len(entry)).sum::<u64>() / total_len;
        // A small node remains as long as any of its entries does.
        if share == WHOLE || node.len >= SPLIT_NODE_BYTES {
            self.node_shares += share;
        }
        self.waiting.push(Waiting { id: node.id, is_node: true, share });

        let pieces = excluded.iter().flat_map(|entry| entry.contents()).flatten();
        let references = Needs::of(pieces.filter_map(|piece| piece.reference()).collect::<Vec<_>>().into_iter());
        self.add_contents(view, references).await
    }

    /// Adds file chunks, and the lists of large files with all that they name.
    async fn add_contents(&mut self, view: &View, references: Needs) -> Result<(), RepoError> {
        let Needs { nodes: mut piece_lists, mut chunks } = references;
        loop {
            self.waiting.extend(chunks.drain(..).map(|id| Waiting { id, is_node: false, share: WHOLE }));
            if self.waiting.len() >= LOOKUP_CHUNKS {
                self.look_up(view).await?;
            }
            let Some(id) = piece_lists.pop() else { return Ok(()) };
            self.node_shares += WHOLE;
            self.waiting.push(Waiting { id, is_node: true, share: WHOLE });
            let list_references = unless_damaged(view.trees.needs(&id).await)?.unwrap_or_default();
            piece_lists.extend(list_references.nodes);
            chunks = list_references.chunks;
        }
    }

    /// Looks up the stored lengths of the waiting chunks, and adds them to the sums. A missing chunk adds no bytes.
    async fn look_up(&mut self, view: &View) -> Result<(), RepoError> {
        let ids: Vec<ChunkId> = self.waiting.iter().map(|chunk| chunk.id).collect();
        let locations = unless_damaged(view.index.find_without_waiting(&ids).await)?.unwrap_or_default();
        for (chunk, location) in self.waiting.drain(..).zip(locations) {
            let bytes = location.map_or(0, |location| u64::from(location.len)) * chunk.share / WHOLE;
            if chunk.is_node {
                self.node_bytes += bytes;
            } else {
                self.data.chunks += 1;
                self.data.bytes += bytes;
            }
        }
        Ok(())
    }

    /// The file chunks, the tree nodes and the files.
    pub async fn finish(mut self, view: &View) -> Result<(TreeSize, TreeSize, ExcludedFiles), RepoError> {
        self.look_up(view).await?;
        Ok((self.data, TreeSize { chunks: self.node_shares / WHOLE, bytes: self.node_bytes }, self.files))
    }
}
