//! Prune records: the ids of purged snapshots, for readers that have no ledger.
//!
//! `header ‖ postcard(Body)`. A record is neither signed nor encrypted: the ids are the hashes of commit
//! objects, which the storage knows anyway. It may be false, so it only hides snapshots and never makes one
//! unreadable.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    format::{self, Magic},
    ids::{DomainId, Sha256, SnapshotId},
    limits,
};

const MAGIC: Magic = Magic { bytes: b"nuthprun", name: "prune record" };
/// An upper bound for the length of a record, in bytes.
pub const BYTES_MAX: usize = limits::PRUNE_BATCH_MAX * 32 + (128 << 10);
/// The most records that one includes. Their hashes must fit into an extension.
pub const INCLUDED_MAX: usize = 2000;
/// The extension that holds `PruneRecord::included`, unless that is empty.
const INCLUDED: u32 = 2;

#[derive(Serialize, Deserialize)]
struct PruneRecordBody {
    #[serde(deserialize_with = "codec::at_most::<{ limits::PRUNE_BATCH_MAX }, _, _>")]
    purged: Vec<SnapshotId>,
    more: Extensions,
}

/// The contents of a prune record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneRecord {
    /// At most `limits::PRUNE_BATCH_MAX` snapshots.
    pub purged: Vec<SnapshotId>,
    /// The hashes of other records whose snapshots are all among these, so that a reader need not fetch them.
    pub included: Vec<Sha256>,
}

impl PruneRecord {
    /// The bytes of the record.
    pub fn encode(&self) -> Vec<u8> {
        let mut more = Extensions::default();
        if !self.included.is_empty() {
            more.set(INCLUDED, &self.included);
        }
        let mut bytes = format::begin(MAGIC, 0);
        bytes.extend(codec::encode(&PruneRecordBody { purged: self.purged.clone(), more }));
        format::finish(&mut bytes);
        bytes
    }

    /// Decodes a record. A malformed list of included records counts as empty, as it does for earlier releases.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let PruneRecordBody { purged, more } = codec::decode(MAGIC.name, format::body(MAGIC, bytes)?)?;
        more.check_critical(MAGIC.name, &[])?;
        let included = more.read(MAGIC.name, INCLUDED).ok().flatten().unwrap_or_default();
        Ok(Self { purged, included })
    }
}

/// The directory of a domain's records, relative to the repository's prefix.
pub fn directory(domain: &DomainId) -> String {
    format!("domain/{domain}/pruned")
}

/// The bytes of a record of at most `limits::PRUNE_BATCH_MAX` snapshots.
pub fn encode(purged: &[SnapshotId]) -> Vec<u8> {
    PruneRecord { purged: purged.to_vec(), included: Vec::new() }.encode()
}

/// The snapshots that a record names.
pub fn decode(bytes: &[u8]) -> Result<Vec<SnapshotId>, DecodeError> {
    Ok(PruneRecord::decode(bytes)?.purged)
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

    #[test]
    fn merged_record_keeps_its_bytes() {
        let record = PruneRecord { purged: vec![SnapshotId([7; 32])], included: vec![Sha256([9; 32])] };
        let bytes = record.encode();
        let body = [&[1][..], &[7; 32], &[1, 2, 33, 1], &[9; 32]].concat();
        assert_eq!(bytes[format::HEADER_LEN..], body);
        assert_eq!(PruneRecord::decode(&bytes), Ok(record));
    }

    #[test]
    fn largest_record_can_be_read() {
        let purged = vec![SnapshotId([7; 32]); limits::PRUNE_BATCH_MAX];
        let record = PruneRecord { purged, included: vec![Sha256([9; 32]); INCLUDED_MAX] };
        let bytes = record.encode();
        assert!(bytes.len() <= BYTES_MAX);
        assert!(PruneRecord::decode(&bytes) == Ok(record));
    }
}
