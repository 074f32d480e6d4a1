//! Prune records: the ids of purged snapshots, for readers that have no ledger.
//!
//! `header ‖ postcard(PruneRecord)`. A record is neither signed nor encrypted: the ids are the hashes of commit
//! objects, which the storage knows anyway. It may be false, so it only hides snapshots and never makes one
//! unreadable.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    format::{self, Magic},
    ids::{DomainId, SnapshotId},
    limits,
};

const MAGIC: Magic = Magic { bytes: b"nuthprun", name: "prune record" };
/// An upper bound for the length of a record, in bytes.
pub const BYTES_MAX: usize = limits::PRUNE_BATCH_MAX * 32 + (128 << 10);

#[derive(Serialize, Deserialize)]
struct PruneRecord {
    #[serde(deserialize_with = "codec::at_most::<{ limits::PRUNE_BATCH_MAX }, _, _>")]
    purged: Vec<SnapshotId>,
    more: Extensions,
}

/// The directory of a domain's records, relative to the repository's prefix.
pub fn directory(domain: &DomainId) -> String {
    format!("domain/{domain}/pruned")
}

/// The bytes of a record of at most `limits::PRUNE_BATCH_MAX` snapshots.
pub fn encode(purged: &[SnapshotId]) -> Vec<u8> {
    let mut bytes = format::begin(MAGIC, 0);
    bytes.extend(codec::encode(&PruneRecord { purged: purged.to_vec(), more: Extensions::default() }));
    format::finish(&mut bytes);
    bytes
}

/// The snapshots that a record names.
pub fn decode(bytes: &[u8]) -> Result<Vec<SnapshotId>, DecodeError> {
    let PruneRecord { purged, more } = codec::decode(MAGIC.name, format::body(MAGIC, bytes)?)?;
    more.understood(MAGIC.name, &[]).map(|()| purged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_its_bytes() {
        let bytes = encode(&[SnapshotId([7; 32])]);
        let body = [&[1][..], &[7; 32], &[0]].concat();
        assert!(bytes.starts_with(b"nuthprun") && bytes[format::HEADER_LEN..] == body);
        assert_eq!(decode(&bytes), Ok(vec![SnapshotId([7; 32])]));
        decode(&bytes[..bytes.len() - 1]).unwrap_err();
    }
}
