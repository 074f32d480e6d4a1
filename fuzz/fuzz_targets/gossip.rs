//! Fuzzes the gossip messages that one orchestrator reads from another.
#![no_main]

use actors_orchestrator::read_gossip;
use chitchat::{ChitchatMessage, Serializable as _};
use fuzz::bounded_by;
use libfuzzer_sys::fuzz_target;
use protocol::limits;

/// The memory that one block can expand to: 64 KiB of 9-byte operations, which take 200 bytes each.
const BLOCK_MEMORY: usize = 3 << 20;

fuzz_target!(|data: &[u8]| {
    bounded_by(limits::GOSSIP_BLOCKS_MAX * BLOCK_MEMORY + (4 << 20) + 64 * data.len(), || {
        let mut message = ChitchatMessage::BadCluster.serialize_to_vec();
        // Keep the magic number and version, and let the input choose the message type.
        message.pop();
        message.extend_from_slice(data);
        let _ = (read_gossip(data), read_gossip(&message));
    });
});
