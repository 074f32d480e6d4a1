//! The orchestrators' addresses that a client or operator keeps, saves, and passes on in tokens.
//!
//! There is one *entry* per orchestrator, an address list in this order:
//!
//! 1. its public addresses;
//! 2. the `PROTECTED_ADDRESSES` addresses at which it last proved its key (announced ones, until there are that many);
//! 3. the addresses that it announces now, then older ones while there is room;
//! 4. the keyset's address, which identifies the entry in saved lists and tokens.
//!
//! Invariant: only a handshake displaces a protected address. An orchestrator that withholds or replays address records
//! therefore cannot take away the address at which another one was reached.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use protocol::{ids::PublicKey, limits, record::Orchestrator};

use super::addresses::{self, is_public, split_list};
use crate::RecordSet;

/// Enough for a laptop that reaches an orchestrator at one address in the office and at another from outside.
const PROTECTED_ADDRESSES: usize = 2;

/// What one process has learned about the orchestrators. It updates a list of entries, which the caller holds.
#[derive(Debug, Clone, Default)]
pub struct AddressBook {
    /// The orchestrators of the newest keyset, each with the keyset's address.
    roster: Vec<Orchestrator>,
    announced: BTreeMap<PublicKey, Vec<String>>,
    /// The address at which each has last proved its key to this process.
    proved: BTreeMap<PublicKey, String>,
}

impl AddressBook {
    /// Replaces the roster with that of a verified keyset.
    pub fn set_roster(&mut self, roster: &[Orchestrator]) {
        let is_member = |key: &PublicKey| roster.iter().any(|node| node.key == *key);
        self.announced.retain(|key, _| is_member(key));
        self.proved.retain(|key, _| is_member(key));
        self.roster = roster.to_vec();
    }

    /// Takes the roster and the announced addresses from verified records.
    pub fn update_from_records(&mut self, records: &RecordSet) {
        let Some((_, keyset)) = records.keyset() else { return };
        self.set_roster(&keyset.orchestrators);
        let announced = |node: &Orchestrator| Some((node.key, addresses::announced(records.address(&node.id())?)));
        self.announced = keyset.orchestrators.iter().filter_map(announced).collect();
    }

    /// Records a handshake with `key` at `address`. Keys outside the roster are ignored.
    pub fn record_handshake(&mut self, key: &PublicKey, address: &str) {
        if self.roster.iter().any(|node| node.key == *key) {
            self.proved.retain(|_, proved| proved != address);
            self.proved.insert(*key, address.to_owned());
        }
    }

    /// The entries that replace the `known_entries`. They are unchanged until there is a keyset.
    pub fn entries(&self, known_entries: &[String]) -> Vec<String> {
        if self.roster.is_empty() {
            return known_entries.to_vec();
        }
        self.roster(known_entries).iter().map(addresses::with_public).collect()
    }

    /// The orchestrators, each with all its addresses except the keyset's public one.
    pub fn roster(&self, known_entries: &[String]) -> Vec<Orchestrator> {
        self.roster
            .iter()
            .map(|node| Orchestrator { address: self.addresses_of(node, known_entries), ..node.clone() })
            .collect()
    }

    /// Builds one orchestrator's address list from its last handshake, the `known_entries` and its announcement. A
    /// known address at which another orchestrator has since proved its key is dropped.
    fn addresses_of(&self, node: &Orchestrator, known_entries: &[String]) -> String {
        let keyset_public = node.public_address().map(|url| url.to_string());
        let proved = self.proved.get(&node.key).filter(|address| Some(*address) != keyset_public.as_ref());
        let proved = proved.map(String::as_str);

        let mut kept = local_addresses(known_entries, &node.address);
        kept.retain(|address| !self.proved.iter().any(|(key, proved)| *key != node.key && proved == address));
        let announced = self.announced.get(&node.key).into_iter().flatten().map(String::as_str);
        let local = rank_addresses(proved.filter(|address| !is_public(address)), kept, announced, &node.address);

        // A known public address is kept only while it is in use, because the keyset may have replaced it.
        match proved.filter(|address| is_public(address)) {
            Some(public) => format!("{public},{local}"),
            None => local,
        }
    }
}

/// Adds to each of `entries` the addresses that another process has saved for the same orchestrator.
pub fn merge(entries: &[String], saved: &[String]) -> Vec<String> {
    let merge_entry = |entry: &String| {
        let (public, local): (Vec<&str>, Vec<&str>) = split_list(entry).partition(|address| is_public(address));
        let Some((keyset_address, others)) = local.split_last() else { return entry.clone() };
        let kept = local_addresses(saved, keyset_address);
        let local = rank_addresses(others.first().copied(), kept, others.iter().copied(), keyset_address);
        [public, vec![local.as_str()]].concat().join(",")
    };
    entries.iter().map(merge_entry).collect()
}

/// The single addresses in `given` that no entry lists. A person has typed them, or their orchestrator was removed.
pub fn unlisted(given: &[String], entries: &[String]) -> Vec<String> {
    let is_listed = |address: &str| entries.iter().flat_map(|entry| split_list(entry)).any(|listed| listed == address);
    given.iter().filter(|address| split_list(address).count() == 1 && !is_listed(address)).cloned().collect()
}

/// The addresses that are not public, from the entries that end with `keyset_address`.
fn local_addresses<'a>(entries: &'a [String], keyset_address: &str) -> Vec<&'a str> {
    let matching = entries.iter().filter(|entry| split_list(entry).last() == split_list(keyset_address).last());
    matching.flat_map(|entry| split_list(entry)).filter(|address| !is_public(address)).collect()
}

/// Builds the part of an entry after its public addresses, in the order that the head of this module gives. `proved` is
/// the address of the last handshake, and `kept` are those of the earlier entry.
fn rank_addresses<'a>(
    proved: Option<&'a str>,
    mut kept: Vec<&'a str>,
    announced: impl Iterator<Item = &'a str>,
    keyset_address: &'a str,
) -> String {
    let is_additional = |address: &&str| split_list(keyset_address).all(|signed| signed != *address);
    kept.retain(is_additional);
    // A protected address keeps its position, so that the entry is not saved again after each connection.
    let is_protected = |address: &&str| kept.iter().take(PROTECTED_ADDRESSES).any(|protected| protected == address);
    let newly_proved = proved.filter(|address| is_additional(address) && !is_protected(address));
    let mut ranked: Vec<&str> = newly_proved.into_iter().chain(kept.iter().copied()).collect();
    let older = ranked.split_off(PROTECTED_ADDRESSES.min(ranked.len()));

    for address in announced.filter(is_additional).chain(older) {
        if !ranked.contains(&address) {
            ranked.push(address);
        }
    }
    ranked.truncate(limits::ADDRESSES_PER_NODE_MAX - 1);
    ranked.push(keyset_address);
    ranked.join(",")
}
