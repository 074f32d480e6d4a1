//! What the storage's disk holds, and what becomes of it behind everyone's back.
//!
//! Invariant: whatever is gone is known, and since when: a checker can put it back, and so
//! tell what is missed for no other reason.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use protocol::{format::marker, ids::RepositoryId, names::MARKER};

use crate::points::sometimes;

/// The repository of another cluster.
const FOREIGN: RepositoryId = RepositoryId([0xf0; 16]);

/// Objects by `host/bucket/key`.
type Objects = BTreeMap<String, Object>;

#[derive(Debug, Clone)]
struct Object {
    /// When it was stored, in milliseconds since 1970.
    at_ms: u64,
    bytes: Bytes,
}

/// An object as it was before it was destroyed.
#[derive(Debug)]
struct Destroyed {
    at_ms: u64,
    /// Whether it is still there, with other bytes: then nobody can be expected to know of it.
    is_rot: bool,
    target: String,
    object: Object,
}

/// How an object that is there cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unreadable {
    /// The disk says so at once.
    Fails,
    /// The disk tries for longer than anybody waits.
    Hangs,
    /// Only its second half cannot.
    SecondHalf,
    /// It was moved to an archive, which gives nothing at once.
    Archived,
}

impl Unreadable {
    const ALL: [Self; 4] = [Self::Fails, Self::Hangs, Self::SecondHalf, Self::Archived];
}

/// The disk, or the one that is in its place for a while.
#[derive(Debug, Default)]
pub struct Disk {
    objects: Objects,
    /// What the right disk holds, while another is in its place.
    right: Option<Objects>,
    destroyed: Vec<Destroyed>,
    /// Objects that are there and cannot be read.
    unreadable: BTreeMap<String, Unreadable>,
    /// Whether single objects were destroyed in silence.
    pub is_spoiled: bool,
    /// New objects are cut to this length. They are never put back: no backup that needs one is excused.
    pub len_max: Option<usize>,
    /// The objects that were cut.
    truncated: BTreeSet<String>,
    /// The markers of the other cluster's disk, while that is mounted.
    foreign_markers: Vec<String>,
    /// The objects that were stored in the other cluster's repository, and never in the right one.
    strays: BTreeSet<String>,
}

impl Disk {
    /// An object's bytes.
    pub fn get(&self, target: &str) -> Option<&Bytes> {
        self.objects.get(target).map(|object| &object.bytes)
    }

    /// Stores an object.
    pub fn put(&mut self, at_ms: u64, target: &str, mut bytes: Bytes) {
        if let Some(len_max) = self.len_max.filter(|len_max| *len_max < bytes.len()) {
            sometimes("a PUT is acknowledged, and the object is truncated");
            bytes.truncate(len_max);
            self.truncated.insert(target.to_owned());
        }
        if self.foreign_markers.is_empty() {
            self.strays.remove(target);
        } else if self.right.as_ref().is_some_and(|right| !right.contains_key(target)) {
            self.strays.insert(target.to_owned());
        }
        self.objects.insert(target.to_owned(), Object { at_ms, bytes });
    }

    /// Returns the objects that were cut when they were stored.
    pub fn truncated(&self) -> &BTreeSet<String> {
        &self.truncated
    }

    /// Returns the objects that were stored in another cluster's repository only.
    pub fn strays(&self) -> &BTreeSet<String> {
        &self.strays
    }

    /// Removes an object, as somebody asked for who may.
    pub fn delete(&mut self, target: &str) {
        self.objects.remove(target);
    }

    /// Names that begin like this, with their lengths, in order.
    pub fn list(&self, prefix: &str) -> Vec<(String, u64)> {
        let below = self.objects.range(prefix.to_owned()..).take_while(|(target, _)| target.starts_with(prefix));
        below.map(|(target, object)| (target.clone(), object.bytes.len() as u64)).collect()
    }

    /// Replaces or (with none) removes an object behind everyone's back.
    pub fn tamper(&mut self, at_ms: u64, target: &str, bytes: Option<Bytes>) {
        self.is_spoiled = true;
        let (Some(object), is_rot) = (self.objects.remove(target), bytes.is_some()) else { return };
        if let Some(bytes) = bytes {
            self.objects.insert(target.to_owned(), Object { at_ms: object.at_ms, bytes });
        }
        self.destroyed.push(Destroyed { at_ms, is_rot, target: target.to_owned(), object });
    }

    /// An object was never stored, though its sender was told so.
    pub fn forget(&mut self, target: &str) {
        if let Some(object) = self.objects.remove(target) {
            let (at_ms, target) = (object.at_ms, target.to_owned());
            self.destroyed.push(Destroyed { at_ms, is_rot: false, target, object });
        }
    }

    /// Whether all is there that was ever stored, and can be read.
    pub fn is_whole(&self) -> bool {
        self.has_all_of(u64::MAX) && self.truncated.is_empty()
    }

    /// Whether all is there that was stored up to then, and can be read.
    pub fn has_all_of(&self, until_ms: u64) -> bool {
        let is_later = |one: &Destroyed| one.object.at_ms > until_ms;
        self.destroyed.iter().all(is_later) && self.unreadable.is_empty() && self.right.is_none() && !self.is_spoiled
    }

    /// One of the objects below a repository's domains and clients cannot be read from now on.
    pub fn break_sector(&mut self, which: u64) {
        let is_data = |target: &&String| target.contains("/domain/") || target.contains("/client/");
        let targets: Vec<&String> = self.objects.keys().filter(is_data).collect();
        let Some(number) = which.checked_rem(targets.len() as u64) else { return };
        let how = Unreadable::ALL[(which / targets.len() as u64) as usize % Unreadable::ALL.len()];
        if let Some(target) = targets.get(number as usize).map(|target| (*target).clone()) {
            self.break_object(target, how);
        }
    }

    /// This object cannot be read from now on.
    fn break_object(&mut self, target: String, how: Unreadable) {
        self.is_spoiled = true;
        self.unreadable.insert(target, how);
    }

    /// Why this part of an object, or all of it, cannot be read, though it is there.
    pub fn unreadable(&self, target: &str, range: Option<&Range<u64>>) -> Option<Unreadable> {
        let how = self.unreadable.get(target).copied()?;
        let half = self.get(target)?.len() as u64 / 2;
        let is_before = range.is_some_and(|range| range.end <= half);
        (how != Unreadable::SecondHalf || !is_before).then_some(how)
    }

    /// Another disk takes the place of the right one, for a while: it has what was stored up
    /// to then.
    pub fn exchange(&mut self, until_ms: u64) {
        if self.right.is_none() {
            let old = self.objects.iter().filter(|(_, object)| object.at_ms <= until_ms);
            let old: Objects = old.map(|(target, object)| (target.clone(), object.clone())).collect();
            self.right = Some(std::mem::replace(&mut self.objects, old));
        }
    }

    /// Mounts a disk that has another repository's marker wherever the right disk has a marker.
    pub fn mount_foreign(&mut self) {
        if self.right.is_some() {
            return;
        }
        sometimes("the storage holds another cluster's repository");
        let is_marker = |target: &&String| target.rsplit('/').next() == Some(MARKER);
        self.foreign_markers = self.objects.keys().filter(is_marker).cloned().collect();
        let foreign = Object { at_ms: 0, bytes: marker::encode(&FOREIGN).into() };
        let markers = self.foreign_markers.iter().map(|target| (target.clone(), foreign.clone())).collect();
        self.right = Some(std::mem::replace(&mut self.objects, markers));
    }

    /// The right disk is back. What came meanwhile lies on the other.
    pub fn come_back(&mut self, at_ms: u64) {
        let Some(right) = self.right.take() else { return };
        let mut other = std::mem::replace(&mut self.objects, right);
        for target in self.foreign_markers.drain(..) {
            other.remove(&target);
        }
        let gone = other.into_iter().filter(|(target, _)| !self.objects.contains_key(target));
        self.destroyed.extend(gone.map(|(target, object)| Destroyed { at_ms, is_rot: false, target, object }));
    }

    /// The disk is lost, and replaced by a copy that has what was stored up to then.
    pub fn roll_back(&mut self, at_ms: u64, until_ms: u64) {
        let (old, gone): (Objects, Objects) =
            std::mem::take(&mut self.objects).into_iter().partition(|(_, object)| object.at_ms <= until_ms);
        self.objects = old;
        self.destroyed.extend(gone.into_iter().map(|(target, object)| Destroyed {
            at_ms,
            is_rot: false,
            target,
            object,
        }));
    }

    /// Puts back what was destroyed since then, as it was, and what is rotten, since whenever.
    /// Whether there was anything.
    pub fn put_back(&mut self, since_ms: u64) -> bool {
        let destroyed = std::mem::take(&mut self.destroyed);
        let (back, gone): (Vec<_>, Vec<_>) = destroyed
            .into_iter()
            .partition(|one| one.at_ms >= since_ms || (one.is_rot && self.objects.contains_key(&one.target)));
        // What was lost of an object that is as it was again was another, later and worse.
        let is_whole =
            |one: &Destroyed| back.iter().any(|other| other.target == one.target && other.at_ms <= one.at_ms);
        self.destroyed = gone.into_iter().filter(|one| !is_whole(one)).collect();
        let is_any = !back.is_empty() || !self.unreadable.is_empty();
        self.unreadable.clear();
        // The last first: what was destroyed twice is as it was before the first time.
        back.into_iter().rev().for_each(|one| _ = self.objects.insert(one.target, one.object));
        is_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_the_second_half_is_broken_the_first_can_be_read() {
        let mut disk = Disk::default();
        disk.put(0, "o", Bytes::from_static(b"12345678"));
        disk.break_object("o".into(), Unreadable::SecondHalf);
        let reads = |range: Option<Range<u64>>| disk.unreadable("o", range.as_ref()).is_none();
        assert!(reads(Some(0..4)) && !reads(Some(0..5)) && !reads(Some(4..8)) && !reads(None));
    }

    fn names(disk: &Disk) -> Vec<String> {
        disk.list("").into_iter().map(|(name, _)| name).collect()
    }

    fn disk() -> Disk {
        let mut disk = Disk::default();
        (1..4).for_each(|number| disk.put(number * 10, &format!("o{number}"), Bytes::from(vec![number as u8])));
        disk
    }

    #[test]
    fn what_came_while_another_disk_was_there_is_gone_with_it() {
        let mut disk = disk();
        disk.exchange(20);
        assert_eq!(names(&disk), ["o1", "o2"]);
        // It is exchanged for one, however often that is tried.
        disk.exchange(0);
        disk.put(40, "meanwhile", Bytes::new());
        disk.come_back(50);
        assert_eq!(names(&disk), ["o1", "o2", "o3"]);
        assert!(disk.put_back(50) && !disk.put_back(50));
        assert_eq!(names(&disk), ["meanwhile", "o1", "o2", "o3"]);
    }

    #[test]
    fn objects_in_a_foreign_repository_are_strays_until_they_are_stored_again() {
        let mut disk = disk();
        disk.put(0, "bucket/nuthatch", Bytes::from_static(b"ours"));
        disk.mount_foreign();
        assert_eq!(names(&disk), ["bucket/nuthatch"]);
        assert_eq!(disk.get("bucket/nuthatch").map(|bytes| marker::decode(bytes)), Some(Ok(FOREIGN)));
        ["again", "stray"].iter().for_each(|target| disk.put(40, target, Bytes::new()));
        disk.come_back(50);
        disk.put(60, "again", Bytes::new());
        assert_eq!(Vec::from_iter(disk.strays()), ["stray"]);
        assert_eq!(disk.get("bucket/nuthatch"), Some(&Bytes::from_static(b"ours")));
    }

    #[test]
    fn a_truncated_object_is_never_put_back() {
        let mut disk = Disk { len_max: Some(2), ..Disk::default() };
        disk.put(10, "short", Bytes::from_static(b"12"));
        assert!(disk.is_whole());
        disk.put(10, "long", Bytes::from_static(b"123"));
        assert!(!disk.is_whole() && !disk.put_back(0));
        assert_eq!(disk.get("long"), Some(&Bytes::from_static(b"12")));
    }

    #[test]
    fn only_what_was_destroyed_since_then_is_put_back_and_as_it_was_at_first() {
        let mut disk = disk();
        disk.tamper(40, "o1", None);
        disk.tamper(45, "o2", Some(Bytes::from_static(b"x")));
        disk.tamper(60, "o2", None);
        disk.roll_back(70, 0);
        assert!(names(&disk).is_empty());
        assert!(disk.put_back(50));
        assert_eq!((names(&disk), disk.get("o2")), (vec!["o2".into(), "o3".into()], Some(&Bytes::from_static(b"x"))));
        assert!(disk.put_back(50), "it is rotten");
        assert_eq!((disk.get("o2"), disk.get("o1")), (Some(&Bytes::from(vec![2])), None));
    }

    #[test]
    fn what_was_rotten_when_it_was_lost_does_not_take_the_place_of_what_was_whole() {
        let mut disk = disk();
        disk.tamper(40, "o2", Some(Bytes::from_static(b"x")));
        disk.exchange(50);
        disk.roll_back(45, 10);
        disk.come_back(48);
        assert!(disk.put_back(50), "it is rotten");
        disk.put_back(0);
        assert_eq!(disk.get("o2"), Some(&Bytes::from(vec![2])));
    }
}
