//! Downloads the nodes in which two trees differ, a level at a time, so that the comparison need not wait for each.

use std::collections::BTreeSet;

use protocol::{
    format::tree::{Branch, Entry, EntryContent, Names},
    ids::ChunkId,
    local::files::OwnNames,
};

use crate::{
    error::RepoError,
    view::trees::{READ_AHEAD_NODES, TreeReader},
};

/// The nodes of one level that are held, in about 12 MB. The comparison downloads any others when it needs them.
const LEVEL_NODES_MAX: usize = 256 << 10;

/// The content of an entry if it is a directory.
pub fn directory_branches(entry: &Option<Entry>) -> &[Branch] {
    match entry {
        Some(Entry { what: EntryContent::Directory { content }, .. }) => content,
        _ => &[],
    }
}

/// Downloads the nodes below two directories that only one of them has.
pub async fn prefetch_differing_nodes(trees: &TreeReader, directories: [&[Branch]; 2]) -> Result<(), RepoError> {
    let mut levels: [BTreeSet<ChunkId>; 2] =
        directories.map(|branches| branches.iter().map(|branch| branch.node.id).collect());
    while levels[0] != levels[1] {
        let differing: Vec<ChunkId> = levels[0].symmetric_difference(&levels[1]).copied().collect();
        let mut next_levels = [BTreeSet::new(), BTreeSet::new()];
        for ids in differing.chunks(READ_AHEAD_NODES) {
            for (id, node) in ids.iter().zip(trees.fetch_all(ids).await?) {
                let side = usize::from(levels[1].contains(id));
                if let Some(Ok(OwnNames { names: Names::Entries(entries), .. })) = trees.merged_node(id) {
                    for entry in entries.into_iter().map(Some) {
                        next_levels[side].extend(directory_branches(&entry).iter().map(|branch| branch.node.id));
                    }
                }
                // An unreadable node is left to the comparison, which tries its other copies and reports it.
                let Some(needs) = node.and_then(|node| trees.decrypt_needs(id, &node).ok()) else { continue };
                next_levels[side].extend(needs.nodes);
            }
            // This bounds memory. The comparison downloads the remaining nodes when it needs them.
            if next_levels[0].len() + next_levels[1].len() > LEVEL_NODES_MAX {
                return Ok(());
            }
        }
        levels = next_levels;
    }
    Ok(())
}
