//! The memory budget and buffers for file contents in the pipeline. They outlive a lease, along with their contents.

use std::sync::Arc;

use protocol::limits;
use tokio::sync::Semaphore;

use crate::buffers::Buffers;

/// The part of the budget that is set aside for buffers that are kept for reuse, which hold no credit. The rest of the
/// smallest budget still covers both open packs and a batch of the largest chunks.
const REUSED_BYTES: usize = 8 * limits::BATCH_BYTES;

/// What bounds it, and what is used again.
#[derive(Clone)]
pub struct Memory {
    /// A permit for each byte.
    pub credit: Arc<Semaphore>,
    /// For what is read.
    pub buffers: Arc<Buffers>,
    /// For what is sealed.
    pub sealed_buffers: Arc<Buffers>,
}

impl Memory {
    /// About so many bytes, for so many sealers.
    pub fn new(bytes: usize, sealers: usize) -> Self {
        let credit = Semaphore::new(bytes.clamp(limits::MEMORY_BYTES_MIN, limits::MEMORY_BYTES_MAX) - REUSED_BYTES);
        // Each sealer has one. The reader has a full batch, and the start of the next.
        let buffers = || Arc::new(Buffers::new(sealers + 2));
        Self { credit: Arc::new(credit), buffers: buffers(), sealed_buffers: buffers() }
    }
}
