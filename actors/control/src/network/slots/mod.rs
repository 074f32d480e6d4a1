//! Allocation of the few connection slots for unauthenticated peers.
//!
//! Invariant: the limit is never exceeded. A newcomer evicts a peer at once if that peer's network, or its address
//! within the same network, holds more slots. Among equals a slot is safe for `EVICTION_GRACE`, so an admitted peer has
//! time to finish, and one address cannot force endless handshakes.

#[cfg(test)]
mod tests;

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

/// The time for which equals cannot evict a peer: a few intercontinental round trips with one retransmission.
pub const TERM: Duration = Duration::from_secs(1);

/// A fixed number of connection slots, and their holders. Times are monotonic.
#[derive(Debug)]
pub struct Slots<T> {
    max: usize,
    taken: BTreeMap<u64, Taken<T>>,
    next: u64,
}

#[derive(Debug)]
struct Taken<T> {
    by: T,
    from: Origin,
    since: Duration,
}

/// A granted slot.
#[derive(Debug, PartialEq, Eq)]
pub struct Slot<T> {
    /// Its number, never given again.
    pub number: u64,
    /// The holder that was evicted, if no slot was free.
    pub evicted: Option<T>,
}

/// A peer's source, at the granularity of an organization (`network`) and of one subscriber (`address`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    network: IpAddr,
    address: IpAddr,
}

impl Origin {
    /// Uses the /24 and the address for IPv4. For IPv6 it uses the /48 and /64, the most and least a subscriber gets.
    fn of(address: IpAddr) -> Self {
        let of_six = |address: Ipv6Addr, bits: u32| (address.to_bits() & (u128::MAX << (128 - bits))).into();
        match address.to_canonical() {
            IpAddr::V4(address) => {
                Self { network: IpAddr::V4((address.to_bits() & (u32::MAX << 8)).into()), address: address.into() }
            }
            IpAddr::V6(address) => {
                Self { network: IpAddr::V6(of_six(address, 48)), address: IpAddr::V6(of_six(address, 64)) }
            }
        }
    }
}

impl<T> Slots<T> {
    /// Creates `max` free slots.
    pub fn new(max: usize) -> Self {
        Self { max, taken: BTreeMap::new(), next: 0 }
    }

    /// The number of occupied slots.
    pub fn taken(&self) -> usize {
        self.taken.len()
    }

    /// Whether all are taken.
    pub fn is_full(&self) -> bool {
        self.taken() >= self.max
    }

    /// Grants a slot to a peer. Returns `None` if all are occupied and no holder can be evicted.
    pub fn take(&mut self, holder: T, address: IpAddr, now: Duration) -> Option<Slot<T>> {
        let origin = Origin::of(address);
        let evicted = if self.is_full() { self.give_back(self.eviction_victim(origin, now)?) } else { None };
        let number = self.next;
        self.next += 1;
        self.taken.insert(number, Taken { by: holder, from: origin, since: now });
        Some(Slot { number, evicted })
    }

    /// Frees a slot, and returns its holder if it had one.
    pub fn give_back(&mut self, number: u64) -> Option<T> {
        self.taken.remove(&number).map(|taken| taken.by)
    }

    /// Frees the slots of the holders for which `is_needed` is false.
    pub fn retain(&mut self, is_needed: impl Fn(&T) -> bool) {
        self.taken.retain(|_, slot| is_needed(&slot.by));
    }

    /// The slot to evict for a newcomer: the oldest eligible one from the origin that holds the most. Returns `None` if
    /// none is eligible. The newcomer counts as a holder in the comparison.
    fn eviction_victim(&self, newcomer: Origin, now: Duration) -> Option<u64> {
        let mut networks = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for origin in self.taken.values().map(|slot| slot.from).chain([newcomer]) {
            *networks.entry(origin.network).or_insert(0_usize) += 1;
            *addresses.entry(origin).or_insert(0_usize) += 1;
        }
        let slots_held = |origin: Origin| (networks.get(&origin.network), addresses.get(&origin));
        let compare_to_newcomer = |origin: Origin| {
            if origin.network == newcomer.network {
                slots_held(origin).1.cmp(&slots_held(newcomer).1)
            } else {
                slots_held(origin).0.cmp(&slots_held(newcomer).0)
            }
        };
        let is_evictable = |slot: &Taken<T>| match compare_to_newcomer(slot.from) {
            Ordering::Greater => true,
            Ordering::Equal => now.saturating_sub(slot.since) >= TERM,
            Ordering::Less => false,
        };
        let evictable = self.taken.iter().filter(|(_, slot)| is_evictable(slot));
        evictable.max_by_key(|(number, slot)| (slots_held(slot.from), Reverse(**number))).map(|(number, _)| *number)
    }
}
