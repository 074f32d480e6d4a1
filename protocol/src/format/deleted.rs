//! Deletion records: the names of the objects that a prune deletes, so that copies can distinguish them from losses.
//!
//! `header ‖ postcard(DeletionRecord)`. A record is neither signed nor encrypted. It may be false, so a copy also checks
//! that none of its snapshots needs an object before it deletes it.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, extensions::Extensions},
    format::{self, Magic},
    ids::DomainId,
    limits,
    names::ObjectName,
    time::UnixMillis,
};

const MAGIC: Magic = Magic { bytes: b"nuthdele", name: "deletion record" };
/// An upper bound for the length of a record, in bytes.
pub const BYTES_MAX: usize = 2 * limits::PRUNE_BATCH_MAX * 48 + (128 << 10);

/// Objects of one domain that a prune was about to delete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionRecord {
    /// The cluster time before the first delete.
    pub at: UnixMillis,
    /// The index segments.
    #[serde(deserialize_with = "codec::at_most::<{ limits::PRUNE_BATCH_MAX }, _, _>")]
    pub segments: Vec<ObjectName>,
    /// The packs.
    #[serde(deserialize_with = "codec::at_most::<{ limits::PRUNE_BATCH_MAX }, _, _>")]
    pub packs: Vec<ObjectName>,
    /// Extension fields.
    pub more: Extensions,
}

/// The directory of a domain's records, relative to the repository's prefix.
pub fn directory(domain: &DomainId) -> String {
    format!("domain/{domain}/deleted")
}

impl DeletionRecord {
    /// As many records as are needed to name these objects.
    pub fn for_objects(at: UnixMillis, segments: &[ObjectName], packs: &[ObjectName]) -> Vec<Self> {
        let part = |names: &[ObjectName], number: usize| {
            names.chunks(limits::PRUNE_BATCH_MAX).nth(number).unwrap_or_default().to_vec()
        };
        let count = segments.len().max(packs.len()).div_ceil(limits::PRUNE_BATCH_MAX);
        let record =
            |number| Self { at, segments: part(segments, number), packs: part(packs, number), ..Self::default() };
        (0..count).map(record).collect()
    }

    /// The bytes of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = format::begin(MAGIC, 0);
        bytes.extend(codec::encode(self));
        format::finish(&mut bytes);
        bytes
    }

    /// Decodes an object.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let record: Self = codec::decode(MAGIC.name, format::body(MAGIC, bytes)?)?;
        record.more.check_critical(MAGIC.name, &[]).map(|()| record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LeaseId, Sha256};

    const NAME: ObjectName = ObjectName { lease: LeaseId { incarnation: 1, index: 2 }, hash: Sha256([7; 32]) };

    #[test]
    fn record_keeps_its_bytes() {
        let record = DeletionRecord::for_objects(UnixMillis(9), &[], &[NAME]).remove(0);
        let bytes = record.encode();
        let body = [&[9, 0, 1, 1, 2][..], &[7; 32], &[0]].concat();
        assert!(bytes.starts_with(b"nuthdele") && bytes[format::HEADER_LEN..] == body);
        assert_eq!(DeletionRecord::decode(&bytes), Ok(record));
        DeletionRecord::decode(&bytes[..bytes.len() - 1]).unwrap_err();
    }

    #[test]
    fn long_list_is_split_into_several_records() {
        let records = DeletionRecord::for_objects(UnixMillis(9), &vec![NAME; limits::PRUNE_BATCH_MAX + 1], &[NAME]);
        let counts: Vec<_> = records.iter().map(|record| (record.segments.len(), record.packs.len())).collect();
        assert_eq!(counts, [(limits::PRUNE_BATCH_MAX, 1), (1, 0)]);
        assert!(DeletionRecord::for_objects(UnixMillis(9), &[], &[]).is_empty());
    }
}
