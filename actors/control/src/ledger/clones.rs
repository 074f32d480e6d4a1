//! Clone detection: tracks the machines that act as one client, as after a disk was copied.
//!
//! Invariant: a machine goes on from the mark that it showed last. One that comes with a mark
//! that is not the last of any has a copy of an earlier state of a disk. If the machine that it
//! was copied from is heard of again, there are two; if not, the copy has taken its place.

use protocol::{
    ids::MarkId,
    limits,
    replicated::{Clones, Machine, Presence},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

/// The machines of one client, in the order in which they were last heard of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Machines {
    known: Vec<Known>,
    /// When one was heard of after another one had been, the last time.
    shared: Option<UnixMillis>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    /// Its last marks, the newest at the end.
    marks: Vec<MarkId>,
    machine: Machine,
    /// How often others were heard of since.
    missed: u32,
}

impl Known {
    fn is_at_work(&self, now: UnixMillis) -> bool {
        self.missed <= limits::MACHINE_MISSED_MAX && now.since(self.machine.seen) <= limits::MACHINE_SILENT_SECS * 1000
    }
}

impl Machines {
    /// A machine begins to work. Who else does.
    pub fn appear(&mut self, presence: &Presence, now: UnixMillis) -> Clones {
        let Presence { last, next, host } = presence;
        if self.known.iter().any(|known| known.marks.contains(next)) {
            probe::sometimes("a machine says again that it is there");
            return self.company(next, now);
        }
        // Of a copy that is gone nothing is left: a disk that is put back later is not one of several.
        self.shared = self.shared.filter(|_| self.are_shared(now));
        let place = self.known.iter().position(|known| last.is_some() && known.marks.last() == last.as_ref());
        let mut known = match place {
            Some(place) => {
                if place + 1 < self.known.len() {
                    self.shared = Some(now);
                }
                self.known.remove(place)
            }
            None => {
                let machine = Machine { host: host.clone(), since: now, seen: now };
                Known { marks: Vec::new(), machine, missed: 0 }
            }
        };
        known.marks.push(*next);
        known.marks.drain(..known.marks.len().saturating_sub(limits::MARKS_KEPT));
        known.machine = Machine { host: host.clone(), seen: now, ..known.machine };
        known.missed = 0;
        self.known.iter_mut().for_each(|other| other.missed = other.missed.saturating_add(1));
        self.known.push(known);
        self.known.drain(..self.known.len().saturating_sub(limits::MACHINES_MAX));
        self.company(next, now)
    }

    /// Who works beside the machine of this mark.
    fn company(&self, own: &MarkId, now: UnixMillis) -> Clones {
        let others = || self.known.iter().filter(|known| !known.marks.contains(own));
        if self.are_shared(now) {
            let others = others().filter(|other| other.is_at_work(now)).map(|other| other.machine.clone()).collect();
            return Clones { others, at_work: true };
        }
        // Only once: it has taken their place, as far as anyone can tell.
        let is_new = self.known.last().is_some_and(|known| known.marks == [*own]);
        let last = others().next_back().filter(|_| is_new).map(|other| other.machine.clone());
        Clones { others: last.into_iter().collect(), at_work: false }
    }

    /// Whether several of them are at work.
    fn are_shared(&self, now: UnixMillis) -> bool {
        self.shared.is_some() && self.known.iter().filter(|known| known.is_at_work(now)).count() > 1
    }

    /// Those that are at work, if they are several.
    pub fn several(&self, now: UnixMillis) -> impl Iterator<Item = &Machine> {
        let at_work = self.known.iter().filter(move |known| self.are_shared(now) && known.is_at_work(now));
        at_work.map(|known| &known.machine)
    }

    /// The machine of this mark is none of them any more.
    pub fn leave(&mut self, mark: &MarkId) {
        self.known.retain(|known| !known.marks.contains(mark));
        if self.known.len() < 2 {
            self.shared = None;
        }
    }

    /// When any of them was last heard of.
    pub fn last(&self) -> Option<UnixMillis> {
        self.newest().map(|machine| machine.seen)
    }

    /// The one that was.
    pub fn newest(&self) -> Option<&Machine> {
        self.known.last().map(|known| &known.machine)
    }

    /// Dates them again.
    pub fn correct(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        self.shared = self.shared.map(&correct);
        for Known { machine, .. } in &mut self.known {
            (machine.since, machine.seen) = (correct(machine.since), correct(machine.seen));
        }
    }
}
