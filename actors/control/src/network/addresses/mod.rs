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
    ids::{NodeId, PublicKey},
    limits,
    record::{NodeAddress, Orchestrator, is_address},
};

/// Splits an address list.
pub fn each(address: &str) -> impl Iterator<Item = &str> {
    address.split(',')
}

/// Whether an entry of a list is a public address. Those are URLs, which older programs fail to resolve and so skip.
pub fn is_public(address: &str) -> bool {
    address.contains("://")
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
    for address in addresses.into_iter().flat_map(each) {
        if joined.len() < limits::ADDRESSES_PER_NODE_MAX && !joined.contains(&address) {
            joined.push(address);
        }
    }
    joined.join(",")
}

/// An orchestrator's address list: those that it announced, followed by the keyset's.
pub fn of(orchestrator: &Orchestrator, said: Option<&NodeAddress>) -> String {
    let said = said.into_iter().flat_map(|said| said.named.iter().chain(&said.seen));
    let said = said.map(String::as_str).filter(|address| is_address(address));
    join(said.chain([orchestrator.address.as_str()]))
}

/// The address lists of a roster, including the address at which one member was just `reached`.
pub fn of_roster(roster: &[Orchestrator], reached: Option<(&PublicKey, &str)>) -> Vec<String> {
    let with = |node: &Orchestrator| {
        let at = reached.filter(|(key, _)| **key == node.key).map(|(_, at)| at);
        // Do not move a known address to the front, so that the list changes only when there is a new one.
        // A public address from an earlier list is dropped, because the keyset may have replaced it.
        let local = || each(&node.address).filter(|known| !is_public(known));
        let public = node.public_address().map(|url| url.to_string());
        let at = at.filter(|at| !local().any(|known| known == *at) && public.as_deref() != Some(*at));
        with_public(&Orchestrator { address: join(at.into_iter().chain(local())), ..node.clone() })
    };
    roster.iter().map(with).collect()
}

/// Adds the `known` address lists to a roster that came from a keyset alone. A list is matched by its last entry, which
/// is the keyset's address (see `of`).
pub fn keep_known(roster: &[Orchestrator], known: &[String]) -> Vec<Orchestrator> {
    let keep = |node: &Orchestrator| {
        let more = known.iter().find(|known| each(known).last() == each(&node.address).last());
        Orchestrator { address: more.cloned().unwrap_or_else(|| node.address.clone()), ..node.clone() }
    };
    roster.iter().map(keep).collect()
}

/// Candidate addresses for an unreachable node that has connected from `from`. Its known ports are tried on that host
/// as well, because NAT may have changed the source port.
pub fn candidates_from(from: SocketAddr, known: &str) -> String {
    let host = match from {
        SocketAddr::V4(from) => from.ip().to_string(),
        SocketAddr::V6(from) => format!("[{}]", from.ip()),
    };
    let ports = each(known).filter_map(|address| Some(format!("{host}:{}", address.rsplit_once(':')?.1)));
    let around: Vec<String> = ports.chain([from.to_string()]).collect();
    join(around.iter().map(String::as_str))
}

/// Whether a majority of a node's `others` peers report that they reach it at `at`.
pub fn is_agreed(sightings: &BTreeMap<NodeId, String>, at: &str, others: usize) -> bool {
    sightings.values().filter(|seen| *seen == at).count() > others / 2
}

/// The address record that an orchestrator should announce, if it differs from its last one (`said`). `named` comes
/// from its configuration, and `seen` is a newly observed address.
pub fn announcement(
    own: &Orchestrator,
    said: Option<&NodeAddress>,
    named: Option<&str>,
    seen: Option<&str>,
) -> Option<NodeAddress> {
    let by_keyset = |address: &str| each(&own.address).any(|known| known == address);
    let named = named.filter(|address| !by_keyset(address));
    let before = said.and_then(|said| said.seen.as_deref());
    let seen = seen.or(before).filter(|address| !by_keyset(address) && Some(*address) != named);
    let nothing = NodeAddress { node: own.id(), named: None, seen: None, more: Extensions::default() };
    let news = NodeAddress { named: named.map(Into::into), seen: seen.map(Into::into), ..nothing.clone() };
    (news != *said.unwrap_or(&nothing)).then_some(news)
}
