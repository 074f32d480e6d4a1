//! Delays chosen requests on their way to the storage, so that a scenario can stop a node at an exact step.
//!
//! A held request takes effect when it is released, even if its sender has died or timed out meanwhile.

use std::{fmt, sync::Mutex};

use super::Request;
use crate::kernel::{
    fault::{Method, Node},
    lock,
};

/// The requests that are delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// Their sender, or None for any.
    pub node: Option<Node>,
    /// Their method.
    pub method: Method,
    /// A part of their address, or several parts that are separated by `*`.
    pub part: &'static str,
}

/// A request that waits.
pub(super) struct Parked {
    pub node: Node,
    pub target: String,
    /// Lets it arrive.
    pub resume: Box<dyn FnOnce() + Send>,
}

/// All holds, each with the requests that wait for it.
#[derive(Default)]
pub struct Gate(Mutex<Vec<(Hold, Vec<Parked>)>>);

impl Gate {
    /// Delays these requests from now on.
    pub fn hold(&self, hold: Hold) {
        lock(&self.0).push((hold, Vec::new()));
    }

    /// Returns the sender and address of the first request that waits.
    pub fn first(&self, hold: Hold) -> Option<(Node, String)> {
        let holds = lock(&self.0);
        let parked = holds.iter().find(|(other, _)| *other == hold)?.1.first()?;
        Some((parked.node, parked.target.clone()))
    }

    /// Ends a hold, and lets its requests arrive.
    pub fn release(&self, hold: Hold) {
        for parked in self.remove(hold) {
            (parked.resume)();
        }
    }

    /// Ends a hold, and loses its requests.
    pub fn discard(&self, hold: Hold) {
        self.remove(hold);
    }

    fn remove(&self, hold: Hold) -> Vec<Parked> {
        lock(&self.0).extract_if(.., |(other, _)| *other == hold).flat_map(|(_, parked)| parked).collect()
    }

    /// Returns the hold that applies to a request.
    pub(super) fn hold_for(&self, node: Node, request: &Request) -> Option<Hold> {
        lock(&self.0).iter().map(|(hold, _)| *hold).find(|hold| {
            let has_parts = hold.part.split('*').all(|part| request.target.contains(part));
            hold.node.is_none_or(|it| it == node) && hold.method == request.method && has_parts
        })
    }

    pub(super) fn park(&self, hold: Hold, request: Parked) {
        if let Some((_, parked)) = lock(&self.0).iter_mut().find(|(other, _)| *other == hold) {
            parked.push(request);
        }
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(lock(&self.0).iter().map(|(hold, _)| hold)).finish()
    }
}
