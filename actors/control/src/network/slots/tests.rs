use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::*;

const NOW: Duration = Duration::from_secs(100);

fn v4(network: u8, host: u8) -> IpAddr {
    Ipv4Addr::new(192, 0, network, host).into()
}

/// A full set of slots, taken at `NOW` by these addresses in turn.
fn full(max: usize, addresses: &[IpAddr]) -> ConnectionSlots<usize> {
    let mut slots = ConnectionSlots::new(max);
    for (number, address) in addresses.iter().cycle().take(max).enumerate() {
        assert_eq!(slots.acquire(number, *address, NOW).unwrap().evicted, None);
    }
    slots
}

#[test]
fn new_network_evicts_the_oldest_slot_of_the_largest_holder() {
    let mut slots = full(8, &[v4(1, 1), v4(1, 2), v4(2, 1), v4(1, 1)]);
    assert_eq!(slots.acquire(99, v4(3, 1), NOW).unwrap().evicted, Some(0));
    assert_eq!(slots.occupied_count(), 8);
}

#[test]
fn new_address_in_the_same_network_gets_a_slot_at_once() {
    let mut slots = full(8, &[v4(1, 1)]);
    assert_eq!(slots.acquire(99, v4(1, 2), NOW).unwrap().evicted, Some(0));
}

#[test]
fn largest_holder_waits_for_its_oldest_slot_to_expire() {
    let mut slots = full(8, &[v4(1, 1)]);
    slots.release(3);
    assert_eq!(slots.acquire(99, v4(2, 1), NOW).unwrap().evicted, None);
    assert_eq!(slots.acquire(99, v4(1, 1), NOW + EVICTION_GRACE / 2), None);
    // It evicts its own connection, although another network's is equally old.
    assert_eq!(slots.acquire(99, v4(1, 1), NOW + EVICTION_GRACE).unwrap().evicted, Some(0));
}

#[test]
fn addresses_of_one_subscriber_count_as_one() {
    let six = |text: &str| text.parse::<IpAddr>().unwrap();
    let mut slots = full(8, &[six("2001:db8:1:1::1"), six("2001:db8:1:1:ffff::2")]);
    assert_eq!(slots.acquire(99, six("2001:db8:1:1::3"), NOW), None);
    assert!(slots.acquire(99, six("2001:db8:1:2::1"), NOW).is_some());
    assert!(slots.acquire(99, six("2001:db8:2::1"), NOW).is_some());
    // A dual-stack socket reports IPv4-mapped addresses.
    let mut slots = full(8, &[six("::ffff:192.0.1.1")]);
    assert_eq!(slots.acquire(99, v4(1, 1), NOW), None);
    assert!(slots.acquire(99, six("::ffff:192.0.2.1"), NOW).is_some());
}

proptest! {
    #[test]
    fn new_network_always_gets_a_slot(
        crowd in prop::collection::vec((0..5_u8, 0..4_u8, 0..300_u64), 0..200),
        max in 8..20_usize,
    ) {
        let mut slots = ConnectionSlots::new(max);
        let mut now = NOW;
        let mut there = Vec::new();
        for (number, (network, host, after_ms)) in crowd.into_iter().enumerate() {
            now += Duration::from_millis(after_ms);
            if let Some(slot) = slots.acquire(number, v4(network, host), now) {
                there.retain(|other| Some(*other) != slot.evicted);
                there.push(number);
            }
            prop_assert_eq!(slots.occupied_count(), there.len());
            prop_assert!(there.len() <= max);
        }
        // If all slots are taken, one of the five networks holds at least two.
        prop_assert!(slots.acquire(99, v4(9, 1), now).is_some());
        // A peer that reconnects at once does not keep out one from yet another network.
        slots.acquire(99, v4(9, 1), now);
        prop_assert!(slots.acquire(99, v4(10, 1), now).is_some());
    }
}
