//! The memory budget and buffers for file contents in the pipeline. They outlive a lease, along with their contents.

use std::sync::Arc;

use protocol::limits;

use crate::{buffers::Buffers, window::Credit};

/// The free buffers that each of the two pools keeps.
const BUFFERS_KEPT: usize = 2;
/// The part of the budget that is set aside for what holds no credit: the free buffers, and the scratch space of the
/// encrypting actors. The rest of the smallest budget still covers both open packs and a batch of the largest chunks.
const REUSED_BYTES: usize = 8 * limits::BATCH_BYTES;

/// The memory budget and the buffer pools.
#[derive(Clone)]
pub struct Memory {
    pub(crate) credit: Arc<Credit>,
    /// Buffers for plaintext.
    pub buffers: Arc<Buffers>,
    /// Buffers for ciphertext.
    pub encrypted_buffers: Arc<Buffers>,
}

impl Memory {
    /// Starts with the smallest budget, which further uploads can raise to `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        let credit = Credit::new(limits::MEMORY_BYTES_MIN - REUSED_BYTES, bytes_max - REUSED_BYTES);
        let buffers = || Arc::new(Buffers::new(BUFFERS_KEPT));
        Self { credit, buffers: buffers(), encrypted_buffers: buffers() }
    }
}
