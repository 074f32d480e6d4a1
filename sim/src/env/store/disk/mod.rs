//! The simulated storage's disk: its contents, and the faults that silently change them.
//!
//! Invariant: every destroyed object is recorded with the time of its loss, so a checker can put it back and see
//! whether that loss alone explains a failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use protocol::{format::marker, ids::RepositoryId, names::MARKER};

use super::Locations;
use crate::{kernel::fault::Node, points::sometimes};

/// The repository of another cluster.
const FOREIGN: RepositoryId = RepositoryId([0xf0; 16]);

/// Objects by `host/bucket/key`.
type Objects = BTreeMap<String, Object>;

#[derive(Debug, Clone)]
struct Object {
    /// The time of storing, in milliseconds since 1970.
    at_ms: u64,
    bytes: Bytes,
}

/// An object as it was before it was destroyed.
#[derive(Debug)]
struct Destroyed {
    at_ms: u64,
    /// Whether the object was corrupted in place, which no node can be expected to notice.
    is_rot: bool,
    target: String,
    object: Object,
}

/// The way in which reads of an existing object fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unreadable {
    /// Reads fail immediately.
    Fails,
    /// Reads outlast every timeout.
    Hangs,
    /// Only reads of the second half fail.
    SecondHalf,
    /// The object is in an archive storage class.
    Archived,
}

impl Unreadable {
    const ALL: [Self; 4] = [Self::Fails, Self::Hangs, Self::SecondHalf, Self::Archived];
}

/// An entry in the log that the check of deletions follows.
#[derive(Debug)]
pub enum Change {
    /// An object was stored.
    Stored {
        /// Its address.
        target: String,
        /// The bytes that were sent.
        bytes: Bytes,
    },
    /// A request has deleted an object.
    Deleted {
        /// The sender.
        node: Node,
        /// Its address.
        target: String,
        /// The bytes that it had then.
        bytes: Bytes,
    },
    /// A node has listed the packs of a domain.
    PacksListed(Node),
    /// A fault has destroyed or hidden objects.
    Damaged,
}

/// The disk, or the one that is in its place for a while.
#[derive(Debug, Default)]
pub struct Disk {
    objects: Objects,
    /// The contents of the original disk while a substitute is mounted.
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
    /// The changes that no check has taken yet.
    changes: Vec<Change>,
    /// The packs, segments and commits that requests have deleted, in order.
    deleted: Vec<String>,
    /// The number of objects that were stored below domains and clients while the repository had several locations.
    watched_writes: usize,
    /// The roles and faults of those locations.
    pub locations: Locations,
}

/// Whether an address lies below a repository's domains or clients.
fn is_data(target: &str) -> bool {
    target.contains("/domain/") || target.contains("/client/")
}

impl Disk {
    /// An object's bytes.
    pub fn get(&self, target: &str) -> Option<&Bytes> {
        self.objects.get(target).map(|object| &object.bytes)
    }

    /// Stores an object.
    pub fn put(&mut self, at_ms: u64, target: &str, mut bytes: Bytes) {
        self.changes.push(Change::Stored { target: target.to_owned(), bytes: bytes.clone() });
        self.watched_writes += usize::from(self.locations.are_several() && is_data(target));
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

    /// Returns the time at which the newest pack was stored, in milliseconds since 1970.
    pub fn newest_pack_ms(&self) -> Option<u64> {
        self.objects.iter().filter(|(target, _)| target.contains("/pack/")).map(|(_, object)| object.at_ms).max()
    }

    /// Returns the objects that were cut when they were stored.
    pub fn truncated(&self) -> &BTreeSet<String> {
        &self.truncated
    }

    /// Returns the objects that were stored in another cluster's repository only.
    pub fn strays(&self) -> &BTreeSet<String> {
        &self.strays
    }

    /// Removes an object at the request of a node.
    pub fn delete(&mut self, node: Node, target: &str) {
        // An object that is deleted from a disk that was mounted by mistake returns with the right one.
        let returns = self.right.as_ref().is_some_and(|right| right.contains_key(target));
        if let Some(Object { bytes, .. }) = self.objects.remove(target).filter(|_| is_data(target) && !returns) {
            self.unreadable.remove(target);
            self.changes.push(Change::Deleted { node, target: target.to_owned(), bytes });
            self.deleted.push(target.to_owned());
        }
    }

    /// Removes an object and returns it, for a caller that puts it back or knows that nothing needs it.
    pub fn take_away(&mut self, target: &str) -> Option<Bytes> {
        self.changes.push(Change::Damaged);
        self.objects.remove(target).map(|object| object.bytes)
    }

    /// Returns the packs, segments and commits that requests have deleted, in order.
    pub fn deleted(&self) -> &[String] {
        &self.deleted
    }

    /// Returns the number of changes so far that must be checked at once.
    pub fn watched_changes(&self) -> usize {
        self.deleted.len() + self.watched_writes
    }

    /// Damages or removes an object in one of several locations, and notes that a fault has done so.
    pub fn harm(&mut self, at_ms: u64, target: &str, bytes: Option<Bytes>) {
        self.locations.harmed.insert(target.to_owned());
        self.unreadable.remove(target);
        self.tamper(at_ms, target, bytes);
    }

    /// Makes an object in one of several locations unreadable until it is deleted.
    pub fn make_unreadable(&mut self, target: &str) {
        self.locations.harmed.insert(target.to_owned());
        self.break_object(target.to_owned(), Unreadable::Fails);
    }

    /// Brings an object back without a request, as an undelete or an older disk does.
    pub fn revive(&mut self, at_ms: u64, target: &str, bytes: Bytes) {
        self.objects.insert(target.to_owned(), Object { at_ms, bytes });
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Answers a node's request for a listing.
    pub fn list_for(&mut self, node: Node, prefix: &str) -> Vec<(String, u64)> {
        if prefix.ends_with("/pack/") {
            self.changes.push(Change::PacksListed(node));
        }
        self.list(prefix)
    }

    /// Names that begin like this, with their lengths, in order.
    pub fn list(&self, prefix: &str) -> Vec<(String, u64)> {
        let below = self.objects.range(prefix.to_owned()..).take_while(|(target, _)| target.starts_with(prefix));
        below.map(|(target, object)| (target.clone(), object.bytes.len() as u64)).collect()
    }

    /// Replaces or (with none) removes an object behind everyone's back.
    pub fn tamper(&mut self, at_ms: u64, target: &str, bytes: Option<Bytes>) {
        self.is_spoiled = true;
        self.changes.push(Change::Damaged);
        let Some(object) = self.objects.remove(target) else { return };
        let is_rot = bytes.is_some();
        if let Some(bytes) = bytes {
            self.objects.insert(target.to_owned(), Object { at_ms: object.at_ms, bytes });
        }
        self.destroyed.push(Destroyed { at_ms, is_rot, target: target.to_owned(), object });
    }

    /// Drops an object whose upload was acknowledged.
    pub fn forget(&mut self, target: &str) {
        if let Some(object) = self.objects.remove(target) {
            let at_ms = object.at_ms;
            let target = target.to_owned();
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
        let targets: Vec<&String> = self.objects.keys().filter(|target| is_data(target)).collect();
        let Some(number) = which.checked_rem(targets.len() as u64) else { return };
        let how = Unreadable::ALL[(which / targets.len() as u64) as usize % Unreadable::ALL.len()];
        if let Some(target) = targets.get(number as usize).map(|target| (*target).clone()) {
            self.break_object(target, how);
        }
    }

    /// This object cannot be read from now on.
    fn break_object(&mut self, target: String, how: Unreadable) {
        self.is_spoiled = true;
        self.changes.push(Change::Damaged);
        self.unreadable.insert(target, how);
    }

    /// The fault, if any, that prevents reading this range or the whole object.
    pub fn unreadable(&self, target: &str, range: Option<&Range<u64>>) -> Option<Unreadable> {
        let how = self.unreadable.get(target).copied()?;
        let half = self.get(target)?.len() as u64 / 2;
        let is_before = range.is_some_and(|range| range.end <= half);
        (how != Unreadable::SecondHalf || !is_before).then_some(how)
    }

    /// Temporarily mounts a substitute disk with the objects stored up to `until_ms`.
    pub fn exchange(&mut self, until_ms: u64) {
        self.changes.push(Change::Damaged);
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
        self.changes.push(Change::Damaged);
        let is_marker = |target: &&String| target.rsplit('/').next() == Some(MARKER);
        self.foreign_markers = self.objects.keys().filter(is_marker).cloned().collect();
        let foreign = Object { at_ms: 0, bytes: marker::encode(&FOREIGN).into() };
        let markers = self.foreign_markers.iter().map(|target| (target.clone(), foreign.clone())).collect();
        self.right = Some(std::mem::replace(&mut self.objects, markers));
    }

    /// Mounts the original disk again. Objects stored on the substitute are lost.
    pub fn come_back(&mut self, at_ms: u64) {
        let Some(right) = self.right.take() else { return };
        self.changes.push(Change::Damaged);
        let mut other = std::mem::replace(&mut self.objects, right);
        for target in self.foreign_markers.drain(..) {
            other.remove(&target);
        }
        let gone = other.into_iter().filter(|(target, _)| !self.objects.contains_key(target));
        self.destroyed.extend(gone.map(|(target, object)| Destroyed { at_ms, is_rot: false, target, object }));
    }

    /// The disk is lost, and replaced by a copy that has what was stored up to then.
    pub fn roll_back(&mut self, at_ms: u64, until_ms: u64) {
        self.changes.push(Change::Damaged);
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

    /// Restores the objects destroyed since `since_ms`, and all corrupted ones. Returns whether there were any.
    pub fn put_back(&mut self, since_ms: u64) -> bool {
        let destroyed = std::mem::take(&mut self.destroyed);
        let (back, gone): (Vec<_>, Vec<_>) = destroyed
            .into_iter()
            .partition(|one| one.at_ms >= since_ms || (one.is_rot && self.objects.contains_key(&one.target)));
        // Once an object is restored, later losses of its damaged versions no longer count.
        let is_whole =
            |one: &Destroyed| back.iter().any(|other| other.target == one.target && other.at_ms <= one.at_ms);
        self.destroyed = gone.into_iter().filter(|one| !is_whole(one)).collect();
        let is_any = !back.is_empty() || !self.unreadable.is_empty();
        self.unreadable.clear();
        // Restore in reverse order, so that an object destroyed twice gets its original bytes.
        for one in back.into_iter().rev() {
            self.objects.insert(one.target, one.object);
        }
        is_any
    }
}

#[cfg(test)]
mod tests;
