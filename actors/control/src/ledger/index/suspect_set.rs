//! Suspect objects: those reported missing or damaged, which new backups must not reuse.
//!
//! Invariant: a suspect is identified by its prefix as well as its name. Clients choose object names, so a report about
//! one object must not affect another of the same name.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Suspect, SuspectObject},
};
use serde::{Deserialize, Serialize};

/// The state of one suspect object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SuspectEntry {
    pub suspect: Suspect,
    /// The epoch in which it became suspect.
    pub epoch: u64,
    /// The owner, if the published index may lack the object's contents. This applies to a client's unpublished
    /// segment, and to a pack that was skipped when its lease was reindexed.
    pub unindexed_owner: Option<ClientId>,
}

/// The suspect objects of one domain in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SuspectSet {
    packs: BTreeMap<ObjectName, SuspectEntry>,
    segments: BTreeMap<ObjectName, SuspectEntry>,
    /// Commits, by the only client that reads them.
    commits: BTreeMap<ClientId, BTreeMap<ObjectKey, SuspectEntry>>,
}

impl SuspectSet {
    pub fn all(&self) -> impl Iterator<Item = &SuspectEntry> {
        let private = self.commits.values().flat_map(BTreeMap::values);
        self.packs.values().chain(self.segments.values()).chain(private)
    }

    pub fn get(&self, key: &ObjectKey) -> Option<&SuspectEntry> {
        match key.prefix {
            ObjectPrefix::Pack(_) => self.packs.get(&key.name),
            ObjectPrefix::Index(_) => self.segments.get(&key.name),
            ObjectPrefix::Snapshot(client) => self.commits.get(&client)?.get(key),
        }
    }

    /// Records that a missing object has reappeared but is corrupt.
    pub fn mark_corrupt(&mut self, key: &ObjectKey) {
        let entry = match key.prefix {
            ObjectPrefix::Pack(_) => self.packs.get_mut(&key.name),
            ObjectPrefix::Index(_) => self.segments.get_mut(&key.name),
            ObjectPrefix::Snapshot(client) => self.commits.get_mut(&client).and_then(|private| private.get_mut(key)),
        };
        if let Some(entry) = entry {
            entry.suspect.is_missing = false;
        }
    }

    /// The names of a client's suspect commits.
    pub fn commits_of(&self, client: &ClientId) -> impl Iterator<Item = ObjectName> {
        self.commits.get(client).into_iter().flat_map(BTreeMap::keys).map(|key| key.name)
    }

    /// The names of the suspect segments.
    pub fn segments(&self) -> impl Iterator<Item = ObjectName> {
        self.segments.keys().copied()
    }

    pub fn has_segment(&self, name: &ObjectName) -> bool {
        self.segments.contains_key(name)
    }

    pub fn segment_mut(&mut self, name: &ObjectName) -> Option<&mut SuspectEntry> {
        self.segments.get_mut(name)
    }

    /// Whether any suspect pack or segment has contents that the published index may lack.
    pub fn has_unindexed(&self) -> bool {
        self.packs.values().chain(self.segments.values()).any(|entry| entry.unindexed_owner.is_some())
    }

    /// The number of suspects that several clients may depend on.
    pub fn shared_count(&self) -> usize {
        self.packs.len() + self.segments.values().filter(|segment| segment.unindexed_owner.is_none()).count()
    }

    pub fn insert(&mut self, entry: SuspectEntry) {
        let key = entry.suspect.key;
        match key.prefix {
            ObjectPrefix::Pack(_) => _ = self.packs.insert(key.name, entry),
            ObjectPrefix::Index(_) => _ = self.segments.insert(key.name, entry),
            ObjectPrefix::Snapshot(client) => {
                let commits = self.commits.entry(client).or_default();
                commits.insert(key, entry);
                // Evict the oldest. `for_view` flags a full list as possibly incomplete.
                if commits.len() > limits::SUSPECTS_PRIVATE_MAX
                    && let Some(oldest) = commits.iter().min_by_key(|(_, entry)| entry.epoch).map(|(key, _)| *key)
                {
                    commits.remove(&oldest);
                }
            }
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<SuspectEntry> {
        match key.prefix {
            ObjectPrefix::Pack(_) => self.packs.remove(&key.name),
            ObjectPrefix::Index(_) => self.segments.remove(&key.name),
            ObjectPrefix::Snapshot(client) => {
                let commits = self.commits.get_mut(&client)?;
                let removed = commits.remove(key);
                if commits.is_empty() {
                    self.commits.remove(&client);
                }
                removed
            }
        }
    }

    pub fn remove_segment(&mut self, name: &ObjectName) -> bool {
        self.segments.remove(name).is_some()
    }

    /// Records that a lease was reindexed without its suspect packs, which must be indexed if they reappear.
    pub fn mark_reindexed(&mut self, client: ClientId, lease: LeaseId) {
        let packs = self.packs.iter_mut().filter(|(name, _)| name.lease == lease);
        for (_, pack) in packs {
            pack.unindexed_owner = Some(client);
        }
    }

    /// The epoch of the newest suspect that several clients may depend on.
    pub fn newest_shared_epoch(&self) -> u64 {
        let segments = self.segments.values().filter(|segment| segment.unindexed_owner.is_none());
        self.packs.values().chain(segments).map(|entry| entry.epoch).max().unwrap_or(0)
    }

    /// The suspects to list in a client's view. `may_use_segment` says whether the client may use a published segment.
    ///
    /// The flag `is_segment` tells the client that the extent of its loss is unknown, so it does not just give the
    /// kind.
    pub fn for_view(&self, client: &ClientId, may_use_segment: impl Fn(&ObjectName) -> bool) -> Vec<SuspectObject> {
        let object = |entry: &SuspectEntry, is_segment| SuspectObject {
            name: entry.suspect.key.name,
            epoch: entry.epoch,
            is_segment,
        };

        let mut listed: Vec<SuspectObject> = self.packs.values().map(|pack| object(pack, false)).collect();
        let shared = self.segments.iter().filter(|(_, segment)| segment.unindexed_owner.is_none());
        listed.extend(shared.map(|(name, segment)| object(segment, may_use_segment(name))));

        // A client cannot depend on another client's unpublished segments.
        let own = self.segments.values().filter(|segment| segment.unindexed_owner == Some(*client));
        let mut own: Vec<SuspectObject> = own.map(|segment| object(segment, true)).collect();
        // Keep only the newest: any one of them already tells the client that the index is incomplete.
        own.sort_by_key(|segment| segment.epoch);
        listed.extend(own.split_off(own.len().saturating_sub(limits::SUSPECT_SEGMENTS_MAX)));

        let commits = self.commits.get(client).into_iter().flat_map(BTreeMap::values);
        let mut commits: Vec<SuspectObject> = commits.map(|entry| object(entry, false)).collect();
        // Older entries may have been evicted from a full list. Flag the oldest like a lost segment, which tells the
        // client that the extent of the loss is unknown.
        if commits.len() >= limits::SUSPECTS_PRIVATE_MAX
            && let Some(oldest) = commits.iter_mut().min_by_key(|object| object.epoch)
        {
            oldest.is_segment = true;
        }
        listed.extend(commits);
        listed
    }
}
