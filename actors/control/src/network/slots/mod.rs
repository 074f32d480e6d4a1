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
pub const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// A fixed number of connection slots, and their holders. Times are monotonic.
#[derive(Debug)]
pub struct ConnectionSlots<T> {
    max: usize,
    occupied: BTreeMap<u64, OccupiedSlot<T>>,
    next_number: u64,
}

#[derive(Debug)]
struct OccupiedSlot<T> {
    holder: T,
    origin: PeerOrigin,
    since: Duration,
}

/// A granted slot.
#[derive(Debug, PartialEq, Eq)]
pub struct SlotGrant<T> {
    /// Its number, never given again.
    pub number: u64,
    /// The holder that was evicted, if no slot was free.
    pub evicted: Option<T>,
}

/// A peer's source, at the granularity of an organization (`network`) and of one subscriber (`address`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PeerOrigin {
    network: IpAddr,
    address: IpAddr,
}

impl PeerOrigin {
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

impl<T> ConnectionSlots<T> {
    /// Creates `max` free slots.
    pub fn new(max: usize) -> Self {
        Self { max, occupied: BTreeMap::new(), next_number: 0 }
    }

    /// The number of occupied slots.
    pub fn occupied_count(&self) -> usize {
        self.occupied.len()
    }

    /// Whether all are taken.
    pub fn is_full(&self) -> bool {
        self.occupied_count() >= self.max
    }

    /// Grants a slot to a peer. Returns `None` if all are occupied and no holder can be evicted.
    pub fn acquire(&mut self, holder: T, address: IpAddr, now: Duration) -> Option<SlotGrant<T>> {
        let origin = PeerOrigin::of(address);
        let evicted = if self.is_full() { self.release(self.eviction_victim(origin, now)?) } else { None };
        let number = self.next_number;
        self.next_number += 1;
        self.occupied.insert(number, OccupiedSlot { holder, origin, since: now });
        Some(SlotGrant { number, evicted })
    }

    /// Frees a slot, and returns its holder if it had one.
    pub fn release(&mut self, number: u64) -> Option<T> {
        self.occupied.remove(&number).map(|taken| taken.holder)
    }

    /// Frees the slots of the holders for which `is_needed` is false.
    pub fn retain(&mut self, is_needed: impl Fn(&T) -> bool) {
        self.occupied.retain(|_, slot| is_needed(&slot.holder));
    }

    /// The slot to evict for a newcomer: the oldest eligible one from the origin that holds the most. Returns `None` if
    /// none is eligible. The newcomer counts as a holder in the comparison.
    fn eviction_victim(&self, newcomer: PeerOrigin, now: Duration) -> Option<u64> {
        let mut networks = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for origin in self.occupied.values().map(|slot| slot.origin).chain([newcomer]) {
            *networks.entry(origin.network).or_insert(0_usize) += 1;
            *addresses.entry(origin).or_insert(0_usize) += 1;
        }
        let slots_held = |origin: PeerOrigin| (networks.get(&origin.network), addresses.get(&origin));
        let compare_to_newcomer = |origin: PeerOrigin| {
            if origin.network == newcomer.network {
                slots_held(origin).1.cmp(&slots_held(newcomer).1)
            } else {
                slots_held(origin).0.cmp(&slots_held(newcomer).0)
            }
        };
        let is_evictable = |slot: &OccupiedSlot<T>| match compare_to_newcomer(slot.origin) {
            Ordering::Greater => true,
            Ordering::Equal => now.saturating_sub(slot.since) >= EVICTION_GRACE,
            Ordering::Less => false,
        };
        let evictable = self.occupied.iter().filter(|(_, slot)| is_evictable(slot));
        evictable.max_by_key(|(number, slot)| (slots_held(slot.origin), Reverse(**number))).map(|(number, _)| *number)
    }
}
