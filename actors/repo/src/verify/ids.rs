//! A compact set of chunk ids.
//!
//! Invariant: ids are truncated to 16 bytes. They are hashes, so only a deliberate collision is possible, and its
//! author could just as well damage their own backup directly.

use std::collections::BTreeSet;

use protocol::ids::ChunkId;

/// Chunks remembered as checked, so that those that snapshots share are checked once:
/// about 24 MiB. Beyond that they are checked again.
const CHECKED_MAX: usize = 1 << 20;

/// Chunks that were checked.
#[derive(Default)]
pub struct Checked(BTreeSet<[u8; 16]>);

impl Checked {
    /// Notes a chunk; false if it was noted before.
    pub fn insert(&mut self, id: &ChunkId) -> bool {
        if self.0.len() >= CHECKED_MAX {
            self.0.clear();
        }
        let mut leading = [0; 16];
        leading.copy_from_slice(&id.0[..16]);
        self.0.insert(leading)
    }

    /// Forgets all.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}
