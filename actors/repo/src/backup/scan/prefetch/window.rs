//! The entries ahead of the walk, in the order in which it will visit them.
//!
//! The earliest known entry is always fetched next. A listing can reveal a large subtree in front of finished entries,
//! so only the entries before a task count against it. Otherwise distant results would block the window.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use protocol::path::Path;

use super::fetch::{ENTRY_WEIGHT, PrefetchListing, PrefetchedEntry};

/// An entry is fetched once the entries before it weigh less than this: 1,024 files, or 128 open directories.
const AHEAD_WEIGHT: usize = 1024 * ENTRY_WEIGHT;
/// Above this total, 12 MiB or 384 open directories, the last entries are dropped and fetched again later.
const WEIGHT_MAX: usize = 3 * AHEAD_WEIGHT;

/// A path with NUL for each slash, so that keys sort in the order of the walk.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalkOrderKey(Vec<u8>);

impl WalkOrderKey {
    pub fn of(path: &Path) -> Self {
        let bytes = path.as_os_str().as_encoded_bytes();
        Self(bytes.iter().map(|byte| if *byte == b'/' { 0 } else { *byte }).collect())
    }

    fn descendants(&self) -> Range<Self> {
        let followed_by = |byte: u8| Self([&self.0[..], &[byte]].concat());
        followed_by(0)..followed_by(1)
    }
}

/// A position in a listing.
#[derive(Clone)]
pub struct ListingPosition {
    pub listing: Arc<PrefetchListing>,
    pub index: usize,
}

impl ListingPosition {
    /// `None` at the end of the listing.
    fn key(&self) -> Option<WalkOrderKey> {
        Some(WalkOrderKey::of(&self.listing.path.join(self.listing.names.get(self.index)?)))
    }

    fn successor(&self) -> Self {
        Self { listing: self.listing.clone(), index: self.index + 1 }
    }
}

/// An entry that a worker has claimed.
pub struct PrefetchTask {
    key: WalkOrderKey,
    pub cursor: ListingPosition,
}

struct PrefetchSlot {
    cursor: ListingPosition,
    weight: usize,
    /// `None` while a worker fetches it.
    result: Option<PrefetchedEntry>,
}

#[derive(Default)]
pub struct PrefetchWindow {
    /// The first unclaimed entry of each listing.
    unclaimed: BTreeMap<WalkOrderKey, ListingPosition>,
    slots: BTreeMap<WalkOrderKey, PrefetchSlot>,
    weight: usize,
}

impl PrefetchWindow {
    /// Queues the entries from a cursor to the end of its listing.
    pub fn queue(&mut self, cursor: ListingPosition) {
        if let Some(key) = cursor.key() {
            self.unclaimed.insert(key, cursor);
        }
    }

    /// Whether there is an entry to claim, and space for this many ordinary ones after it.
    pub fn has_task(&self, further_entries: usize) -> bool {
        let Some((key, _)) = self.unclaimed.first_key_value() else { return false };
        let weight_max = AHEAD_WEIGHT.saturating_sub(further_entries * ENTRY_WEIGHT);
        let weight_after_task = || self.slots.range(key..).map(|(_, slot)| slot.weight).sum::<usize>();
        self.weight < weight_max || self.weight - weight_after_task() < weight_max
    }

    /// Claims the earliest entry, unless it is too far ahead.
    pub fn claim(&mut self) -> Option<PrefetchTask> {
        if !self.has_task(0) {
            return None;
        }
        let (key, cursor) = self.unclaimed.pop_first()?;
        self.queue(cursor.successor());
        self.slots.insert(key.clone(), PrefetchSlot { cursor: cursor.clone(), weight: ENTRY_WEIGHT, result: None });
        self.weight += ENTRY_WEIGHT;
        Some(PrefetchTask { key, cursor })
    }

    /// Gives the slot of a task the weight of this result. Returns `None` if the slot was dropped in the meantime.
    fn weigh_slot(&mut self, task: &PrefetchTask, result: &PrefetchedEntry) -> Option<&mut PrefetchSlot> {
        let slot = self.slots.get_mut(&task.key)?;
        // The slot was dropped and claimed again while this task ran.
        if slot.result.is_some() || !Arc::ptr_eq(&slot.cursor.listing, &task.cursor.listing) {
            return None;
        }
        self.weight -= slot.weight;
        slot.weight = result.weight();
        self.weight += slot.weight;
        Some(slot)
    }

    /// Counts the content of an opened file before it is read.
    pub fn reserve_for(&mut self, task: &PrefetchTask, opened: &PrefetchedEntry) {
        self.weigh_slot(task, opened);
    }

    /// Stores the result of a task, unless its slot was dropped in the meantime.
    pub fn store_result(&mut self, task: &PrefetchTask, result: PrefetchedEntry, listing: Option<PrefetchListing>) {
        let Some(slot) = self.weigh_slot(task, &result) else { return };
        slot.result = Some(result);
        if let Some(listing) = listing {
            self.queue(ListingPosition { listing: Arc::new(listing), index: 0 });
        }
        self.evict();
    }

    /// Returns the last entries to their listings until the window is within its bound.
    fn evict(&mut self) {
        while self.weight > WEIGHT_MAX
            && let Some((key, slot)) = self.slots.pop_last()
        {
            self.weight -= slot.weight;
            self.discard_below(&key);
            // A listing is queued at only one position, which moves back to this entry.
            if let Some(successor) = slot.cursor.successor().key() {
                self.unclaimed.remove(&successor);
            }
            self.queue(slot.cursor);
        }
    }

    /// Drops everything inside a directory.
    pub fn discard_below(&mut self, directory: &WalkOrderKey) {
        self.unclaimed.extract_if(directory.descendants(), |_, _| true).for_each(drop);
        for (_, slot) in self.slots.extract_if(directory.descendants(), |_, _| true) {
            self.weight -= slot.weight;
        }
    }

    /// Drops the entries before the one that the walk has reached. If that is unclaimed, it is left to the walk.
    pub fn advance_to(&mut self, key: &WalkOrderKey) {
        while let Some(passed) = self.slots.first_entry().filter(|first| first.key() < key) {
            self.weight -= passed.remove().weight;
        }
        while let Some(passed) = self.unclaimed.first_entry().filter(|first| first.key() <= key) {
            let cursor = passed.remove();
            self.queue(cursor.successor());
        }
    }

    /// Whether a worker is fetching this entry.
    pub fn is_being_fetched(&self, key: &WalkOrderKey) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.result.is_none())
    }

    /// Whether the walk may be waiting for this task.
    pub fn is_first(&self, task: &PrefetchTask) -> bool {
        self.slots.first_key_value().is_some_and(|(key, _)| *key == task.key)
    }

    pub fn take(&mut self, key: &WalkOrderKey) -> Option<PrefetchedEntry> {
        let slot = self.slots.remove(key)?;
        self.weight -= slot.weight;
        slot.result
    }
}
