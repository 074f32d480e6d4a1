//! Faults, described as data.
//!
//! Invariant: every fault of a run is listed in a plan with its time, and draws random numbers only from its own
//! stream. A plan with entries removed is still valid, which shrinking relies on.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::rng::Stream;

/// A simulated machine, by the order in which it was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Node(pub u32);

impl Node {
    /// Its index in the list of machines.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// An injected fault, or the end of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// Drops all packets from one node to another, in that direction only.
    Cut {
        /// The sender.
        from: Node,
        /// The receiver.
        to: Node,
    },
    /// Ends `Cut`.
    Heal {
        /// The sender.
        from: Node,
        /// The receiver.
        to: Node,
    },
    /// Changes the delay, loss and duplication of all links.
    Weather(Weather),
    /// The process dies. Its writes survive, synced or not.
    Kill(Node),
    /// The machine loses power, and any of its unsynced writes may be lost.
    PowerLoss(Node),
    /// The machine loses power at the `count`th such moment from now, and boots `down_ms` later.
    PowerLossAt {
        /// The machine.
        node: Node,
        /// The kind of event that triggers it.
        moment: Moment,
        /// The occurrence that triggers it, counted from 1.
        count: u32,
        /// The downtime in milliseconds.
        down_ms: u64,
    },
    /// The machine starts; nothing happens if it runs.
    Boot(Node),
    /// The process does nothing for a while (a stopped process, a swapping machine).
    Pause {
        /// The machine.
        node: Node,
        /// The duration in milliseconds.
        for_ms: u64,
    },
    /// The wall clock jumps by this many milliseconds.
    ClockStep {
        /// The machine.
        node: Node,
        /// The size of the step; negative goes back.
        by_ms: i64,
    },
    /// Both clocks run fast by `ppm` parts per million, or slow if it is negative.
    ClockDrift {
        /// The machine.
        node: Node,
        /// Above -1,000,000.
        ppm: i32,
    },
    /// Writes to the node's data directory fail for lack of space.
    DiskFull(Node),
    /// Ends `DiskFull`.
    DiskFree(Node),
    /// The node's database syncs report success without making anything durable. No software survives this, so it
    /// serves only to test the checkers.
    DiskLies(Node),
    /// Erases the data directory. The machine must be down.
    DiskWipe(Node),
    /// The object storage is unreachable, and requests time out.
    StorageDown,
    /// Ends `StorageDown`.
    StorageUp,
    /// The storage temporarily serves an older copy of its disk. Objects written to it vanish at `StorageDiskBack`.
    StorageDiskExchanged {
        /// The copy's age in milliseconds. A copy from before the start of the run is empty.
        by_ms: u64,
    },
    /// Ends `StorageDiskExchanged`.
    StorageDiskBack,
    /// The storage permanently reverts to an older copy of its disk.
    StorageRolledBack {
        /// The copy's age in milliseconds.
        by_ms: u64,
    },
    /// One object still exists but becomes unreadable, as with a bad sector or an archive storage class.
    StorageSectorBroken {
        /// The object's index, modulo the number of objects.
        which: u64,
    },
    /// The storage refuses every credential.
    StorageRefuses,
    /// Ends `StorageRefuses`.
    StorageServes,
    /// Some tickets point to the wrong location, as if a compromised orchestrator had issued them.
    TicketsMislead,
    /// Ends `TicketsMislead`.
    TicketsServe,
    /// Saves a copy of a machine's data directory.
    DataCopied(Node),
    /// Restores the copy from `DataCopied`, if there is one, while the process is stopped.
    DataPutBack(Node),
    /// One node does not reach the object storage.
    StorageCut(Node),
    /// Ends `StorageCut`.
    StorageHeal(Node),
    /// The storage gives a wrong or no answer to the next requests of a kind.
    StorageLapse {
        /// The affected node, or `None` for all.
        node: Option<Node>,
        /// The affected kind of request, or `None` for all.
        method: Option<Method>,
        /// The misbehaviour.
        lapse: Lapse,
        /// The number of affected requests.
        times: u32,
    },
    /// Stops the faults: heals links, frees disks, restores the storage, cancels pending triggers and boots every
    /// machine that is down. Clock errors and `DiskLies` remain.
    Calm,
    /// Sets the range of the storage's latency, in milliseconds.
    StorageLatency {
        /// The inclusive lower bound.
        from_ms: u64,
        /// The exclusive upper bound.
        to_ms: u64,
    },
    /// Unauthenticated peers flood a machine with handshakes that they never complete.
    Siege {
        /// The machine.
        node: Node,
        /// The duration in milliseconds.
        for_ms: u64,
    },
    /// The storage serves another cluster's repository until `StorageDiskBack`.
    StorageForeign,
    /// The storage acknowledges every upload, and keeps only the first bytes of each.
    StorageTruncates {
        /// The length at which objects are cut.
        len_max: usize,
    },
    /// Ends `StorageTruncates`. Objects that were cut stay so.
    StorageKeepsAll,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut { from, to } => write!(f, "packets from {from} to {to} vanish"),
            Self::Heal { from, to } => write!(f, "packets from {from} to {to} pass again"),
            Self::Weather(weather) => write!(f, "the weather changes: {weather:?}"),
            Self::Kill(node) => write!(f, "{node} is killed"),
            Self::PowerLoss(node) => write!(f, "{node} loses its power"),
            Self::PowerLossAt { node, moment, count, down_ms } => {
                write!(f, "{node} will lose its power for {down_ms} ms at moment {count} of kind {moment:?}")
            }
            Self::Boot(node) => write!(f, "{node} is switched on"),
            Self::Pause { node, for_ms } => write!(f, "{node} does nothing for {for_ms} ms"),
            Self::ClockStep { node, by_ms } => write!(f, "the clock of {node} jumps by {by_ms} ms"),
            Self::ClockDrift { node, ppm: 0 } => write!(f, "the clocks of {node} run as they should"),
            Self::ClockDrift { node, ppm } => write!(f, "the clocks of {node} run {ppm} millionths too fast"),
            Self::DiskFull(node) => write!(f, "the disk of {node} is full"),
            Self::DiskFree(node) => write!(f, "the disk of {node} has room again"),
            Self::DiskLies(node) => write!(f, "the disk of {node} syncs nothing from now on"),
            Self::DiskWipe(node) => write!(f, "the disk of {node} is wiped"),
            Self::StorageDown => write!(f, "the storage is down"),
            Self::StorageUp => write!(f, "the storage is up again"),
            Self::StorageDiskExchanged { by_ms } => write!(f, "the storage has the disk of {by_ms} ms ago"),
            Self::StorageForeign => write!(f, "the storage holds another cluster's repository"),
            Self::StorageTruncates { len_max } => write!(f, "the storage cuts new objects at {len_max} bytes"),
            Self::StorageKeepsAll => write!(f, "the storage keeps new objects whole again"),
            Self::StorageDiskBack => write!(f, "the storage has its disk back"),
            Self::StorageRolledBack { by_ms } => write!(f, "the storage goes on with a copy of {by_ms} ms ago"),
            Self::StorageSectorBroken { .. } => write!(f, "the storage cannot read one object any more"),
            Self::StorageRefuses => write!(f, "the storage refuses every credential"),
            Self::StorageServes => write!(f, "the storage takes its credentials again"),
            Self::TicketsMislead => write!(f, "orchestrators lie in some tickets"),
            Self::TicketsServe => write!(f, "tickets are what they should be again"),
            Self::DataCopied(node) => write!(f, "the data directory of {node} is copied"),
            Self::DataPutBack(node) => write!(f, "the data directory of {node} is an older one"),
            Self::StorageCut(node) => write!(f, "{node} does not reach the storage"),
            Self::StorageHeal(node) => write!(f, "{node} reaches the storage again"),
            Self::StorageLapse { node, method, lapse, times } => {
                let method = method.map_or("requests".to_owned(), |method| format!("{method:?}"));
                let whose = node.map_or("anyone".to_owned(), |node| node.to_string());
                write!(f, "the storage answers the next {times} {method} of {whose} with {lapse:?}")
            }
            Self::Calm => write!(f, "all faults stop"),
            Self::Siege { node, for_ms } => write!(f, "strangers begin handshakes with {node} for {for_ms} ms"),
            Self::StorageLatency { from_ms, to_ms } => write!(f, "the storage takes {from_ms} to {to_ms} ms"),
        }
    }
}

/// A point in a node's execution at which a power loss can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// A sync of a database or replacement of a small file is about to take effect.
    BeforeSync,
    /// It has just taken effect.
    AfterSync,
    /// A packet has just left.
    AfterSend,
    /// A request to the object storage has just left.
    AfterStorageRequest,
}

impl Moment {
    /// The name of the coverage point for a power loss at this moment.
    pub const fn path(self) -> &'static str {
        match self {
            Self::BeforeSync => "power is lost between a write and its sync",
            Self::AfterSync => "power is lost between a sync and what follows it",
            Self::AfterSend => "power is lost after a packet has left",
            Self::AfterStorageRequest => "power is lost after a request to the storage has left",
        }
    }
}

/// Kinds of requests to the object storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Method {
    /// Stores an object.
    Put,
    /// Reads an object.
    Get,
    /// Asks for an object's length.
    Head,
    /// Lists names.
    List,
    /// Deletes an object.
    Delete,
}

/// A misbehaviour of the object storage that affects one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lapse {
    /// 403, without effect.
    Forbidden,
    /// 404, without effect.
    NotFound,
    /// 412, without effect.
    Exists,
    /// 500, without effect.
    Internal,
    /// 503, without effect.
    Busy,
    /// 507, without effect.
    Full,
    /// 500, although the request took effect.
    InternalAfter,
    /// No answer, and no effect.
    LostRequest,
    /// No answer, although the request took effect.
    LostAnswer,
    /// The body arrives cut short: that of a PUT at the storage, that of a GET at the client.
    Truncated,
    /// One bit in the body of a GET is silently flipped.
    Corrupt,
    /// 200 to a PUT, without effect.
    Forgotten,
}

/// The network conditions of all links. Times are one-way, in microseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weather {
    /// The minimum delay of a packet.
    pub delay_us: u64,
    /// The maximum additional delay, which reorders packets.
    pub jitter_us: u64,
    /// The packets lost, per million.
    pub loss_ppm: u32,
    /// The packets duplicated, per million.
    pub duplicate_ppm: u32,
    /// The packets delayed by up to `straggle_us` more, per million.
    pub straggle_ppm: u32,
    /// See `straggle_ppm`.
    pub straggle_us: u64,
}

impl Default for Weather {
    /// A healthy office network.
    fn default() -> Self {
        Self {
            delay_us: 200,
            jitter_us: 800,
            loss_ppm: 500,
            duplicate_ppm: 200,
            straggle_ppm: 500,
            straggle_us: 40_000,
        }
    }
}

impl Weather {
    /// Draws random conditions. Each parameter has a 40% chance of being worse than its default, by a random amount.
    pub fn drawn(stream: &mut Stream) -> Self {
        let usual = Self::default();
        let mut worse = |usual, most| if stream.chance(400_000) { usual + stream.below(most) } else { usual };
        Self {
            delay_us: worse(usual.delay_us, 25_000),
            jitter_us: worse(usual.jitter_us, 30_000),
            loss_ppm: worse(usual.loss_ppm.into(), 25_000) as u32,
            duplicate_ppm: worse(usual.duplicate_ppm.into(), 10_000) as u32,
            straggle_ppm: worse(usual.straggle_ppm.into(), 10_000) as u32,
            straggle_us: worse(usual.straggle_us, 200_000),
        }
    }
}

/// A fault and when it strikes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Planned {
    /// The time since the start of the run.
    pub at: Duration,
    /// The fault to inject.
    pub fault: Fault,
}

/// A builder for a run's list of faults.
#[derive(Debug, Default)]
pub struct Plan(Vec<Planned>);

impl Plan {
    /// Adds one fault.
    pub fn at(&mut self, at: Duration, fault: Fault) -> &mut Self {
        self.0.push(Planned { at, fault });
        self
    }

    /// Whether any planned fault matches the predicate.
    pub fn any(&self, is: impl Fn(&Planned) -> bool) -> bool {
        self.0.iter().any(is)
    }

    /// Cuts both directions between two nodes for `lasts`. Does nothing if they are the same node.
    pub fn partition(&mut self, at: Duration, one: Node, other: Node, lasts: Duration) -> &mut Self {
        for (from, to) in [(one, other), (other, one)].into_iter().filter(|(from, to)| from != to) {
            self.at(at, Fault::Cut { from, to }).at(at + lasts, Fault::Heal { from, to });
        }
        self
    }

    /// Cuts one node off from `others`, both ways, for a while.
    pub fn isolate(&mut self, at: Duration, node: Node, others: &[Node], lasts: Duration) -> &mut Self {
        for other in others.iter().filter(|other| **other != node) {
            self.partition(at, node, *other, lasts);
        }
        self
    }

    /// Cuts a machine's power, and boots it after `lasts`.
    pub fn outage(&mut self, at: Duration, node: Node, lasts: Duration) -> &mut Self {
        self.at(at, Fault::PowerLoss(node)).at(at + lasts, Fault::Boot(node))
    }

    /// Draws a time between `from` and `to`, in whole milliseconds.
    pub fn moment(stream: &mut Stream, from: Duration, to: Duration) -> Duration {
        let range = from.as_millis() as u64..to.as_millis() as u64;
        Duration::from_millis(stream.within(&range))
    }

    /// Returns the faults sorted by time. Simultaneous faults keep the order in which they were added.
    pub fn finish(mut self) -> Vec<Planned> {
        self.0.sort_by_key(|planned| planned.at);
        self.0
    }
}
