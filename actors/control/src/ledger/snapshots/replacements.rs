//! Links between rewritten snapshots and their originals.
//!
//! Retention, holds and the choice of a parent judge the original's record, and apply the result to its replacement.
//! No measurement changes, so an erasure neither starts nor ends a hold.
//!
//! Invariant: only an admin's statement adds a link, and nothing removes one. A link is in force while its original is
//! given up, so undeleting the original makes the replacement an ordinary import again.

use std::{borrow::Cow, collections::BTreeMap};

use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    replicated::{Disposition, Forgotten, SnapshotRecord},
};

use super::{lease::SnapshotChain, marked::is_judged};
use crate::ledger::{ClientState, Ledger};

/// A snapshot as it was first committed, and the one that stands for it today.
#[derive(Debug, Clone, Copy)]
pub struct HistoryEntry<'a> {
    /// The record that has its position, dates and measurements.
    pub original: &'a SnapshotRecord,
    /// The last replacement of the original, or else the original itself.
    pub current: &'a SnapshotRecord,
    /// The disposition of `current`.
    pub disposition: Option<Disposition>,
}

impl<'a> HistoryEntry<'a> {
    /// Whether a replacement stands for the original.
    pub fn is_replaced(&self) -> bool {
        self.original.id != self.current.id
    }

    /// Whether the current snapshot is not forgotten.
    pub fn is_listed(&self) -> bool {
        self.disposition.is_none_or(|disposition| disposition.forgotten().is_none())
    }

    /// The record that retention judges: the original's, under the id of the current snapshot.
    pub fn judged_record(&self) -> Cow<'a, SnapshotRecord> {
        if self.is_replaced() {
            Cow::Owned(SnapshotRecord { id: self.current.id, ..self.original.clone() })
        } else {
            Cow::Borrowed(self.original)
        }
    }
}

/// A checked link that a statement adds.
pub(in crate::ledger) struct ReplacementLink {
    pub repository: RepositoryId,
    pub original: u64,
    pub replacement: u64,
}

impl SnapshotChain {
    /// The entries of the history, newest first. A replacement is committed after its original, so one pass finds all.
    pub fn history_entries(&self) -> impl Iterator<Item = HistoryEntry<'_>> {
        let mut replaced = BTreeMap::<u64, &SnapshotRecord>::new();
        self.snapshots.values().rev().filter_map(move |snapshot| {
            let current = replaced.remove(&snapshot.commit.sequence).unwrap_or(snapshot);
            if let Some(original) = snapshot.replaces()
                && !is_judged(self.dispositions.get(&original).copied())
                && !replaced.contains_key(&original)
            {
                replaced.insert(original, current);
                return None;
            }
            let disposition = self.dispositions.get(&current.commit.sequence).copied();
            Some(HistoryEntry { original: snapshot, current, disposition })
        })
    }

    /// The originals of the entries that are listed, newest first.
    pub fn listed_originals(&self) -> impl Iterator<Item = &SnapshotRecord> {
        self.history_entries().filter(HistoryEntry::is_listed).map(|entry| entry.original)
    }

    /// The current snapshot of each original that is replaced, by their sequence numbers.
    pub fn replacements(&self) -> BTreeMap<u64, u64> {
        let replaced = self.history_entries().filter(HistoryEntry::is_replaced);
        replaced.map(|entry| (entry.original.commit.sequence, entry.current.commit.sequence)).collect()
    }
}

impl ClientState {
    /// Checks that each replacement can take the place of its original.
    pub(super) fn check_links(&self, pairs: &[(SnapshotId, SnapshotId)]) -> Result<Vec<ReplacementLink>, Failure> {
        if pairs.is_empty() {
            return Ok(Vec::new());
        }
        let mut records = BTreeMap::new();
        let mut newest_links = BTreeMap::new();
        for (repository, chain) in &self.chains {
            for (sequence, snapshot) in &chain.snapshots {
                records.insert(snapshot.id, (chain, snapshot));
                newest_links.extend(snapshot.replaces().map(|original| ((*repository, original), *sequence)));
            }
        }
        let find = |id: &SnapshotId| {
            let record = records.get(id).copied();
            record.ok_or_else(|| Failure::not_found(format!("this client has no snapshot {}", id.short())))
        };

        let mut links: Vec<ReplacementLink> = Vec::new();
        for (original_id, replacement_id) in pairs {
            let (_, original) = find(original_id)?;
            let (chain, replacement) = find(replacement_id)?;
            let link = ReplacementLink {
                repository: original.repository,
                original: original.commit.sequence,
                replacement: replacement.commit.sequence,
            };
            let is_repeated = |other: &ReplacementLink| {
                other.repository == link.repository
                    && (other.original == link.original || other.replacement == link.replacement)
            };
            let is_taken = links.iter().any(is_repeated)
                || replacement.replaces().is_some_and(|linked| linked != link.original)
                || newest_links.get(&(link.repository, link.original)) > Some(&link.replacement);

            let refusal = if !replacement.may_replace(original) {
                "it is not a rewrite of that snapshot"
            } else if chain.forgotten(link.replacement).is_some() {
                "it is forgotten"
            } else if is_taken {
                "one of them belongs to another pair"
            } else {
                links.push(link);
                continue;
            };
            let original = original_id.short();
            let replacement = replacement_id.short();
            return Err(Failure::invalid(format!(
                "snapshot {replacement} cannot replace {original}, because {refusal}"
            )));
        }
        Ok(links)
    }

    /// Records a link, and gives the original's pin to the replacement. The caller forgets the original.
    pub(super) fn add_link(&mut self, link: &ReplacementLink) {
        let Some(chain) = self.chains.get_mut(&link.repository) else { return };
        if let Some(replacement) = chain.snapshots.get_mut(&link.replacement) {
            replacement.set_replaces(link.original);
        }
        if chain.dispositions.get(&link.original) == Some(&Disposition::Pinned) {
            chain.dispositions.insert(link.replacement, Disposition::Pinned);
        }
    }
}

impl Ledger {
    /// A client's history in all repositories, oldest first, with each replacement in the place of its original.
    pub fn history_entries(&self, client: &ClientId) -> Vec<HistoryEntry<'_>> {
        let mut entries: Vec<_> = self.chains(client).flat_map(SnapshotChain::history_entries).collect();
        entries.sort_by_key(|entry| (entry.original.at, entry.original.commit.lease));
        entries
    }

    /// Whether a snapshot with such a mark may have been rewritten. Unlike the search for the pairs, this sorts and
    /// allocates nothing: a replacement is an import that was committed after its original.
    pub fn may_have_rewritten(
        &self,
        client: &ClientId,
        repository: &RepositoryId,
        is_wanted: impl Fn(&Forgotten) -> bool,
    ) -> bool {
        let Some(chain) = self.chain(client, repository) else { return false };
        let oldest = chain.dispositions.iter().find(|(_, disposition)| disposition.forgotten().is_some_and(&is_wanted));
        let Some((oldest, _)) = oldest else { return false };
        chain.snapshots.range(oldest + 1..).any(|(_, later)| later.original_time().is_some())
    }

    /// The sequence number under which retention judges the snapshot that has this one.
    pub fn original_sequence(&self, client: &ClientId, repository: &RepositoryId, sequence: u64) -> u64 {
        let mut entries = self.chain(client, repository).into_iter().flat_map(SnapshotChain::history_entries);
        let entry = entries.find(|entry| entry.current.commit.sequence == sequence);
        entry.map_or(sequence, |entry| entry.original.commit.sequence)
    }
}
