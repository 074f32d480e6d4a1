//! The memory budget and buffers for file contents in the pipeline. They outlive a lease, along with their contents.

use std::sync::Arc;

use protocol::limits;

use crate::{buffers::BufferPool, window::MemoryCredit};

/// The part of the budget that is set aside for what has no credit: the unused ends of buffers, and the start of the
/// next batch.
const UNCREDITED_BYTES: usize = 8 * limits::BATCH_BYTES;
/// A machine with at most this much memory makes packs of half the size, at the cost of twice as many uploads.
const SMALL_MACHINE_BYTES: u64 = 512 << 20;
/// The credit beside three data packs. It covers a batch of the largest chunks with its ciphertext.
const BATCH_CREDIT_BYTES: usize = 2 * limits::CHUNK_BYTES_MAX;

/// The memory budget and its buffers.
#[derive(Clone)]
pub struct PipelineMemory {
    pub(crate) credit: Arc<MemoryCredit>,
    /// The size at which a data pack is closed.
    pub pack_bytes: usize,
    /// The buffers for plaintext, ciphertext and data packs.
    pub buffers: Arc<BufferPool>,
}

impl PipelineMemory {
    /// Starts with credit for three packs, because the window cannot tell with fewer whether more uploads would help.
    /// Except on a small machine, further uploads can raise the budget to `bytes_max`.
    pub fn new(bytes_max: usize, machine_bytes: u64) -> Self {
        let is_small = machine_bytes <= SMALL_MACHINE_BYTES;
        let pack_bytes = if is_small { limits::PACK_BYTES_TARGET / 2 } else { limits::PACK_BYTES_TARGET };
        let initial_credit = 3 * pack_bytes + BATCH_CREDIT_BYTES;
        let credit_max = if is_small { initial_credit } else { bytes_max - UNCREDITED_BYTES };
        Self {
            credit: MemoryCredit::new(initial_credit, credit_max),
            pack_bytes,
            buffers: BufferPool::new(credit_max + UNCREDITED_BYTES),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_machine_keeps_to_smaller_packs_and_less_credit() {
        for (machine_mib, pack_mib, credit_mib) in [(256, 8, 40), (768, 16, 64)] {
            let memory = PipelineMemory::new(limits::MEMORY_BYTES_MIN, machine_mib << 20);
            memory.credit.resize_for_transfers(limits::TRANSFERS_MAX, memory.pack_bytes);
            assert_eq!(memory.pack_bytes, pack_mib << 20);
            assert_eq!(memory.credit.permits.available_permits(), credit_mib << 20);
        }
    }
}
