//! Chooses the prune records that a reader fetches, and those that a prune merges.
//!
//! Every prune adds a record, and a reader without a ledger needs the ids of all. So a prune now and then writes one
//! that repeats many small ones and names them as included. Those stay, and are read if the merged record is damaged.

use std::collections::{BTreeSet, VecDeque};

use protocol::{
    format::pruned::{self, PruneRecord},
    ids::{Sha256, SnapshotId},
    names::ObjectName,
};

/// Records that are fetched at the same time. Each may have two megabytes.
const BATCH_MAX: usize = 8;
/// The fewest records that are worth a merge, which stores all of their ids again.
const MERGED_RECORDS_MIN: usize = 16;
/// The most ids and hashes in a merged record. It is shorter than a full record, which a merge therefore never fetches.
const MERGED_ITEMS_MAX: usize = 60_000;
/// An upper bound for the length of a merged record.
const MERGED_BYTES_MAX: usize = MERGED_ITEMS_MAX * 32 + 1024;

/// A pass over a domain's prune records that leaves out those which another includes.
#[derive(Debug)]
pub struct PruneRecordPass {
    /// The paths that have not been fetched, the longest record last.
    unread: Vec<String>,
    /// The hashes of the records whose ids have been seen.
    seen: BTreeSet<Sha256>,
    batch_len: usize,
}

/// A record that has been fetched.
#[derive(Debug)]
pub struct FetchedRecord {
    /// Its contents.
    pub record: PruneRecord,
    /// Its hash, if that matches its name.
    hash: Option<Sha256>,
}

impl PruneRecordPass {
    /// Begins a pass over the listed paths and lengths.
    pub fn new(listed: Vec<(String, u64)>) -> Self {
        Self::up_to(listed, pruned::BYTES_MAX)
    }

    /// Begins a pass over the records that a [`PruneRecordMerge`] can use. It is empty if there are too few.
    pub fn for_merge(listed: Vec<(String, u64)>) -> Self {
        let mut reading = Self::up_to(listed, MERGED_BYTES_MAX);
        if reading.unread.len() < MERGED_RECORDS_MIN {
            reading.unread.clear();
        }
        reading
    }

    fn up_to(mut listed: Vec<(String, u64)>, len_max: usize) -> Self {
        listed.retain(|(_, len)| *len <= len_max as u64);
        // A merged record is longer than any that it includes.
        listed.sort_by_key(|(_, len)| *len);
        Self { unread: listed.into_iter().map(|(path, _)| path).collect(), seen: BTreeSet::new(), batch_len: 1 }
    }

    /// The paths to fetch next, or `None` at the end. Pass the results to [`Self::accept`] in this order.
    pub fn next_batch(&mut self) -> Option<Vec<String>> {
        let longest_first = std::iter::from_fn(|| self.unread.pop());
        let unseen = longest_first.filter(|path| named_hash(path).is_none_or(|hash| !self.seen.contains(&hash)));
        let batch: Vec<String> = unseen.take(self.batch_len).collect();
        // The first records probably include most of the others.
        self.batch_len = (self.batch_len * 2).min(BATCH_MAX);
        (!batch.is_empty()).then_some(batch)
    }

    /// Decodes a fetched record. Returns `None` if it cannot be decoded, or if it was already seen, alone or in a
    /// merged record. The records that it includes are then skipped, unless its bytes do not match the hash in its
    /// name: such a record is still returned, but its list of included records is not trusted.
    pub fn accept(&mut self, path: &str, bytes: &[u8]) -> Option<FetchedRecord> {
        let record = PruneRecord::decode(bytes).ok()?;
        let hash = named_hash(path).filter(|hash| *hash == Sha256::of(bytes));
        if let Some(hash) = hash {
            if !self.seen.insert(hash) {
                return None;
            }
            self.seen.extend(&record.included);
        }
        Some(FetchedRecord { record, hash })
    }
}

/// The hash in the last component of a path, if that is a valid object name.
fn named_hash(path: &str) -> Option<Sha256> {
    let (_, name) = path.rsplit_once('/')?;
    name.parse::<ObjectName>().ok().map(|name| name.hash)
}

/// The shortest records of a pass, as far as they fit into one.
#[derive(Debug, Default)]
pub struct PruneRecordMerge {
    /// The longest first. Each has its own hash among the included ones.
    records: VecDeque<PruneRecord>,
    id_count: usize,
    hash_count: usize,
}

impl PruneRecordMerge {
    /// Adds the next record of the pass, unless it does not match the hash in its name. If the merge no longer fits
    /// into one record, the longest records are dropped from it.
    pub fn add(&mut self, fetched: FetchedRecord) {
        let FetchedRecord { mut record, hash: Some(hash) } = fetched else { return };
        record.included.push(hash);
        self.id_count += record.purged.len();
        self.hash_count += record.included.len();
        self.records.push_back(record);
        while (self.id_count + self.hash_count > MERGED_ITEMS_MAX || self.hash_count > pruned::INCLUDED_MAX)
            && let Some(longest) = self.records.pop_front()
        {
            self.id_count -= longest.purged.len();
            self.hash_count -= longest.included.len();
        }
    }

    /// The merged record, or `None` if it would include fewer than `MERGED_RECORDS_MIN` records.
    pub fn finish(self) -> Option<PruneRecord> {
        if self.records.len() < MERGED_RECORDS_MIN {
            return None;
        }
        let purged: BTreeSet<SnapshotId> =
            self.records.iter().flat_map(|record| record.purged.iter().copied()).collect();
        let included: BTreeSet<Sha256> =
            self.records.iter().flat_map(|record| record.included.iter().copied()).collect();
        Some(PruneRecord { purged: purged.into_iter().collect(), included: included.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use protocol::ids::LeaseId;

    use super::*;

    /// A domain's records by their paths, and the ids that prunes have recorded.
    #[derive(Default)]
    struct Records {
        stored: BTreeMap<String, Vec<u8>>,
        purged: BTreeSet<SnapshotId>,
    }

    impl Records {
        fn store(&mut self, record: &PruneRecord) -> String {
            let bytes = record.encode();
            let lease = LeaseId { incarnation: 1, index: self.stored.len() as u64 };
            let path = format!("pruned/{}", ObjectName { lease, hash: Sha256::of(&bytes) });
            self.stored.insert(path.clone(), bytes);
            path
        }

        fn listed(&self) -> Vec<(String, u64)> {
            self.stored.iter().map(|(path, bytes)| (path.clone(), bytes.len() as u64)).collect()
        }

        /// Returns the number of requests.
        fn visit(&self, mut reading: PruneRecordPass, mut visit: impl FnMut(FetchedRecord)) -> usize {
            let mut requests = 0;
            while let Some(paths) = reading.next_batch() {
                requests += paths.len();
                for path in &paths {
                    if let Some(record) = reading.accept(path, &self.stored[path]) {
                        visit(record);
                    }
                }
            }
            requests
        }

        fn purge(&mut self, count: usize) {
            let id = |number: usize| {
                let mut id = SnapshotId([0; 32]);
                id.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
                id
            };
            let purged: Vec<SnapshotId> = (self.purged.len()..).take(count).map(id).collect();
            self.purged.extend(&purged);
            self.store(&PruneRecord { purged, included: Vec::new() });
        }

        /// Returns the path of the merged record.
        fn merge(&mut self) -> Option<String> {
            let mut merge = PruneRecordMerge::default();
            self.visit(PruneRecordPass::for_merge(self.listed()), |fetched| merge.add(fetched));
            merge.finish().map(|record| self.store(&record))
        }

        /// Asserts that a reader finds every id, and returns its number of requests.
        fn read(&self) -> usize {
            let mut found = BTreeSet::new();
            let requests =
                self.visit(PruneRecordPass::new(self.listed()), |fetched| found.extend(fetched.record.purged));
            assert!(found.is_superset(&self.purged));
            requests
        }
    }

    #[test]
    fn five_years_of_weekly_prunes_take_few_requests() {
        let mut records = Records::default();
        for week in 0..260 {
            records.purge(24);
            // A run that deletes writes an empty record too.
            records.purge(0);
            records.merge();
            if week % 7 == 0 {
                assert!(records.read() <= MERGED_RECORDS_MIN + BATCH_MAX, "week {week}");
            }
        }
        assert!(records.stored.len() <= 2 * 260 + 20, "{} records", records.stored.len());
    }

    #[test]
    fn merge_takes_the_records_that_fit_and_is_not_repeated() {
        let mut records = Records::default();
        records.purge(MERGED_ITEMS_MAX - 100);
        for _ in 0..40 {
            records.purge(10);
        }
        let merged = records.merge().unwrap();
        assert_eq!(PruneRecord::decode(&records.stored[&merged]).unwrap().included.len(), 40);
        assert_eq!(records.merge(), None);
        assert!(records.read() <= 3);
    }

    #[test]
    fn damaged_merged_record_is_replaced_by_those_that_it_includes() {
        let mut records = Records::default();
        for _ in 0..20 {
            records.purge(10);
        }
        let merged = records.merge().unwrap();
        assert_eq!(records.read(), 1);

        // This changes an id, so that the record can still be decoded.
        records.stored.get_mut(&merged).unwrap()[100] ^= 1;
        assert_eq!(records.read(), 21);
        assert!(records.merge().is_some());
    }
}
