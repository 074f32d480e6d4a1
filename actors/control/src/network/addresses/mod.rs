//! The addresses of orchestrators.
//!
//! The keyset names an address for each. One that has moved since says itself where it is
//! (`NodeAddress`). An *address* here is `host:port`, or several of them with commas between:
//! they are tried at the same time.
//!
//! Invariant: nobody says where another one is; and whatever one says of itself, what the
//! keyset says is tried as well. Keys are checked wherever somebody answers, so a wrong
//! address costs a packet.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::SocketAddr};

use protocol::{
    codec::extensions::Extensions,
    ids::{NodeId, PublicKey},
    limits,
    record::{NodeAddress, Orchestrator, is_address},
};

/// The single addresses in one.
pub fn each(address: &str) -> impl Iterator<Item = &str> {
    address.split(',')
}

/// One address of several, each once.
pub fn join<'a>(addresses: impl IntoIterator<Item = &'a str>) -> String {
    let mut joined: Vec<&str> = Vec::new();
    for address in addresses.into_iter().flat_map(each) {
        if joined.len() < limits::ADDRESSES_PER_NODE_MAX && !joined.contains(&address) {
            joined.push(address);
        }
    }
    joined.join(",")
}

/// Where an orchestrator is reached, by the keyset and its own word.
pub fn of(orchestrator: &Orchestrator, said: Option<&NodeAddress>) -> String {
    let said = said.into_iter().flat_map(|said| said.named.iter().chain(&said.seen));
    let said = said.map(String::as_str).filter(|address| is_address(address));
    join(said.chain([orchestrator.address.as_str()]))
}

/// What a node knows of a roster, once it has spoken with one of it: that one answered at
/// `at`, whatever is said of it.
pub fn of_roster(roster: &[Orchestrator], reached: Option<(&PublicKey, &str)>) -> Vec<String> {
    let with = |node: &Orchestrator| {
        let at = reached.filter(|(key, _)| **key == node.key).map(|(_, at)| at);
        // In its place, if it is there: the list changes only if something is new.
        let at = at.filter(|at| !each(&node.address).any(|known| known == *at));
        join(at.into_iter().chain([node.address.as_str()]))
    };
    roster.iter().map(with).collect()
}

/// A roster of which only the keyset was told: what else is known of its members stays. The
/// keyset's own address is the last of each (`of`).
pub fn keep_known(roster: &[Orchestrator], known: &[String]) -> Vec<Orchestrator> {
    let keep = |node: &Orchestrator| {
        let more = known.iter().find(|known| each(known).last() == each(&node.address).last());
        Orchestrator { address: more.cloned().unwrap_or_else(|| node.address.clone()), ..node.clone() }
    };
    roster.iter().map(keep).collect()
}

/// Where one may be that is reached nowhere, and calls from here: a router may have given
/// its calls a port of their own.
pub fn around(from: SocketAddr, known: &str) -> String {
    let host = match from {
        SocketAddr::V4(from) => from.ip().to_string(),
        SocketAddr::V6(from) => format!("[{}]", from.ip()),
    };
    let ports = each(known).filter_map(|address| Some(format!("{host}:{}", address.rsplit_once(':')?.1)));
    let around: Vec<String> = ports.chain([from.to_string()]).collect();
    join(around.iter().map(String::as_str))
}

/// Whether a node is where this one said it is, with what others have said: most of them have
/// to agree. `others` counts all but the node itself.
pub fn is_agreed(sightings: &BTreeMap<NodeId, String>, at: &str, others: usize) -> bool {
    sightings.values().filter(|seen| *seen == at).count() > others / 2
}

/// What an orchestrator has to say of itself now, if that is anything new: `named` by its
/// configuration, and `seen` there, if somebody has seen it anew.
pub fn news(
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
