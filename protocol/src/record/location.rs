//! The locations of a repository: the primary, to which clients write, and its copies.
//!
//! Invariant: the fields of the storage record always describe the primary, so a program that skips the extension
//! follows a promotion. A slot is never reused, so a location inherits neither the credential nor the state of another.

use serde::{Deserialize, Serialize};

use super::{SecretId, Storage};
use crate::{
    codec::{
        self,
        extensions::{Extensible, Extensions},
    },
    failure::Failure,
    limits,
    time::UnixMillis,
};

/// The permanent number of a location within its storage. The first primary has 0.
pub type Slot = u8;

/// The extension of a storage record that holds its `Locations`. It is no field, because it contains storages, and a
/// forged record could nest those without end.
const LOCATIONS: u32 = 4;
const DAY_SECS: u64 = 86_400;

/// One location of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// Its number.
    pub slot: Slot,
    /// Its own name, address, flags and credential. This value lists no copies.
    pub storage: Storage,
    /// Its settings.
    pub settings: LocationSettings,
    /// The time at which it became the primary or a copy. It is 0 for the first primary.
    pub since: UnixMillis,
}

/// The settings of a location.
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct LocationSettings {
    /// The limit on the leader's uploads to it and on its scrubs, in bytes per second.
    pub bandwidth: Option<u64>,
    /// The time for which a copy keeps an object that a prune has deleted.
    pub delay_secs: u64,
    /// The age from which a copy is late.
    pub max_age_secs: u64,
    /// The time in which a scrub reads every object once.
    pub read_every_secs: Option<u64>,
    /// Whether it is a disk that is often unplugged.
    pub is_removable: bool,
    /// The end of a waiver.
    #[tag(8)]
    pub waived_until: Option<UnixMillis>,
    /// The address of the SFTP server or rclone remote that holds its objects. It never has a credential.
    #[tag(10)]
    pub remote: Option<String>,
    /// Present if its storage may confirm objects that only a cache on the server holds.
    #[tag(12)]
    pub write_cache: Option<bool>,
    /// The time up to which the data of purged snapshots has left the location and its trash.
    #[tag(14)]
    pub erased_through: Option<UnixMillis>,
    /// The time at which an admin turned on the renewal of Object Lock, if it is on.
    #[tag(40)]
    pub renews_locks_since: Option<UnixMillis>,
    /// The time of its last refill. Read it with [`Self::refill_began`].
    #[tag(42)]
    pub refilled_at: Option<UnixMillis>,
    /// The other extensions.
    pub more: Extensions,
}

/// The extension of a storage record: the rest of the primary's `Location`, and the copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locations {
    slot: Slot,
    name: String,
    settings: LocationSettings,
    since: UnixMillis,
    #[serde(deserialize_with = "codec::at_most::<{ limits::COPIES_MAX }, _, _>")]
    copies: Vec<Location>,
    /// The highest slot that was ever used.
    last_slot: Slot,
}

impl Default for LocationSettings {
    fn default() -> Self {
        Self {
            bandwidth: None,
            delay_secs: limits::COPY_DELAY_SECS,
            max_age_secs: 2 * DAY_SECS,
            read_every_secs: None,
            is_removable: false,
            waived_until: None,
            remote: None,
            write_cache: None,
            erased_through: None,
            renews_locks_since: None,
            refilled_at: None,
            more: Extensions::default(),
        }
    }
}

impl LocationSettings {
    /// The defaults for a removable disk.
    pub fn removable() -> Self {
        let read_every_secs = Some(limits::COPY_READ_EVERY_SECS);
        Self { max_age_secs: 14 * DAY_SECS, read_every_secs, is_removable: true, ..Self::default() }
    }

    /// Whether it is a disk that a person plugs in. A remote is removable too, but is mounted without help.
    pub fn is_disk(&self) -> bool {
        self.is_removable && self.remote.is_none()
    }

    /// Whether its storage may confirm objects that only a cache on the server holds.
    pub fn has_write_cache(&self) -> bool {
        self.write_cache.is_some()
    }

    /// The time of its last refill. Stored records may have that under the tag of `remote`.
    pub fn refill_began(&self) -> Option<UnixMillis> {
        self.refilled_at.max(self.more.read("location", 10).ok().flatten())
    }

    /// Records a refill, also where 0.8.0 reads it unless `remote` is there. Release 0.10.0 can set only the field.
    pub fn begin_refill(&mut self, now: UnixMillis) {
        self.refilled_at = Some(now);
        self.more.set(10, &now);
    }

    /// Whether an admin lets the copy give up everything that the primary has pruned, without any delay.
    pub fn has_waiver(&self, now: UnixMillis) -> bool {
        self.waived_until.is_some_and(|until| now < until)
    }
}

impl Location {
    /// The shared secret that holds its credential.
    pub fn credential_id(&self) -> SecretId {
        SecretId::of_location(self.storage.repository, self.slot)
    }
}

impl Storage {
    /// The record's `Locations`. A record without that extension has only its primary, in slot 0 and under the
    /// storage's name.
    fn locations_extension(&self) -> Locations {
        let stored = self.more.read("storage", LOCATIONS).ok().flatten();
        stored.unwrap_or_else(|| Locations { name: self.name.clone(), ..Locations::default() })
    }

    /// The location to which clients write. It has the storage's name until a copy is promoted.
    pub fn primary(&self) -> Location {
        let Locations { slot, name, settings, since, .. } = self.locations_extension();
        let mut storage = Self { name, ..self.clone() };
        storage.more.remove(LOCATIONS);
        Location { slot, storage, settings, since }
    }

    /// Whether the record lists locations. It still does after its last copy was removed.
    pub fn has_locations(&self) -> bool {
        self.more.get(LOCATIONS).is_some()
    }

    /// The copies.
    pub fn copies(&self) -> Vec<Location> {
        self.locations_extension().copies
    }

    /// The primary, followed by the copies.
    pub fn locations(&self) -> Vec<Location> {
        std::iter::once(self.primary()).chain(self.copies()).collect()
    }

    /// The location in this slot.
    pub fn location(&self, slot: Slot) -> Option<Location> {
        self.locations().into_iter().find(|location| location.slot == slot)
    }

    /// The shared secret that holds the primary's credential.
    pub fn credential_id(&self) -> SecretId {
        SecretId::of_location(self.repository, self.locations_extension().slot)
    }

    /// The slot for a new copy.
    pub fn next_slot(&self) -> Slot {
        self.locations_extension().last_slot.saturating_add(1)
    }

    /// Adds a copy in the next slot, or replaces the location that has this slot, which may be the primary.
    pub fn set_location(&mut self, location: Location) -> Result<(), Failure> {
        if location.storage.repository != self.repository {
            return Err(Failure::invalid("that location holds another repository: choose an empty bucket or prefix"));
        }
        let mut locations = self.locations();
        for other in locations.iter().filter(|other| other.slot != location.slot) {
            let name = &other.storage.name;
            if *name == location.storage.name {
                return Err(Failure::invalid(format!("a location named {name:?} already exists: choose another name")));
            }
            if other.storage.has_same_address(&location.storage) {
                return Err(Failure::invalid(format!(
                    "that is the address of {name:?}: a copy needs its own location"
                )));
            }
        }
        match locations.iter().position(|known| known.slot == location.slot) {
            Some(position) => locations[position] = location,
            None if location.slot != self.next_slot() => return Err(self.no_such_copy()),
            None if locations.len() > limits::COPIES_MAX => {
                let most = limits::COPIES_MAX;
                return Err(Failure::invalid(format!("a storage can have at most {most} copies: remove one first")));
            }
            None if location.slot > limits::SLOT_MAX => {
                let most = limits::SLOT_MAX;
                return Err(Failure::invalid(format!("copies can be added to one storage at most {most} times")));
            }
            None => locations.push(location),
        }
        self.replace_locations(locations)
    }

    /// Removes a copy from the record, and returns it.
    pub fn remove_copy(&mut self, slot: Slot) -> Result<Location, Failure> {
        let mut locations = self.locations();
        let removed = locations.remove(self.position_of_copy(slot)?);
        self.replace_locations(locations).map(|()| removed)
    }

    /// Makes a copy the primary, and the primary a copy. Each keeps its name, slot and settings.
    pub fn promote(&mut self, slot: Slot, now: UnixMillis) -> Result<(), Failure> {
        let mut locations = self.locations();
        let position = self.position_of_copy(slot)?;
        locations.swap(0, position);
        locations[0].since = now;
        locations[position].since = now;
        self.replace_locations(locations)
    }

    /// Takes over the copies, and the primary's slot and settings, from an earlier record of this storage.
    pub fn keep_locations_of(&mut self, earlier: &Self) {
        if earlier.has_locations() {
            self.more.set(LOCATIONS, &earlier.locations_extension());
        }
    }

    /// Whether both have the same endpoint, bucket and prefix.
    pub fn has_same_address(&self, other: &Self) -> bool {
        (&self.endpoint, &self.bucket, &self.prefix) == (&other.endpoint, &other.bucket, &other.prefix)
    }

    /// The endpoint, bucket and prefix as one URL.
    pub fn url(&self) -> String {
        format!("{}/{}/{}", self.endpoint, self.bucket, self.prefix).trim_end_matches('/').to_owned()
    }

    /// The position of a copy in `locations`.
    fn position_of_copy(&self, slot: Slot) -> Result<usize, Failure> {
        let position = self.copies().iter().position(|copy| copy.slot == slot);
        position.map(|position| position + 1).ok_or_else(|| self.no_such_copy())
    }

    fn no_such_copy(&self) -> Failure {
        Failure::not_found(format!("the storage {:?} has no such copy: see `nuthatch storage copy list`", self.name))
    }

    /// Rewrites the record with these locations, of which the first is the primary.
    fn replace_locations(&mut self, mut locations: Vec<Location>) -> Result<(), Failure> {
        locations.iter_mut().for_each(|location| location.storage.more.remove(LOCATIONS));
        let last_slot =
            locations.iter().map(|location| location.slot).fold(self.locations_extension().last_slot, Slot::max);
        let Location { slot, mut storage, settings, since } = locations.remove(0);
        let name = std::mem::replace(&mut storage.name, self.name.clone());
        storage.more.set(LOCATIONS, &Locations { slot, name, settings, since, copies: locations, last_slot });
        if codec::encode(&storage).len() > limits::RECORD_BYTES_MAX - limits::RECORD_HEAD_BYTES_MAX {
            return Err(Failure::invalid(
                "the CA certificates of all locations do not fit into one record: give only the root certificates",
            ));
        }
        *self = storage;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(settings: &LocationSettings) -> LocationSettings {
        codec::decode("settings", &codec::encode(settings)).unwrap()
    }

    #[test]
    fn remote_keeps_its_address_beside_the_time_of_a_refill() {
        let remote = Some("sftp://box/backups".to_owned());
        let refilled_at = Some(UnixMillis(1_800_000_000_000));
        let mut settings = LocationSettings { remote: remote.clone(), ..LocationSettings::default() };
        settings.begin_refill(UnixMillis(1_800_000_000_000));
        let read = stored(&settings);
        assert_eq!((read.refill_began(), read.remote), (refilled_at, remote));
    }

    #[test]
    fn stored_time_under_the_tag_of_the_remote_is_that_of_a_refill() {
        let refilled_at = UnixMillis(1_800_000_000_000);
        let mut settings = LocationSettings::default();
        settings.more.set(10, &refilled_at);
        let read = stored(&stored(&settings));
        assert_eq!((read.refill_began(), read.remote), (Some(refilled_at), None));
    }
}
