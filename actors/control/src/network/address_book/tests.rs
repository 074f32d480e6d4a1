use protocol::record::{NodeAddress, Payload, TunnelUrl};

use super::*;
use crate::testing::{ADMINS, ORCHESTRATORS, ROOT, cluster, key, keyset, keyset_of, record};

fn roster() -> Vec<Orchestrator> {
    keyset_of(&ADMINS, &ORCHESTRATORS).orchestrators
}

/// The entries of orchestrators with these addresses before the keyset's.
fn entries(additional: [&str; 3]) -> Vec<String> {
    let entry = |(node, more): (Orchestrator, &str)| format!("{more},{}", node.address).trim_matches(',').to_owned();
    roster().into_iter().zip(additional).map(entry).collect()
}

/// The book of a new process that has received the keyset and no address records.
fn book() -> AddressBook {
    let mut book = AddressBook::default();
    book.set_roster(&roster());
    book
}

/// The book of a new process that was shown this address record of the first orchestrator.
fn book_with_announcement([named, seen, earlier]: [&str; 3]) -> AddressBook {
    let node = roster()[0].id();
    let mut said = NodeAddress {
        node,
        named: Some(named.into()),
        seen: Some(seen.into()),
        earlier: None,
        more: Default::default(),
    };
    said.earlier = Some(earlier.into());
    let mut records = RecordSet::new(cluster(), key(ROOT));
    records.insert(keyset(1));
    records.insert(record(ORCHESTRATORS[0], 1, Payload::Address(said)));
    let mut book = AddressBook::default();
    book.update_from_records(&records);
    book
}

fn after_proof(known: &[String], node: usize, address: &str) -> Vec<String> {
    let mut book = book();
    book.record_handshake(&roster()[node].key, address);
    book.entries(known)
}

#[test]
fn proved_addresses_of_all_orchestrators_are_kept_without_address_records() {
    let given = ["a:1", "b:1", "c:1"].map(String::from);
    assert_eq!(AddressBook::default().entries(&given), given);
    let mut known = after_proof(&given, 0, "a:1");
    assert_eq!(unlisted(&given, &known), ["b:1", "c:1"]);
    known = after_proof(&known, 1, "b:1");
    known = after_proof(&known, 2, "c:1");
    assert_eq!(book().entries(&known), entries(["a:1", "b:1", "c:1"]));
}

#[test]
fn replayed_announcements_displace_no_proved_address() {
    let mut known = after_proof(&after_proof(&[], 0, "office:1"), 0, "vpn:1");
    for round in 0..20 {
        let [a, b, c] = ["a", "b", "c"].map(|host| format!("{host}{round}:1"));
        known = book_with_announcement([&a, &b, &c]).entries(&known);
        assert_eq!(known, entries([&format!("vpn:1,office:1,{a},{b},{c}"), "", ""]));
    }
}

#[test]
fn announcing_the_address_of_another_orchestrator_changes_nothing_in_its_entry() {
    let roster = roster();
    let known = entries(["", "b:1", ""]);
    let known = book_with_announcement([&roster[0].address, "b:1", &roster[1].address]).entries(&known);
    assert_eq!(book().entries(&known)[1], entries(["", "b:1", ""])[1]);
}

#[test]
fn a_proof_protects_an_address_and_the_oldest_makes_room() {
    let full = entries(["a:1,b:1,c:1,d:1,e:1", "", ""]);
    for unchanged in ["a:1", "b:1", &roster()[0].address] {
        assert_eq!(after_proof(&full, 0, unchanged), full);
    }
    assert_eq!(after_proof(&full, 0, "d:1"), entries(["d:1,a:1,b:1,c:1,e:1", "", ""]));
    assert_eq!(after_proof(&full, 0, "f:1"), entries(["f:1,a:1,b:1,c:1,d:1", "", ""]));
}

#[test]
fn an_address_passes_to_the_orchestrator_that_proves_its_key_there() {
    let known = entries(["a:1", "b:1", ""]);
    assert_eq!(after_proof(&known, 1, "a:1"), entries(["", "a:1,b:1", ""]));
    let mut book = book();
    book.record_handshake(&key(ADMINS[0]), "a:1");
    assert_eq!(book.entries(&known), known, "that key is not an orchestrator's");
}

#[test]
fn the_keyset_replaces_a_public_address_unless_it_is_in_use() {
    let known = entries(["wss://old:443,a:1", "", ""]);
    let mut roster = roster();
    roster[0].public = TunnelUrl::parse("wss://new:443").as_ref().map(ToString::to_string);
    let mut book = AddressBook::default();
    book.set_roster(&roster);
    book.record_handshake(&roster[0].key, "wss://new:443");
    assert_eq!(book.entries(&known), entries(["wss://new:443,a:1", "", ""]));
    book.record_handshake(&roster[0].key, "wss://old:443");
    assert_eq!(book.entries(&known), entries(["wss://new:443,wss://old:443,a:1", "", ""]));
}

#[test]
fn merging_keeps_what_either_process_has_proved() {
    let own = entries(["wss://new:443,a:1", "", "c:1"]);
    let mut saved = entries(["wss://old:443,vpn:1", "b:1", "c:1"]);
    saved.push("removed:1".into());
    let merged = merge(&own, &saved);
    assert_eq!(merged, entries(["wss://new:443,a:1,vpn:1", "b:1", "c:1"]));
    assert_eq!(merge(&own, &merged), merged);
    assert_eq!(merge(&["wss://given:443".into()], &saved), ["wss://given:443"]);
}
