//! Address objects, by which orchestrators find each other if all of them have moved. Each holds a header and a signed
//! record (`record::NodeAddress`).
//!
//! Invariant: a storage can hide or repeat such a record. It cannot make one.

use crate::{
    codec::{self, DecodeError},
    format::{self, Magic},
    ids::{LeaseId, NodeId, Sha256},
    names::ObjectName,
    record::{SignedRecord, Version},
};

const MAGIC: Magic = Magic { bytes: b"nuthaddr", name: "address of an orchestrator" };
/// The most that one takes, in bytes: two addresses, and a signature.
pub const LEN_MAX: usize = 4 << 10;

/// Where those of an orchestrator lie, relative to the repository's prefix.
pub fn place(node: &NodeId) -> String {
    format!("cluster/address/{node}")
}

/// The name of one, numbered by its version, so that the last of a listing is the newest.
pub fn name(version: Version, hash: Sha256) -> ObjectName {
    // There are no more keysets than that.
    let incarnation = u32::try_from(version.keyset).unwrap_or(u32::MAX);
    ObjectName { lease: LeaseId { incarnation, index: version.counter }, hash }
}

/// The bytes of one.
pub fn encode(record: &SignedRecord) -> Vec<u8> {
    let mut bytes = format::begin(MAGIC, 0);
    bytes.extend_from_slice(&codec::encode(record));
    format::finish(&mut bytes);
    bytes
}

/// The record in one, not checked yet.
pub fn decode(bytes: &[u8]) -> Result<SignedRecord, DecodeError> {
    codec::decode(MAGIC.name, format::body(MAGIC, bytes)?)
}
