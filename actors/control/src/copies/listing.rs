//! Compact listings of a location, their comparison, and the order in which a round stores objects.
//!
//! A round is one run that transfers objects between the primary and a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use protocol::{
    format::{deleted, pruned},
    ids::{ClientId, DomainId},
    names::{ObjectKey, ObjectName, ObjectPrefix},
};

/// A directory whose objects are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectDirectory {
    /// A domain's deletion records.
    Deleted(DomainId),
    /// A domain's packs.
    Pack(DomainId),
    /// A domain's index segments.
    Index(DomainId),
    /// A client's commits.
    Snapshot(ClientId),
    /// A domain's prune records.
    Pruned(DomainId),
}

/// An object that is copied. Unlike an `ObjectKey`, it can be a record. It is displayed as its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopiedObject {
    /// Its directory.
    pub directory: ObjectDirectory,
    /// Its name, which contains its hash.
    pub name: ObjectName,
}

impl CopiedObject {
    /// The object at a path. Ledger backups, the marker and foreign files are none.
    pub fn parse(path: &str) -> Option<Self> {
        if let Ok(key) = path.parse::<ObjectKey>() {
            return Some(key.into());
        }
        let (domain, rest) = path.strip_prefix("domain/")?.split_once('/')?;
        let (directory, name) = match rest.split_once('/')? {
            ("deleted", name) => (ObjectDirectory::Deleted(domain.parse().ok()?), name),
            ("pruned", name) => (ObjectDirectory::Pruned(domain.parse().ok()?), name),
            _ => return None,
        };
        let object = Self { directory, name: name.parse().ok()? };
        let is_canonical_path = object.to_string() == path;
        is_canonical_path.then_some(object)
    }

    /// Its key, unless it is a record.
    pub fn key(&self) -> Option<ObjectKey> {
        match self.directory {
            ObjectDirectory::Pack(domain) => Some(ObjectPrefix::Pack(domain).object(self.name)),
            ObjectDirectory::Index(domain) => Some(ObjectPrefix::Index(domain).object(self.name)),
            ObjectDirectory::Snapshot(client) => Some(ObjectPrefix::Snapshot(client).object(self.name)),
            ObjectDirectory::Deleted(_) | ObjectDirectory::Pruned(_) => None,
        }
    }

    /// Its domain, if it is a pack or an index segment. A prune deletes nothing else.
    pub fn prunable_domain(&self) -> Option<DomainId> {
        match self.directory {
            ObjectDirectory::Pack(domain) | ObjectDirectory::Index(domain) => Some(domain),
            ObjectDirectory::Deleted(_) | ObjectDirectory::Snapshot(_) | ObjectDirectory::Pruned(_) => None,
        }
    }

    fn shard(&self) -> ListingShard {
        (self.directory, if self.prunable_domain().is_some() { self.name.hash.0[0] } else { 0 })
    }
}

impl From<ObjectKey> for CopiedObject {
    fn from(key: ObjectKey) -> Self {
        let directory = match key.prefix {
            ObjectPrefix::Pack(domain) => ObjectDirectory::Pack(domain),
            ObjectPrefix::Index(domain) => ObjectDirectory::Index(domain),
            ObjectPrefix::Snapshot(client) => ObjectDirectory::Snapshot(client),
        };
        Self { directory, name: key.name }
    }
}

impl fmt::Display for CopiedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.directory {
            ObjectDirectory::Deleted(domain) => write!(f, "{}/{}", deleted::directory(&domain), self.name),
            ObjectDirectory::Pruned(domain) => write!(f, "{}/{}", pruned::directory(&domain), self.name),
            _ => self.key().map_or(Ok(()), |key| write!(f, "{key}")),
        }
    }
}

/// A directory, and for packs and segments the first byte of the hash.
type ListingShard = (ObjectDirectory, u8);

/// A set of objects with their lengths, in at most 70 bytes each.
#[derive(Debug, Clone, Default)]
pub struct LocationListing(BTreeMap<ListingShard, Vec<(ObjectName, u64)>>);

impl LocationListing {
    /// Adds an object, unless it is present. Storages list in order, so this usually appends.
    pub fn insert(&mut self, object: CopiedObject, len: u64) {
        let shard = self.0.entry(object.shard()).or_default();
        if let Err(position) = shard.binary_search_by_key(&object.name, |(name, _)| *name) {
            // Doubling could waste half of the memory.
            if shard.len() == shard.capacity() {
                shard.reserve_exact(shard.len() / 4 + 1);
            }
            shard.insert(position, (object.name, len));
        }
    }

    /// The length of an object, if it is present.
    pub fn len_of(&self, object: &CopiedObject) -> Option<u64> {
        let shard = self.0.get(&object.shard())?;
        shard.binary_search_by_key(&object.name, |(name, _)| *name).ok().map(|position| shard[position].1)
    }

    /// Whether an object is present.
    pub fn contains(&self, object: &CopiedObject) -> bool {
        self.len_of(object).is_some()
    }

    /// The objects and their lengths.
    pub fn iter(&self) -> impl Iterator<Item = (CopiedObject, u64)> + Send + '_ {
        self.0.iter().flat_map(|(&(directory, _), shard)| {
            shard.iter().map(move |&(name, len)| (CopiedObject { directory, name }, len))
        })
    }

    /// The names and lengths of the objects in one directory.
    pub fn names_in(&self, directory: ObjectDirectory) -> Vec<(ObjectName, u64)> {
        self.0.range((directory, 0)..=(directory, u8::MAX)).flat_map(|(_, shard)| shard).copied().collect()
    }

    /// The number of objects.
    pub fn count(&self) -> u64 {
        self.0.values().map(|shard| shard.len() as u64).sum()
    }

    /// Whether it has no objects.
    pub fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }

    /// The sum of the lengths.
    pub fn total_bytes(&self) -> u64 {
        self.iter().fold(0, |sum, (_, len)| sum.saturating_add(len))
    }

    /// Moves the matching objects into a new listing.
    pub fn extract(&mut self, mut matches: impl FnMut(&CopiedObject) -> bool) -> Self {
        let mut extracted = Self::default();
        for (&(directory, byte), shard) in &mut self.0 {
            let mut matching: Vec<_> =
                shard.extract_if(.., |(name, _)| matches(&CopiedObject { directory, name: *name })).collect();
            if !matching.is_empty() {
                matching.shrink_to_fit();
                shard.shrink_to_fit();
                extracted.0.insert((directory, byte), matching);
            }
        }
        extracted
    }

    /// Removes the matching objects.
    pub fn remove(&mut self, matches: impl FnMut(&CopiedObject) -> bool) {
        self.extract(matches);
    }
}

impl FromIterator<(CopiedObject, u64)> for LocationListing {
    fn from_iter<I: IntoIterator<Item = (CopiedObject, u64)>>(objects: I) -> Self {
        let mut listing = Self::default();
        for (object, len) in objects {
            listing.insert(object, len);
        }
        listing
    }
}

/// The differences between the listings of the primary and a copy.
#[derive(Debug, Default)]
pub struct ListingDifference {
    /// The objects that the copy lacks.
    pub only_primary: LocationListing,
    /// The objects that the primary lacks.
    pub only_copy: LocationListing,
    /// The objects whose lengths differ, so that one side is damaged. Each has the greater length.
    pub unequal_lengths: LocationListing,
}

impl ListingDifference {
    /// Compares two listings.
    pub fn between(mut primary: LocationListing, mut copy: LocationListing) -> Self {
        let only_primary = primary.extract(|object| !copy.contains(object));
        let only_copy = copy.extract(|object| !primary.contains(object));
        let common = primary.iter().zip(copy.iter());
        let unequal = common.filter(|((_, len), (_, other))| len != other);
        let unequal = unequal.map(|((object, len), (_, other))| (object, len.max(other))).collect();
        Self { only_primary, only_copy, unequal_lengths: unequal }
    }
}

/// The objects of a transfer. Each stage is stored completely before the next one begins.
#[derive(Debug)]
pub struct TransferStages {
    /// Deletion records, packs and index segments.
    pub data: [LocationListing; 3],
    /// The commits of unpurged snapshots, prune records, and the remaining commits. A prune record thus hides old
    /// snapshots only after newer ones have arrived.
    pub commits: [LocationListing; 3],
}

impl TransferStages {
    /// Orders the objects. `required` has the commits of the unpurged snapshots.
    pub fn of(mut objects: LocationListing, required: &BTreeSet<ObjectKey>) -> Self {
        let deletion_records = objects.extract(|object| matches!(object.directory, ObjectDirectory::Deleted(_)));
        let packs = objects.extract(|object| matches!(object.directory, ObjectDirectory::Pack(_)));
        let segments = objects.extract(|object| matches!(object.directory, ObjectDirectory::Index(_)));
        let prune_records = objects.extract(|object| matches!(object.directory, ObjectDirectory::Pruned(_)));
        let unpurged = objects.extract(|object| object.key().is_some_and(|key| required.contains(&key)));
        Self { data: [deletion_records, packs, segments], commits: [unpurged, prune_records, objects] }
    }
}
