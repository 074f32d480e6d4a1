//! Suspect objects: those reported missing or damaged, which new backups must not reuse.
//!
//! Invariant: an object is in doubt by its whole key. Clients name what they store, so one
//! object never stands for another of the same name.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{Suspect, SuspectObject},
};
use serde::{Deserialize, Serialize};

/// What is known of an object in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectEntry {
    pub doubt: Suspect,
    /// Since which epoch.
    pub epoch: u64,
    /// Whose it is, if what it knows may stand nowhere else: an own segment, or a pack without
    /// which its lease was made up for.
    pub own: Option<ClientId>,
}

/// What is in doubt in one repository and domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SuspectSet {
    packs: BTreeMap<ObjectName, SuspectEntry>,
    segments: BTreeMap<ObjectName, SuspectEntry>,
    /// Commits, by the only client that reads them.
    private: BTreeMap<ClientId, BTreeMap<ObjectKey, SuspectEntry>>,
}

impl SuspectSet {
    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &SuspectEntry> {
        let private = self.private.values().flat_map(BTreeMap::values);
        self.packs.values().chain(self.segments.values()).chain(private)
    }

    /// What is known of this object.
    pub fn get(&self, key: &ObjectKey) -> Option<&SuspectEntry> {
        match key.place {
            ObjectPrefix::Pack(_) => self.packs.get(&key.name),
            ObjectPrefix::Index(_) => self.segments.get(&key.name),
            ObjectPrefix::Snapshot(client) => self.private.get(&client)?.get(key),
        }
    }

    /// An object that was missing is there again, and damaged.
    pub fn came_back_damaged(&mut self, key: &ObjectKey) {
        let doubted = match key.place {
            ObjectPrefix::Pack(_) => self.packs.get_mut(&key.name),
            ObjectPrefix::Index(_) => self.segments.get_mut(&key.name),
            ObjectPrefix::Snapshot(client) => self.private.get_mut(&client).and_then(|private| private.get_mut(key)),
        };
        doubted.into_iter().for_each(|doubted| doubted.doubt.is_missing = false);
    }

    /// The names of a client's suspect commits.
    pub fn commits_of(&self, client: &ClientId) -> impl Iterator<Item = ObjectName> {
        self.private.get(client).into_iter().flat_map(BTreeMap::keys).map(|key| key.name)
    }

    /// The names of the segments among them.
    pub fn segments(&self) -> impl Iterator<Item = ObjectName> {
        self.segments.keys().copied()
    }

    pub fn has_segment(&self, name: &ObjectName) -> bool {
        self.segments.contains_key(name)
    }

    pub fn segment_mut(&mut self, name: &ObjectName) -> Option<&mut SuspectEntry> {
        self.segments.get_mut(name)
    }

    /// Whether an own segment is among them, or a pack that one may have known.
    pub fn has_own(&self) -> bool {
        self.packs.values().chain(self.segments.values()).any(|doubted| doubted.own.is_some())
    }

    /// How many there are that others than their client may rely upon.
    pub fn shared(&self) -> usize {
        self.packs.len() + self.segments.values().filter(|segment| segment.own.is_none()).count()
    }

    pub fn insert(&mut self, doubted: SuspectEntry) {
        let key = doubted.doubt.key;
        match key.place {
            ObjectPrefix::Pack(_) => _ = self.packs.insert(key.name, doubted),
            ObjectPrefix::Index(_) => _ = self.segments.insert(key.name, doubted),
            ObjectPrefix::Snapshot(client) => {
                let private = self.private.entry(client).or_default();
                private.insert(key, doubted);
                // `view` says that there was more.
                if private.len() > limits::SUSPECTS_PRIVATE_MAX
                    && let Some(first) = private.iter().min_by_key(|(_, doubted)| doubted.epoch).map(|(key, _)| *key)
                {
                    private.remove(&first);
                }
            }
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<SuspectEntry> {
        match key.place {
            ObjectPrefix::Pack(_) => self.packs.remove(&key.name),
            ObjectPrefix::Index(_) => self.segments.remove(&key.name),
            ObjectPrefix::Snapshot(client) => {
                let private = self.private.get_mut(&client)?;
                let removed = private.remove(key);
                if private.is_empty() {
                    self.private.remove(&client);
                }
                removed
            }
        }
    }

    pub fn remove_segment(&mut self, name: &ObjectName) -> bool {
        self.segments.remove(name).is_some()
    }

    /// A lease is made up for without those of its packs that are in doubt.
    pub fn made_up_for(&mut self, client: ClientId, lease: LeaseId) {
        let packs = self.packs.iter_mut().filter(|(name, _)| name.lease == lease);
        packs.for_each(|(_, pack)| pack.own = Some(client));
    }

    /// The last epoch that began with something that more than one client may rely upon.
    pub fn newest_shared(&self) -> u64 {
        let segments = self.segments.values().filter(|segment| segment.own.is_none());
        self.packs.values().chain(segments).map(|doubted| doubted.epoch).max().unwrap_or(0)
    }

    /// What a client is told, who may use the published segments that `uses` names.
    pub fn view(&self, client: &ClientId, uses: impl Fn(&ObjectName) -> bool) -> Vec<SuspectObject> {
        let object = |doubted: &SuspectEntry, is_segment| SuspectObject {
            name: doubted.doubt.key.name,
            epoch: doubted.epoch,
            is_segment,
        };
        let mut told: Vec<SuspectObject> = self.packs.values().map(|pack| object(pack, false)).collect();
        let shared = self.segments.iter().filter(|(_, segment)| segment.own.is_none());
        told.extend(shared.map(|(name, segment)| object(segment, uses(name))));
        // What somebody else's segment knew, this client could not have relied upon.
        let own = self.segments.values().filter(|segment| segment.own == Some(*client));
        let mut own: Vec<SuspectObject> = own.map(|segment| object(segment, true)).collect();
        // Of very many, those that were lost last: each of them says as much.
        own.sort_by_key(|segment| segment.epoch);
        told.extend(own.split_off(own.len().saturating_sub(limits::SUSPECT_SEGMENTS_MAX)));
        let private = self.private.get(client).into_iter().flat_map(BTreeMap::values);
        let mut private: Vec<SuspectObject> = private.map(|doubted| object(doubted, false)).collect();
        // Before the first of so many others may have been, of which nobody knows any more.
        if private.len() >= limits::SUSPECTS_PRIVATE_MAX
            && let Some(first) = private.iter_mut().min_by_key(|object| object.epoch)
        {
            first.is_segment = true;
        }
        told.extend(private);
        told
    }
}
