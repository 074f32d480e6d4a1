//! Address objects, by which orchestrators find each other if all of them have moved. Each holds a header and a signed
//! record (`record::NodeAddress`).
//!
//! Invariant: a storage can withhold or replay such a record, but cannot forge one.

use crate::{
    codec::{self, DecodeError},
    format::{self, Magic},
    ids::{LeaseId, NodeId, Sha256},
    names::ObjectName,
    record::{SignedRecord, Version},
};

const MAGIC: Magic = Magic { bytes: b"nuthaddr", name: "address of an orchestrator" };
/// The size limit in bytes, enough for two addresses and a signature.
pub const LEN_MAX: usize = 4 << 10;

/// The prefix of an orchestrator's address objects, relative to the repository's.
pub fn prefix(node: &NodeId) -> String {
    format!("cluster/address/{node}")
}

/// The name of an address object. It begins with the record's version, so the newest is listed last.
pub fn name(version: Version, hash: Sha256) -> ObjectName {
    // Keyset numbers never get this large in practice.
    let incarnation = u32::try_from(version.keyset).unwrap_or(u32::MAX);
    ObjectName { lease: LeaseId { incarnation, index: version.counter }, hash }
}

/// Encodes an address object.
pub fn encode(record: &SignedRecord) -> Vec<u8> {
    let mut bytes = format::begin(MAGIC, 0);
    bytes.extend_from_slice(&codec::encode(record));
    format::finish(&mut bytes);
    bytes
}

/// Decodes an address object without verifying its record.
pub fn decode(bytes: &[u8]) -> Result<SignedRecord, DecodeError> {
    codec::decode(MAGIC.name, format::body(MAGIC, bytes)?)
}
