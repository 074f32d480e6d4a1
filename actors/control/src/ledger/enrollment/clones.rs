//! Clone detection: tracks the machines that act as one client, as after a disk was copied.
//!
//! Invariant: a machine always presents the random marker that it registered last. A marker that is no known machine's
//! latest comes from an earlier copy of a disk. If the original reports again, the two are clones; otherwise the copy
//! has replaced it.

use protocol::{
    ids::MarkerId,
    limits,
    replicated::{Clones, Machine, Presence},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::ledger::snapshots::lease::keep_newest;

/// The machines of one client, least recently seen first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct CloneTracker {
    machines: Vec<KnownMachine>,
    /// The last time that a known machine reported after a different one had, which proves that there are clones.
    clones_proven_at: Option<UnixMillis>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KnownMachine {
    /// Its last markers, the newest at the end.
    markers: Vec<MarkerId>,
    machine: Machine,
    /// The number of reports from other machines since its last one.
    reports_missed: u32,
}

impl KnownMachine {
    fn is_active(&self, now: UnixMillis) -> bool {
        self.reports_missed <= limits::MACHINE_MISSED_MAX
            && now.millis_since(self.machine.seen) <= limits::MACHINE_SILENT_SECS * 1000
    }
}

impl CloneTracker {
    /// Records a machine's presence, and returns its clones.
    pub fn record_presence(&mut self, presence: &Presence, now: UnixMillis) -> Clones {
        let Presence { last, next, host } = presence;
        if self.machines.iter().any(|known| known.markers.contains(next)) {
            probe::sometimes("a machine says again that it is there");
            return self.clones_of(next, now);
        }

        // Forget clones that have gone silent, so that a later disk rollback is not mistaken for a clone.
        if !self.has_clones(now) {
            self.clones_proven_at = None;
        }
        let mut reporter = self.take_reporter(*last, now).unwrap_or_else(|| {
            let machine = Machine { host: host.clone(), since: now, seen: now };
            KnownMachine { markers: Vec::new(), machine, reports_missed: 0 }
        });
        reporter.markers.push(*next);
        keep_newest(&mut reporter.markers, limits::MARKERS_KEPT);
        reporter.machine = Machine { host: host.clone(), seen: now, ..reporter.machine };
        reporter.reports_missed = 0;

        for other in &mut self.machines {
            other.reports_missed = other.reports_missed.saturating_add(1);
        }
        self.machines.push(reporter);
        keep_newest(&mut self.machines, limits::MACHINES_PER_CLIENT_MAX);
        self.clones_of(next, now)
    }

    /// Removes and returns the machine whose latest marker this is. If another machine has reported since, they are
    /// recorded as clones.
    fn take_reporter(&mut self, marker: Option<MarkerId>, now: UnixMillis) -> Option<KnownMachine> {
        let marker = marker?;
        let index = self.machines.iter().position(|known| known.markers.last() == Some(&marker))?;
        if index + 1 < self.machines.len() {
            self.clones_proven_at = Some(now);
        }
        Some(self.machines.remove(index))
    }

    /// The clones of the machine with the marker `own_marker`.
    fn clones_of(&self, own_marker: &MarkerId, now: UnixMillis) -> Clones {
        let others = || self.machines.iter().filter(|known| !known.markers.contains(own_marker));
        if self.has_clones(now) {
            let others = others().filter(|other| other.is_active(now)).map(|other| other.machine.clone()).collect();
            return Clones { others, are_concurrent: true };
        }
        // A new machine has probably replaced the previous one, so report that only on its first appearance.
        let is_new = self.machines.last().is_some_and(|known| known.markers == [*own_marker]);
        let replaced = if is_new { others().next_back() } else { None };
        Clones { others: replaced.into_iter().map(|other| other.machine.clone()).collect(), are_concurrent: false }
    }

    /// Whether several machines are active as clones.
    fn has_clones(&self, now: UnixMillis) -> bool {
        self.clones_proven_at.is_some() && self.machines.iter().filter(|known| known.is_active(now)).count() > 1
    }

    /// The active machines if there are clones, and otherwise none.
    pub fn active_clones(&self, now: UnixMillis) -> impl Iterator<Item = &Machine> {
        let active = self.machines.iter().filter(move |known| self.has_clones(now) && known.is_active(now));
        active.map(|known| &known.machine)
    }

    /// Forgets the machine with this marker.
    pub fn forget_machine(&mut self, marker: &MarkerId) {
        self.machines.retain(|known| !known.markers.contains(marker));
        if self.machines.len() < 2 {
            self.clones_proven_at = None;
        }
    }

    /// The time of the last report from any machine.
    pub fn last_seen(&self) -> Option<UnixMillis> {
        self.last_machine().map(|machine| machine.seen)
    }

    /// The machine that reported last.
    pub fn last_machine(&self) -> Option<&Machine> {
        self.machines.last().map(|known| &known.machine)
    }

    /// Applies a clock correction to all timestamps.
    pub fn correct_dates(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        self.clones_proven_at = self.clones_proven_at.map(&correct);
        for KnownMachine { machine, .. } in &mut self.machines {
            machine.since = correct(machine.since);
            machine.seen = correct(machine.seen);
        }
    }
}
