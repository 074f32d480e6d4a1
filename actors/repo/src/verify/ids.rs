//! A compact set of chunk ids.
//!
//! Invariant: ids are truncated to 16 bytes. They are hashes, so only a deliberate collision is possible, and its
//! author could just as well damage their own backup directly.

use std::collections::BTreeSet;

use protocol::ids::ChunkId;

/// The limit on remembered ids, which take about 24 MiB.
const CHECKED_MAX: usize = 1 << 20;

/// Remembers chunks, so that those which snapshots share are checked only once. A full set starts again empty, and some
/// chunks are then checked twice.
#[derive(Default)]
pub struct SeenChunks(BTreeSet<[u8; 16]>);

impl SeenChunks {
    /// Adds a chunk, and returns whether it is new.
    pub fn insert(&mut self, id: &ChunkId) -> bool {
        if self.0.len() >= CHECKED_MAX {
            self.0.clear();
        }
        let mut leading = [0; 16];
        leading.copy_from_slice(&id.0[..16]);
        self.0.insert(leading)
    }

    /// Removes all chunks.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
