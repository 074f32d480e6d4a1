//! A machine's memory of its checks: the location whose turn it is, and the position at which reading continues there.
//!
//! Invariant: each location has its own position, so that the checks of one location add up to all of its data.

use std::collections::BTreeMap;

use protocol::{
    ids::{ClientId, RepositoryId},
    limits,
    record::{Location, Slot, Storage, StorageFlag},
    replicated::{CheckScope, PassedCheck},
};
use serde::{Deserialize, Serialize};

/// The checks of the storage that has the machine's newest snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckLog {
    repository: Option<RepositoryId>,
    /// The location that the last scheduled check has read.
    last_turn: Option<Slot>,
    locations: BTreeMap<Slot, LocationLog>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LocationLog {
    /// The position among the packs at which the next check starts to read.
    position: Option<u32>,
    passed: Option<PassedCheck>,
    /// Its name, if it is a copy whose last check has found damage.
    damaged_copy: Option<String>,
}

impl CheckLog {
    /// Forgets the locations that this storage does not have.
    pub fn follow(&mut self, storage: &Storage) {
        if self.repository != Some(storage.repository) {
            *self = Self { repository: Some(storage.repository), ..Self::default() };
        }
        self.locations.retain(|slot, _| storage.location(*slot).is_some());
    }

    /// The copies whose turn comes before the primary's. A scheduled check reads the first one that it can.
    pub fn copies_due(&self, storage: &Storage) -> Vec<Location> {
        let locations = storage.locations();
        let Some(last) = locations.iter().position(|location| Some(location.slot) == self.last_turn) else {
            return Vec::new();
        };
        let later = locations.into_iter().skip(last + 1);
        later.filter(|copy| !copy.storage.has(StorageFlag::Archive)).collect()
    }

    /// The copies whose last check has found damage.
    pub fn damaged_copies(&self, storage: &Storage) -> Vec<Location> {
        let is_damaged = |copy: &Location| self.locations.get(&copy.slot).is_some_and(|log| log.damaged_copy.is_some());
        storage.copies().into_iter().filter(is_damaged).collect()
    }

    /// The position at which the next check of a location starts. Machines start at different positions, because they
    /// may share their packs.
    pub fn position(&self, slot: Slot, client: &ClientId) -> u32 {
        let [a, b, c, d, ..] = client.0;
        self.locations.get(&slot).and_then(|log| log.position).unwrap_or(u32::from_be_bytes([a, b, c, d]))
    }

    /// Sets the position at which the next check of a location starts.
    pub fn continue_at(&mut self, slot: Slot, position: u32) {
        self.locations.entry(slot).or_default().position = Some(position);
    }

    /// Records that a scheduled check has read this location.
    pub fn end_turn(&mut self, slot: Slot) {
        self.last_turn = Some(slot);
    }

    /// Records a passed check.
    pub fn record_pass(&mut self, slot: Slot, check: PassedCheck) {
        let log = self.locations.entry(slot).or_default();
        log.passed = Some(check);
        log.damaged_copy = None;
    }

    /// Records that a check has found damage in a copy.
    pub fn record_damage(&mut self, copy: &Location) {
        self.locations.entry(copy.slot).or_default().damaged_copy = Some(reported_name(copy));
    }

    /// The last passed check of each location, newest first.
    pub fn passed(&self) -> Vec<PassedCheck> {
        let mut passed: Vec<PassedCheck> = self.locations.values().filter_map(|log| log.passed.clone()).collect();
        passed.sort_by_key(|check| std::cmp::Reverse(check.at));
        passed
    }

    /// The name of a copy whose last check has found damage.
    pub fn damaged_copy(&self) -> Option<&str> {
        self.locations.values().find_map(|log| log.damaged_copy.as_deref())
    }
}

/// The scope of a check of this location that has read nothing yet.
pub fn empty_scope(location: &Location, is_copy: bool) -> CheckScope {
    CheckScope { location: reported_name(location), is_copy, ..CheckScope::default() }
}

fn reported_name(location: &Location) -> String {
    let name = &location.storage.name;
    name[..name.floor_char_boundary(limits::CHECK_LOCATION_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use protocol::time::UnixMillis;

    use super::*;
    use crate::testing::{client, storage_named};

    fn with_copies(names: &[&str]) -> Storage {
        let mut storage = storage_named("main");
        for name in names {
            let mut copy = storage.primary();
            copy.slot = storage.next_slot();
            copy.storage.name = (*name).into();
            copy.storage.bucket = (*name).into();
            copy.storage.set(StorageFlag::Archive, *name == "archive");
            storage.set_location(copy).unwrap();
        }
        storage
    }

    fn passed_at(millis: u64) -> PassedCheck {
        PassedCheck { at: UnixMillis(millis), scope: None }
    }

    #[test]
    fn primary_comes_first_and_readable_copies_take_turns() {
        let storage = with_copies(&["usb", "archive", "cloud"]);
        let mut log = CheckLog::default();
        let mut next_turn = || {
            let slot = log.copies_due(&storage).first().map_or(0, |copy| copy.slot);
            log.end_turn(slot);
            slot
        };
        assert_eq!([(); 7].map(|()| next_turn()), [0, 1, 3, 0, 1, 3, 0]);
    }

    #[test]
    fn each_location_keeps_its_own_position_and_result() {
        let mut log = CheckLog::default();
        let start = log.position(1, &client(0));
        log.continue_at(0, start.wrapping_add(7));
        assert_eq!([0, 1].map(|slot| log.position(slot, &client(0))), [start.wrapping_add(7), start]);

        log.record_pass(0, passed_at(1));
        log.record_pass(1, passed_at(2));
        assert_eq!(log.passed(), [passed_at(2), passed_at(1)]);
    }

    #[test]
    fn damage_of_a_copy_ends_only_with_its_own_check_or_its_removal() {
        let mut storage = with_copies(&["usb"]);
        let mut log = CheckLog::default();
        log.follow(&storage);
        log.record_damage(&storage.copies()[0]);
        log.record_pass(0, passed_at(1));
        assert_eq!(log.damaged_copy(), Some("usb"));
        assert_eq!(log.damaged_copies(&storage), storage.copies());

        let mut repaired = log.clone();
        repaired.record_pass(1, passed_at(2));
        assert_eq!(repaired.damaged_copy(), None);

        storage.remove_copy(1).unwrap();
        log.follow(&storage);
        assert_eq!((log.damaged_copy(), log.passed()), (None, vec![passed_at(1)]));
    }
}
