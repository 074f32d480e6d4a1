//! Allocation of the few connection slots for unauthenticated peers.
//!
//! Invariant: no more are taken than there are. Who comes from a network that holds fewer
//! than another, or within it from an address that does, gets one at once, from those who
//! hold most. Among equals nobody loses a place that it has had for less than `TERM`: so
//! whoever gets in has time, and one address cannot make us begin anew without end.

#[cfg(test)]
mod tests;

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

/// How long a place is safe from equals: some round trips to the other side of the world,
/// one of them lost.
pub const TERM: Duration = Duration::from_secs(1);

/// A number of places, and who has them. Times are of a clock that never goes back.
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

/// A place that was given.
#[derive(Debug, PartialEq, Eq)]
pub struct Slot<T> {
    /// Its number, never given again.
    pub number: u64,
    /// Whose place it was until now, if there was no other.
    pub instead_of: Option<T>,
}

/// Where somebody comes from: as much as one who has a single line gets, and as much as one
/// organisation may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    network: IpAddr,
    address: IpAddr,
}

impl Origin {
    /// IPv4: an address, and its /24. IPv6: the /64 that a line has at least, and the /48
    /// that it has at most.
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
    /// So many places, all free.
    pub fn new(max: usize) -> Self {
        Self { max, taken: BTreeMap::new(), next: 0 }
    }

    /// How many are taken.
    pub fn taken(&self) -> usize {
        self.taken.len()
    }

    /// Whether all are taken.
    pub fn is_full(&self) -> bool {
        self.taken() >= self.max
    }

    /// Gives a place to somebody from this address. None if nobody has to make room.
    pub fn take(&mut self, by: T, address: IpAddr, now: Duration) -> Option<Slot<T>> {
        let from = Origin::of(address);
        let instead_of = if self.is_full() { self.give_back(self.greediest(from, now)?) } else { None };
        let number = self.next;
        self.next += 1;
        self.taken.insert(number, Taken { by, from, since: now });
        Some(Slot { number, instead_of })
    }

    /// A place is free again. Whose it was, if it was taken.
    pub fn give_back(&mut self, number: u64) -> Option<T> {
        self.taken.remove(&number).map(|taken| taken.by)
    }

    /// Frees the places of those who need none any more.
    pub fn retain(&mut self, needs: impl Fn(&T) -> bool) {
        self.taken.retain(|_, taken| needs(&taken.by));
    }

    /// Who has to make room for one more from there: of those who hold most, the oldest.
    fn greediest(&self, newcomer: Origin, now: Duration) -> Option<u64> {
        let (mut networks, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        for from in self.taken.values().map(|taken| taken.from).chain([newcomer]) {
            *networks.entry(from.network).or_insert(0_usize) += 1;
            *addresses.entry(from).or_insert(0_usize) += 1;
        }
        let greed = |from: Origin| (networks.get(&from.network), addresses.get(&from));
        let compared = |from: Origin| match from.network == newcomer.network {
            true => greed(from).1.cmp(&greed(newcomer).1),
            false => greed(from).0.cmp(&greed(newcomer).0),
        };
        let has_to_go = |taken: &Taken<T>| match compared(taken.from) {
            Ordering::Greater => true,
            Ordering::Equal => now.saturating_sub(taken.since) >= TERM,
            Ordering::Less => false,
        };
        let may_go = self.taken.iter().filter(|(_, taken)| has_to_go(taken));
        may_go.max_by_key(|(number, taken)| (greed(taken.from), Reverse(**number))).map(|(number, _)| *number)
    }
}
