//! Returns a copy of a chunk to the index, if a plan relies on it and the index has dropped it.
//!
//! The index keeps only a few locations of each chunk, while a plan sees every pack's table. Without the row, each run
//! would repack the same pack and then spare it.

use std::collections::BTreeMap;

use control::prune::IndexedFor;
use protocol::{failure::Failure, ids::ChunkId};

use super::PruneRun;
use crate::{
    index::store::IndexLocation,
    mark::{self, ChunkHome, ChunkMark},
};

impl PruneRun<'_> {
    /// Publishes an intact copy of each chunk, from a pack that stays and has at most the given index key.
    pub(super) async fn publish_lost_rows(
        &self,
        keys: BTreeMap<ChunkId, u32>,
        mark: &ChunkMark,
    ) -> Result<(), Failure> {
        let mut copies = mark.homes(keys.keys().copied().collect()).await?;
        for (id, homes) in &mut copies {
            homes.retain(|home| {
                let pack = mark.pack_state(&home.pack.name);
                pack.is_some_and(|pack| {
                    pack.indexed_for == IndexedFor::AllMembers && !pack.is_suspect && pack.key_number <= keys[id]
                })
            });
            homes.truncate(1);
        }

        for unread in mark::read_chunks(&self.store, copies.clone(), &mut |_, _| Ok(())).await? {
            copies.remove(&unread);
        }
        let mut rows = Vec::new();
        for (id, homes) in copies {
            rows.extend(homes.into_iter().map(|ChunkHome { pack, offset, len }| IndexLocation {
                id,
                pack,
                offset,
                len,
            }));
        }
        self.publish_for_all(rows).await
    }
}
