//! Helpers shared by the fuzz targets. There is one target for each decoder of input from a network, a storage, a disk
//! or a person.
//!
//! Each target asserts three things of whatever bytes it is given: nothing panics
//! (overflows included); decoding takes no more memory than [`bounded`] allows; and
//! what was decoded, encoded again, decodes to the same. A decoder behind
//! encryption or a signature would refuse random bytes at the door, so its target
//! also seals and signs what it is given, with the fixed keys below.
//!
//! `./run 60` runs each target for 60 seconds on what is in `corpus/` and on the
//! golden files. `corpus/` holds a few small inputs of each target to start from;
//! after finding more, choose them anew: `./run --shrink`.

#[cfg(feature = "program")]
mod program;

use std::{alloc::System, sync::Once};

use cap::Cap;
use protocol::{
    codec,
    crypto::sign::Signer,
    format::{
        keys::IndexKeys,
        node::{Needs, Node},
    },
    ids::{ChunkId, LeaseId, Sha256},
    names::ObjectName,
};
use serde::{Serialize, de::DeserializeOwned};

#[cfg(feature = "program")]
pub use program::*;

#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

/// What a decoder may take however short its input is: serde reserves up to 1 MiB
/// for each list whose length it was told, and lists lie in lists.
const MEMORY_MIN: usize = 4 << 20;
/// What it may take for each byte of input: the emptiest string in a list is one
/// byte, and 24 in memory.
const MEMORY_PER_BYTE: usize = 64;

/// The key of everything that is sealed under a key here.
pub const KEY: [u8; 32] = [6; 32];
/// The domain's index keys: that one alone.
pub fn index_keys() -> IndexKeys {
    IndexKeys::new(KEY)
}

/// A node with this body, behind a byte that says how many nodes and chunks it needs.
pub fn node(data: &[u8]) -> Option<Node> {
    let (counts, body) = data.split_first()?;
    let ids = |count: u8, kind: u8| (0..count).map(|number| ChunkId([kind + number; 32])).collect();
    Some(Node { needs: Needs { nodes: ids(counts >> 4, 0), chunks: ids(counts & 15, 100) }, body: body.to_vec() })
}

/// Runs a target with a bound on what it may allocate. Allocating more ends the
/// process, and so is found.
pub fn bounded(data: &[u8], target: impl FnOnce()) {
    bounded_by(MEMORY_MIN + MEMORY_PER_BYTE * data.len(), target);
}

/// Like [`bounded`], with another bound, in bytes.
pub fn bounded_by(bytes: usize, target: impl FnOnce()) {
    // Telling of a panic takes memory too.
    static FREED_BY_PANICS: Once = Once::new();
    FREED_BY_PANICS.call_once(|| {
        let tell = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let _ = MEMORY.set_limit(usize::MAX);
            tell(panic);
        }));
    });
    // Fails only if more is taken already, which it is not.
    let _ = MEMORY.set_limit(MEMORY.allocated() + bytes);
    target();
    let _ = MEMORY.set_limit(usize::MAX);
}

/// Reads bytes as a message. What is read comes back when it is written and read again.
pub fn message<T: Serialize + DeserializeOwned>(data: &[u8]) -> Option<T> {
    let value: T = codec::decode("message", data).ok()?;
    let bytes = codec::encode(&value);
    let again: T = codec::decode("message", &bytes).expect("what was written is read");
    assert_eq!(codec::encode(&again), bytes, "what was read comes back");
    Some(value)
}

/// Who signs here.
pub fn signer() -> Signer {
    Signer::from_seed(&[4; 32])
}

/// A name.
pub fn name(number: u8) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation: 1, index: number.into() }, hash: Sha256([number; 32]) }
}
