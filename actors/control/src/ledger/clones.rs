//! Clone detection: tracks the machines that act as one client, as after a disk was copied.
//!
//! Invariant: a machine always presents the random mark that it registered last. A marker that is no known machine's
//! latest comes from an earlier copy of a disk. If the original reports again, the two are clones; otherwise the copy
//! has replaced it.

use protocol::{
    ids::MarkerId,
    limits,
    replicated::{Clones, Machine, Presence},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

/// The machines of one client, least recently seen first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Machines {
    known: Vec<Known>,
    /// The last time that a known machine reported after a different one had, which proves that there are clones.
    shared: Option<UnixMillis>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    /// Its last markers, the newest at the end.
    markers: Vec<MarkerId>,
    machine: Machine,
    /// The number of reports from other machines since its last one.
    missed: u32,
}

impl Known {
    fn is_active(&self, now: UnixMillis) -> bool {
        self.missed <= limits::MACHINE_MISSED_MAX && now.since(self.machine.seen) <= limits::MACHINE_SILENT_SECS * 1000
    }
}

impl Machines {
    /// Records a machine's presence, and returns its clones.
    pub fn record_presence(&mut self, presence: &Presence, now: UnixMillis) -> Clones {
        let Presence { last, next, host } = presence;
        if self.known.iter().any(|known| known.markers.contains(next)) {
            probe::sometimes("a machine says again that it is there");
            return self.clones_of(next, now);
        }

        // Forget clones that have gone silent, so that a later disk rollback is not mistaken for a clone.
        self.shared = self.shared.filter(|_| self.are_shared(now));
        let index = self.known.iter().position(|known| last.is_some() && known.markers.last() == last.as_ref());
        let mut known = match index {
            Some(index) => {
                if index + 1 < self.known.len() {
                    self.shared = Some(now);
                }
                self.known.remove(index)
            }
            None => {
                let machine = Machine { host: host.clone(), since: now, seen: now };
                Known { markers: Vec::new(), machine, missed: 0 }
            }
        };

        known.markers.push(*next);
        known.markers.drain(..known.markers.len().saturating_sub(limits::MARKERS_KEPT));
        known.machine = Machine { host: host.clone(), seen: now, ..known.machine };
        known.missed = 0;

        self.known.iter_mut().for_each(|other| other.missed = other.missed.saturating_add(1));
        self.known.push(known);
        self.known.drain(..self.known.len().saturating_sub(limits::MACHINES_MAX));
        self.clones_of(next, now)
    }

    /// The clones of the machine with the marker `own`.
    fn clones_of(&self, own: &MarkerId, now: UnixMillis) -> Clones {
        let others = || self.known.iter().filter(|known| !known.markers.contains(own));
        if self.are_shared(now) {
            let others = others().filter(|other| other.is_active(now)).map(|other| other.machine.clone()).collect();
            return Clones { others, at_work: true };
        }
        // A new machine has probably replaced the previous one, so report that only on its first appearance.
        let is_new = self.known.last().is_some_and(|known| known.markers == [*own]);
        let last = others().next_back().filter(|_| is_new).map(|other| other.machine.clone());
        Clones { others: last.into_iter().collect(), at_work: false }
    }

    /// Whether several machines are active as clones.
    fn are_shared(&self, now: UnixMillis) -> bool {
        self.shared.is_some() && self.known.iter().filter(|known| known.is_active(now)).count() > 1
    }

    /// The active machines if there are clones, and otherwise none.
    pub fn active_clones(&self, now: UnixMillis) -> impl Iterator<Item = &Machine> {
        let at_work = self.known.iter().filter(move |known| self.are_shared(now) && known.is_active(now));
        at_work.map(|known| &known.machine)
    }

    /// Forgets the machine with this mark.
    pub fn leave(&mut self, marker: &MarkerId) {
        self.known.retain(|known| !known.markers.contains(marker));
        if self.known.len() < 2 {
            self.shared = None;
        }
    }

    /// The time of the last report from any machine.
    pub fn last(&self) -> Option<UnixMillis> {
        self.newest().map(|machine| machine.seen)
    }

    /// The machine that reported last.
    pub fn newest(&self) -> Option<&Machine> {
        self.known.last().map(|known| &known.machine)
    }

    /// Applies a clock correction to all timestamps.
    pub fn correct(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        self.shared = self.shared.map(&correct);
        for Known { machine, .. } in &mut self.known {
            machine.since = correct(machine.since);
            machine.seen = correct(machine.seen);
        }
    }
}
