//! The fixed grid on which the disk of a guest is cut: blocks, which become chunks, and groups of them, which become
//! lists.
//!
//! Content-defined cuts would need the unchanged neighbours of each change. A group is small, because one changed block
//! stores its whole list again.

use std::{io, ops::Range};

use env::files::{DiskExtent, GuestDisk};
use protocol::format::split::SplitDepth;

/// The length of a block near the start of a disk. It is that of QEMU's map of changes, and of a qcow2 cluster.
const FINE_BLOCK_BYTES: u64 = 64 << 10;
/// The length of the later blocks, which bounds the chunks of a huge disk.
pub const COARSE_BLOCK_BYTES: u64 = 256 << 10;
const COARSE_START: u64 = 16 << 30;
const BLOCKS_PER_GROUP: u64 = 128;

/// A block, with the knowledge that the disk has about it.
#[derive(Debug, Clone)]
pub struct Block {
    pub range: Range<u64>,
    pub is_zero: bool,
    pub is_changed: bool,
}

impl Block {
    pub fn len(&self) -> u64 {
        self.range.end - self.range.start
    }
}

/// Consecutive blocks that share a list.
pub struct BlockGroup {
    /// Its position among the groups of the disk.
    pub index: u64,
    pub range: Range<u64>,
    pub depth: SplitDepth,
    pub blocks: Vec<Block>,
}

impl BlockGroup {
    /// Asks the disk about the blocks of the group that begins at `start`.
    pub fn survey(disk: &mut dyn GuestDisk, index: u64, start: u64) -> io::Result<Self> {
        let (block_len, depth) = if start < COARSE_START {
            (FINE_BLOCK_BYTES, SplitDepth::MEDIUM)
        } else {
            (COARSE_BLOCK_BYTES, SplitDepth::COARSE)
        };
        let end = disk.moment().metadata.len.min(start + BLOCKS_PER_GROUP * block_len);

        let mut blocks = Vec::with_capacity(BLOCKS_PER_GROUP as usize);
        let mut extent = DiskExtent::default();
        for block_start in (start..end).step_by(block_len as usize) {
            let range = block_start..end.min(block_start + block_len);
            let mut block = Block { range, is_zero: true, is_changed: false };
            let mut offset = block_start;
            while offset < block.range.end {
                if offset >= extent.end {
                    extent = disk.extent_at(offset)?;
                }
                block.is_zero &= extent.is_zero;
                block.is_changed |= extent.is_changed;
                offset = extent.end;
            }
            blocks.push(block);
        }
        Ok(Self { index, range: start..end, depth, blocks })
    }
}
