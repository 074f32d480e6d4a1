//! Helpers shared by the fuzz targets. There is one target for each decoder of input from a network, a storage, a disk
//! or a person.
//!
//! Each target asserts that nothing panics or overflows, that memory stays within [`bounded`], and that decoded values
//! round-trip. Random bytes would never pass decryption or a signature check, so targets also encrypt and sign their
//! input with the fixed keys below.
//!
//! `./run 60` runs each target for 60 seconds, starting from the golden files and the small seeds in `corpus/`. After
//! finding new inputs, `./run --shrink` minimizes the corpus.

#[cfg(feature = "program")]
mod program;

use std::{alloc::System, sync::Once};

use cap::Cap;
use protocol::{
    codec,
    crypto::sign::Signer,
    format::{
        keys::IndexKeys,
        node::{Node, NodeNeeds},
    },
    ids::{ChunkId, LeaseId, Sha256},
    names::ObjectName,
};
use serde::{Serialize, de::DeserializeOwned};

#[cfg(feature = "program")]
pub use program::*;

#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

/// The base memory allowance. serde preallocates up to 1 MiB per list, and lists can be nested.
const MEMORY_MIN: usize = 4 << 20;
/// The allowance per input byte. An empty string in a list takes one byte encoded, and 24 in memory.
const MEMORY_PER_BYTE: usize = 64;

/// The fixed symmetric key.
pub const KEY: [u8; 32] = [6; 32];
/// Index keys that consist of [`KEY`] alone.
pub fn index_keys() -> IndexKeys {
    IndexKeys::new(KEY)
}

/// Builds a tree node. The first byte gives the numbers of referenced nodes and chunks, and the rest is the body.
pub fn node(data: &[u8]) -> Option<Node> {
    let (counts, body) = data.split_first()?;
    let ids = |count: u8, kind: u8| (0..count).map(|number| ChunkId([kind + number; 32])).collect();
    Some(Node { needs: NodeNeeds { nodes: ids(counts >> 4, 0), chunks: ids(counts & 15, 100) }, body: body.to_vec() })
}

/// Runs a target with a memory limit. Exceeding it aborts the process, which the fuzzer reports.
pub fn bounded(data: &[u8], target: impl FnOnce()) {
    bounded_by(MEMORY_MIN + MEMORY_PER_BYTE * data.len(), target);
}

/// Like [`bounded`], with another bound, in bytes.
pub fn bounded_by(bytes: usize, target: impl FnOnce()) {
    // Lift the limit on a panic, because reporting it allocates.
    static FREED_BY_PANICS: Once = Once::new();
    FREED_BY_PANICS.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let _ = MEMORY.set_limit(usize::MAX);
            previous_hook(panic);
        }));
    });
    // This cannot fail: the limit is above the current usage.
    let _ = MEMORY.set_limit(MEMORY.allocated() + bytes);
    target();
    let _ = MEMORY.set_limit(usize::MAX);
}

/// Decodes a message, and checks that it round-trips.
pub fn message<T: Serialize + DeserializeOwned>(data: &[u8]) -> Option<T> {
    let value: T = codec::decode("message", data).ok()?;
    let bytes = codec::encode(&value);
    let again: T = codec::decode("message", &bytes).expect("what was written is read");
    assert_eq!(codec::encode(&again), bytes, "what was read comes back");
    Some(value)
}

/// The fixed signing key.
pub fn signer() -> Signer {
    Signer::from_seed(&[4; 32])
}

/// An object name derived from `number`.
pub fn name(number: u8) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation: 1, index: number.into() }, hash: Sha256([number; 32]) }
}
