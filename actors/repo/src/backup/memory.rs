//! The memory budget and buffers for file contents in the pipeline. They outlive a lease, along with their contents.

use std::sync::Arc;

use protocol::limits;
use tokio::sync::Semaphore;

use crate::buffers::Buffers;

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
        let credit = Semaphore::new(bytes.clamp(limits::MEMORY_BYTES_MIN, limits::MEMORY_BYTES_MAX));
        let buffers = || Arc::new(Buffers::new(sealers + 1));
        Self { credit: Arc::new(credit), buffers: buffers(), sealed_buffers: buffers() }
    }
}
