//! The addresses of orchestrators.
//!
//! The keyset lists an address for each, and one that moves announces its new address (`NodeAddress`). An *address*
//! here is `host:port`, or a comma-separated list of them that are tried concurrently.
//!
//! Invariant: a node can announce only its own address, and the keyset's address is always tried too. Every connection
//! verifies the peer's key, so a wrong address costs only a packet.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::SocketAddr};

use protocol::{
    codec::extensions::Extensions,
    ids::NodeId,
    limits,
    record::{NodeAddress, Orchestrator, is_address},
};

use crate::RecordSet;

impl RecordSet {
    /// The orchestrators of the newest keyset, with their announced addresses added.
    pub fn roster(&self) -> Vec<Orchestrator> {
        let roster = self.keyset().map(|(_, keyset)| keyset.orchestrators.as_slice()).unwrap_or_default();
        let reached = |node: &Orchestrator| of(node, self.address(&node.id()));
        roster.iter().map(|node| Orchestrator { address: reached(node), ..node.clone() }).collect()
    }
}

/// Splits an address list.
pub fn split_list(address: &str) -> impl Iterator<Item = &str> {
    address.split(',')
}

/// Whether an entry of a list is a public address. Those are URLs.
pub fn is_public(address: &str) -> bool {
    address.contains("://")
}

/// Whether only the machine itself can connect to this entry of a list.
pub fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:") || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// An orchestrator's address list for clients and operators, which begins with its public address if it has one.
pub fn with_public(node: &Orchestrator) -> String {
    match node.public_address().map(|url| url.to_string()) {
        Some(url) if url != node.address => format!("{url},{}", node.address),
        _ => node.address.clone(),
    }
}

/// Joins addresses into a bounded list without duplicates.
pub fn join<'a>(addresses: impl IntoIterator<Item = &'a str>) -> String {
    let mut joined: Vec<&str> = Vec::new();
    for address in addresses.into_iter().flat_map(split_list) {
        if joined.len() < limits::ADDRESSES_PER_NODE_MAX && !joined.contains(&address) {
            joined.push(address);
        }
    }
    joined.join(",")
}

/// The valid addresses in an orchestrator's address record.
pub fn announced(last_record: &NodeAddress) -> Vec<String> {
    let all = [last_record.named.clone(), last_record.seen.clone(), last_record.earlier.clone()];
    all.into_iter().flatten().filter(|address| is_address(address)).collect()
}

/// An orchestrator's address list: those that it announced, followed by the keyset's.
pub fn of(orchestrator: &Orchestrator, last_record: Option<&NodeAddress>) -> String {
    let announced = last_record.map(announced).unwrap_or_default();
    join(announced.iter().chain([&orchestrator.address]).map(String::as_str))
}

/// Candidate addresses for an unreachable node that has connected from `from`. Its known ports are tried on that host
/// as well, because NAT may have changed the source port.
pub fn candidates_from(from: SocketAddr, known_addresses: &str) -> String {
    let host = match from {
        SocketAddr::V4(from) => from.ip().to_string(),
        SocketAddr::V6(from) => format!("[{}]", from.ip()),
    };
    let ports =
        split_list(known_addresses).filter_map(|address| Some(format!("{host}:{}", address.rsplit_once(':')?.1)));
    let candidates: Vec<String> = ports.chain([from.to_string()]).collect();
    join(candidates.iter().map(String::as_str))
}

/// Whether a majority of a node's `peer_count` peers report that they reach it at `address`.
pub fn is_agreed(sightings: &BTreeMap<NodeId, String>, address: &str, peer_count: usize) -> bool {
    sightings.values().filter(|seen| *seen == address).count() > peer_count / 2
}

/// Classifies an own `address` that no majority of the peers reports. It is disputed if any of their `sightings`
/// names another address, and otherwise unconfirmed.
pub fn classify_minority_address<'a>(sightings: &'a BTreeMap<NodeId, String>, address: &'a str) -> OwnAddress<'a> {
    match sightings.values().find(|seen| *seen != address) {
        Some(other) => OwnAddress::Disputed(address, other),
        None => OwnAddress::Unconfirmed(address),
    }
}

/// An address that an orchestrator has learned for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnAddress<'a> {
    /// Most of its peers have reached it at this address, or an admin has while it had no peer.
    Proved(&'a str),
    /// Its local address, or one that a single peer reports. Others may not reach it there: it may be behind NAT, and
    /// the peer may be compromised.
    Unconfirmed(&'a str),
    /// The addresses that two peers report. Either peer may be the honest one.
    Disputed(&'a str, &'a str),
}

/// The address record that an orchestrator should announce, if it differs from its last one (`last_record`). `named`
/// comes from its configuration. An unconfirmed address is announced beside the last proved one.
pub fn next_announcement(
    own: &Orchestrator,
    last_record: Option<&NodeAddress>,
    named: Option<&str>,
    learned: Option<OwnAddress<'_>>,
) -> Option<NodeAddress> {
    let empty = NodeAddress { node: own.id(), named: None, seen: None, earlier: None, more: Extensions::default() };
    let last_record = last_record.unwrap_or(&empty);
    let last_earlier = last_record.earlier.clone();
    let (seen, earlier) = match learned {
        None => (last_record.seen.as_deref(), last_earlier.as_deref()),
        Some(OwnAddress::Proved(address)) => (Some(address), None),
        Some(OwnAddress::Disputed(address, other)) => (Some(address), Some(other)),
        Some(OwnAddress::Unconfirmed(address)) => {
            (Some(address), last_earlier.as_deref().or(last_record.seen.as_deref()))
        }
    };

    let is_in_keyset = |address: &str| split_list(&own.address).any(|listed| listed == address);
    let named = named.filter(|address| !is_in_keyset(address));
    let seen = seen.filter(|address| !is_in_keyset(address) && Some(*address) != named);
    let earlier = earlier.filter(|address| Some(*address) != named && Some(*address) != seen);
    let mut new_record = NodeAddress { named: named.map(Into::into), seen: seen.map(Into::into), ..empty.clone() };
    new_record.earlier = earlier.map(Into::into);
    (new_record != *last_record).then_some(new_record)
}
