//! The result of a verification.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{limits, names::ObjectKey};

use crate::error::RepoError;

/// The limit on damaged objects listed in a report.
const DAMAGES_MAX: usize = 1000;
/// The limit on files listed per damaged object.
const FILES_MAX: usize = 10;
/// The limit on packs listed as read.
const PACKS_NAMED_MAX: usize = 1000;

/// The impact of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageImpact {
    /// No file is affected: there is another copy, or only metadata that a restore can do without is damaged.
    Nothing,
    /// The files that are named, and perhaps others, cannot be restored whole.
    Files,
    /// A whole snapshot cannot be restored.
    Snapshot,
}

/// Something damaged or missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedDamage {
    /// The object, as it is named in the storage, or what could not be found.
    pub object: String,
    /// A description of the damage.
    pub reason: String,
    /// Its impact.
    pub impact: DamageImpact,
    /// The first few affected files.
    pub files: Vec<String>,
}

/// The result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Snapshots checked.
    pub snapshots: u64,
    /// Entries of all trees.
    pub entries: u64,
    /// Tree chunks that were read and decrypted.
    pub trees: u64,
    /// The distinct chunks of files that were looked up.
    pub chunks: u64,
    /// Packs whose header and table of contents were read.
    pub packs: u64,
    /// The packs whose data was read too.
    pub packs_read: u64,
    /// The first of those, as they are named in the storage.
    pub packs_read_named: Vec<String>,
    /// Bytes of the chunks of files.
    pub bytes: u64,
    /// The part of `bytes` that was read and decrypted.
    pub bytes_read: u64,
    /// The position at which the next slice starts, if a slice was read.
    pub next_slice: Option<u32>,
    /// The number of damaged or missing objects.
    pub damages_count: u64,
    /// The first of them.
    pub damages: Vec<ReportedDamage>,
}

impl VerifyReport {
    /// Whether nothing is damaged.
    pub fn is_intact(&self) -> bool {
        self.damages_count == 0
    }

    /// Adds damage that was found outside this run.
    pub fn add(&mut self, damage: ReportedDamage) {
        self.damages_count += 1;
        self.damages.push(damage);
    }

    /// Notes a pack whose data is read.
    pub(super) fn note_pack_read(&mut self, pack: ObjectKey) {
        self.packs_read += 1;
        if self.packs_read_named.len() < PACKS_NAMED_MAX {
            self.packs_read_named.push(pack.to_string());
        }
    }
}

/// The subject of one entry in the report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DamagedItem {
    /// A commit, index segment or pack.
    Object(ObjectKey),
    /// A tree, chunk list or chunk.
    Other(String),
}

impl DamagedItem {
    fn name(&self) -> String {
        match self {
            Self::Object(key) => key.to_string(),
            Self::Other(name) => name.clone(),
        }
    }
}

/// Collects each damaged item once, with the affected files.
#[derive(Default)]
pub(super) struct DamageLog {
    listed: BTreeMap<DamagedItem, ReportedDamage>,
    /// Hashes of the items beyond `DAMAGES_MAX`, so that each is counted once.
    unlisted_hashes: BTreeSet<u64>,
    /// The number of damaged items.
    pub count: u64,
}

impl DamageLog {
    /// Records damage. Returns whether the item is new.
    pub fn add(&mut self, item: &DamagedItem, error: &RepoError, impact: DamageImpact, file: Option<&str>) -> bool {
        let is_new = self.insert(item, error, impact);
        if is_new {
            self.count += 1;
        }
        if let Some(damage) = self.listed.get_mut(item) {
            damage.impact = damage.impact.max(impact);
            if let Some(file) = file
                && damage.files.len() < FILES_MAX
                && !damage.files.iter().any(|listed_file| listed_file == file)
            {
                damage.files.push(file.into());
            }
        }
        is_new
    }

    /// Remembers an item by name or, beyond `DAMAGES_MAX`, by hash. Returns whether it is new. Once both are full,
    /// every unnamed item counts as new.
    fn insert(&mut self, item: &DamagedItem, error: &RepoError, impact: DamageImpact) -> bool {
        if self.listed.contains_key(item) {
            return false;
        }
        if self.listed.len() < DAMAGES_MAX {
            let damage =
                ReportedDamage { object: item.name(), reason: error.full_message(), impact, files: Vec::new() };
            self.listed.insert(item.clone(), damage);
            return true;
        }
        if self.unlisted_hashes.len() < limits::DAMAGED_OBJECTS_MAX {
            let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(item.name().as_bytes()).as_bytes();
            return self.unlisted_hashes.insert(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
        }
        true
    }

    /// Moves the collected damage into the report.
    pub fn move_into_report(self, report: &mut VerifyReport) {
        report.damages_count = self.count;
        report.damages = self.listed.into_values().collect();
    }
}
