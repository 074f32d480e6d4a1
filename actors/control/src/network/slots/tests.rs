use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::*;

const NOW: Duration = Duration::from_secs(100);

fn v4(network: u8, host: u8) -> IpAddr {
    Ipv4Addr::new(192, 0, network, host).into()
}

/// All places, taken by these addresses in turn, just now.
fn full(max: usize, addresses: &[IpAddr]) -> Slots<usize> {
    let mut places = Slots::new(max);
    for (number, address) in addresses.iter().cycle().take(max).enumerate() {
        assert_eq!(places.take(number, *address, NOW).unwrap().instead_of, None);
    }
    places
}

#[test]
fn another_network_gets_a_place_at_once_and_the_oldest_of_the_greediest_loses_one() {
    let mut places = full(8, &[v4(1, 1), v4(1, 2), v4(2, 1), v4(1, 1)]);
    assert_eq!(places.take(99, v4(3, 1), NOW).unwrap().instead_of, Some(0));
    assert_eq!(places.taken(), 8);
}

#[test]
fn a_neighbour_of_the_greediest_gets_a_place_at_once() {
    let mut places = full(8, &[v4(1, 1)]);
    assert_eq!(places.take(99, v4(1, 2), NOW).unwrap().instead_of, Some(0));
}

#[test]
fn who_holds_most_gets_no_more_until_the_oldest_has_had_its_time() {
    let mut places = full(8, &[v4(1, 1)]);
    places.give_back(3);
    assert_eq!(places.take(99, v4(2, 1), NOW).unwrap().instead_of, None);
    assert_eq!(places.take(99, v4(1, 1), NOW + TERM / 2), None);
    // Its own, though another's is as old.
    assert_eq!(places.take(99, v4(1, 1), NOW + TERM).unwrap().instead_of, Some(0));
}

#[test]
fn addresses_of_one_line_are_one() {
    let six = |text: &str| text.parse::<IpAddr>().unwrap();
    let mut places = full(8, &[six("2001:db8:1:1::1"), six("2001:db8:1:1:ffff::2")]);
    assert_eq!(places.take(99, six("2001:db8:1:1::3"), NOW), None);
    assert!(places.take(99, six("2001:db8:1:2::1"), NOW).is_some());
    assert!(places.take(99, six("2001:db8:2::1"), NOW).is_some());
    // A socket for both kinds shows IPv4 so.
    let mut places = full(8, &[six("::ffff:192.0.1.1")]);
    assert_eq!(places.take(99, v4(1, 1), NOW), None);
    assert!(places.take(99, six("::ffff:192.0.2.1"), NOW).is_some());
}

proptest! {
    #[test]
    fn nobody_from_elsewhere_is_kept_out(
        crowd in prop::collection::vec((0..5_u8, 0..4_u8, 0..300_u64), 0..200),
        max in 8..20_usize,
    ) {
        let (mut places, mut now, mut there) = (Slots::new(max), NOW, Vec::new());
        for (number, (network, host, after_ms)) in crowd.into_iter().enumerate() {
            now += Duration::from_millis(after_ms);
            if let Some(place) = places.take(number, v4(network, host), now) {
                there.retain(|other| Some(*other) != place.instead_of);
                there.push(number);
            }
            prop_assert_eq!(places.taken(), there.len());
            prop_assert!(there.len() <= max);
        }
        // Of five networks, one holds two places by now.
        prop_assert!(places.take(99, v4(9, 1), now).is_some());
        // Nor does one that comes back at once keep out the next, from yet another network.
        places.take(99, v4(9, 1), now);
        prop_assert!(places.take(99, v4(10, 1), now).is_some());
    }
}
