//! Digests that orchestrators compare to detect differing records, and the records that they then send.
//!
//! Invariant: two sets have equal digests exactly if they hold the same records, barring BLAKE3 collisions. Only the
//! changed ranges are hashed again.

use protocol::{
    ids::Hash,
    limits,
    record::{Record, reconcile::Prefix},
};

use super::RecordSet;

impl RecordSet {
    /// The digest of the whole set.
    pub fn digest(&self) -> Hash {
        self.by_hash.fingerprint(Prefix::ALL)
    }

    /// The digest of each shard.
    pub fn shard_digests(&self) -> impl Iterator<Item = Hash> {
        Prefix::ALL.children().map(|shard| self.by_hash.fingerprint(shard))
    }

    /// The stored records with these hashes, in order. The result is cut at `limits::RECORDS_PER_FRAME_MAX` records or
    /// `limits::RECORDS_BYTES_MAX` bytes, but never before the first. `settled_count` shows where to continue.
    pub fn fetch<'a>(&'a self, hashes: &'a [Hash]) -> impl Iterator<Item = &'a Record> {
        let mut bytes_left = limits::RECORDS_BYTES_MAX;
        let found = hashes.iter().filter_map(|hash| self.get(hash)).take(limits::RECORDS_PER_FRAME_MAX);
        found.enumerate().map_while(move |(index, record)| {
            let left = bytes_left.checked_sub(record.signed().len_max());
            bytes_left = left.unwrap_or(0);
            (left.is_some() || index == 0).then_some(record)
        })
    }
}

/// The number of requested hashes that a reply ending with `last` has settled. Earlier hashes that it omits no longer
/// exist, and later ones did not fit. An empty reply means that none exists.
pub fn settled_count(requested: &[Hash], last: Option<Hash>) -> usize {
    requested.iter().position(|hash| Some(*hash) == last).map_or(requested.len(), |index| index + 1)
}
