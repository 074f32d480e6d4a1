//! The queue of future events.
//!
//! Invariant: events leave in order of time, and those of one moment in the
//! order in which they were scheduled. Time never goes back.

use std::{collections::BTreeMap, net::SocketAddr};

use super::fault::{Fault, Node};

/// A scheduled event.
pub enum Event {
    /// Runs a node that has work or a due timer, or restarts one that failed.
    Wake {
        /// The machine.
        node: Node,
        /// A counter that identifies stale wake-ups, which were scheduled before the node's latest turn.
        ticket: u64,
    },
    /// A datagram arrives.
    Packet {
        /// The sender.
        from: SocketAddr,
        /// The destination.
        to: SocketAddr,
        /// The payload.
        bytes: Vec<u8>,
    },
    /// Injects a fault. The number is its index in the plan, if it was planned.
    Fault(Fault, Option<usize>),
    /// Runs a callback outside the nodes, which may return a node to wake.
    Act(Box<dyn FnOnce() -> Option<Node> + Send>),
}

/// The event queue, which also holds the current virtual time.
#[derive(Default)]
pub struct Queue {
    now_ns: u64,
    scheduled: u64,
    events: BTreeMap<(u64, u64), Event>,
}

impl Queue {
    /// Nanoseconds since the start of the run.
    pub fn now(&self) -> u64 {
        self.now_ns
    }

    /// Schedules an event; one in the past happens now.
    pub fn push(&mut self, at_ns: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((at_ns.max(self.now_ns), self.scheduled), event);
    }

    /// The next event, unless it is later than `until_ns`. Time moves to it, or to `until_ns`.
    pub fn pop(&mut self, until_ns: u64) -> Option<Event> {
        match self.events.first_entry() {
            Some(entry) if entry.key().0 <= until_ns => {
                self.now_ns = entry.key().0;
                Some(entry.remove())
            }
            _ => {
                self.now_ns = self.now_ns.max(until_ns);
                None
            }
        }
    }

    /// Removes all events, and returns them for the caller to drop.
    pub fn take(&mut self) -> impl Sized + use<> {
        std::mem::take(&mut self.events)
    }

    /// Whether no event is scheduled.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Queue({} events at {} ns)", self.events.len(), self.now_ns)
    }
}
