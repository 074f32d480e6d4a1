use super::{
    OwnAddress::{Proved, Unconfirmed},
    *,
};
use crate::{
    RecordSet,
    testing::{ADMINS, ORCHESTRATORS, ROOT, cluster, key, keyset_of, record},
};

const NEW: &str = "192.0.2.9:7300";

fn roster() -> Vec<Orchestrator> {
    keyset_of(&ADMINS, &ORCHESTRATORS).orchestrators
}

fn said(node: &Orchestrator, named: Option<&str>, seen: Option<&str>) -> NodeAddress {
    NodeAddress {
        node: node.id(),
        named: named.map(Into::into),
        seen: seen.map(Into::into),
        earlier: None,
        more: Default::default(),
    }
}

#[test]
fn nobody_redirects_another() {
    let mut set = RecordSet::new(cluster(), key(ROOT));
    set.insert(record(ROOT, 1, protocol::record::Payload::Keyset(keyset_of(&ADMINS, &ORCHESTRATORS))));
    let [first, second, _] = &roster()[..] else { panic!("three orchestrators") };
    let moved =
        |version, to: &str| protocol::record::Payload::Address(said(first, None, Some(&format!("{to}:{version}"))));
    set.insert(record(ORCHESTRATORS[0], 1, moved(1, "own")));
    // Another orchestrator, an admin, the root, each with a higher version.
    for (author, version) in [(ORCHESTRATORS[1], 2), (ADMINS[0], 3), (ROOT, 4)] {
        set.insert(record(author, version, moved(version, "elsewhere")));
    }
    let roster = set.roster();
    assert_eq!(roster[0].address, format!("own:1,{}", first.address));
    assert_eq!(roster[1].address, second.address);
}

#[test]
fn keyset_address_is_always_tried_and_invalid_ones_never() {
    let own = &roster()[0];
    let of = |named, seen| super::of(own, Some(&said(own, named, seen)));
    assert_eq!(super::of(own, None), own.address);
    assert_eq!(of(Some("one.example.org:7300"), Some(NEW)), format!("one.example.org:7300,{NEW},{}", own.address));
    assert_eq!(of(Some(&own.address), Some(&own.address)), own.address);
    for nonsense in ["", "host", "host:0", ":1", "a:1,b:2", "a b:1", "\u{1b}[2J:1", &format!("{}:1", "a".repeat(300))] {
        assert_eq!(of(None, Some(nonsense)), own.address, "{nonsense:?}");
    }
}

#[test]
fn one_that_moved_is_sought_where_it_calls_from() {
    let from: SocketAddr = "192.0.2.9:41000".parse().unwrap();
    assert_eq!(candidates_from(from, "one.example.org:7300,127.0.0.1:7300"), format!("{NEW},192.0.2.9:41000"));
    assert_eq!(candidates_from("[2001:db8::1]:7300".parse().unwrap(), "[::1]:7300"), "[2001:db8::1]:7300");
}

#[test]
fn new_address_needs_a_majority_of_sightings() {
    let ids: Vec<NodeId> = roster().iter().map(Orchestrator::id).collect();
    let mut sightings = BTreeMap::from([(ids[1], NEW.to_owned())]);
    assert!(!is_agreed(&sightings, NEW, 2));
    assert!(is_agreed(&sightings, NEW, 1), "there is nobody else to ask");
    sightings.insert(ids[2], "192.0.2.66:7300".into());
    assert!(!is_agreed(&sightings, NEW, 2));
    sightings.insert(ids[2], NEW.into());
    assert!(is_agreed(&sightings, NEW, 2));
}

#[test]
fn address_is_announced_only_when_it_changes() {
    let own = &roster()[0];
    let at_home = own.address.as_str();
    assert_eq!(next_announcement(own, None, None, None), None);
    assert_eq!(next_announcement(own, None, Some(at_home), Some(Proved(at_home))), None);
    let moved = next_announcement(own, None, None, Some(Proved(NEW))).unwrap();
    assert_eq!(moved, said(own, None, Some(NEW)));
    assert_eq!(next_announcement(own, Some(&moved), None, Some(Proved(NEW))), None);
    assert_eq!(next_announcement(own, Some(&moved), None, None), None, "nobody has seen it anew");
    let named = next_announcement(own, Some(&moved), Some("one.example.org:7300"), None).unwrap();
    assert_eq!(named, said(own, Some("one.example.org:7300"), Some(NEW)));
    let back = next_announcement(own, Some(&named), None, Some(Proved(at_home))).unwrap();
    assert_eq!(back, said(own, None, None));
}

#[test]
fn unconfirmed_addresses_never_replace_a_proved_address() {
    let own = &roster()[0];
    let mut record = said(own, None, Some(NEW));
    assert_eq!(next_announcement(own, Some(&record), None, Some(Unconfirmed(NEW))), None);
    for guess in ["10.0.0.1:7300", "10.0.0.2:7300", "10.0.0.3:7300"] {
        record = next_announcement(own, Some(&record), None, Some(Unconfirmed(guess))).unwrap();
        assert_eq!(of(own, Some(&record)), format!("{guess},{NEW},{}", own.address));
        assert_eq!(next_announcement(own, Some(&record), None, Some(Unconfirmed(guess))), None);
        assert_eq!(next_announcement(own, Some(&record), None, None), None);
    }
    let at_home = next_announcement(own, Some(&record), None, Some(Unconfirmed(&own.address))).unwrap();
    assert_eq!(of(own, Some(&at_home)), format!("{NEW},{}", own.address));
    let proved = next_announcement(own, Some(&record), None, Some(Proved("192.0.2.10:7300")));
    assert_eq!(proved, Some(said(own, None, Some("192.0.2.10:7300"))));
}

#[test]
fn one_peer_cannot_displace_the_address_that_another_reports() {
    let [own, honest, compromised] = &roster()[..] else { panic!("three orchestrators") };
    let mut record = said(own, None, Some("192.0.2.1:7300"));
    let mut sightings = BTreeMap::new();
    for (peer, at) in [(honest, NEW), (compromised, "127.0.0.1:7300"), (compromised, "127.0.0.2:7300")] {
        sightings.insert(peer.id(), at.to_owned());
        record = next_announcement(own, Some(&record), None, Some(classify_minority_address(&sightings, at))).unwrap();
        assert!(announced(&record).contains(&NEW.to_owned()), "{record:?}");
    }
}
