//! The service on the public address of an orchestrator that accepts administrative commands at a separate address.
//!
//! Invariant: on this address, the key of an admin, a person or the root can only obtain the referral.

use std::{net::SocketAddr, sync::Arc};

use actors_net::{Incoming, Rank, Ranks, Service};
use control::Standing;
use protocol::{
    failure::Failure,
    ids::PublicKey,
    wire::{Answer, Reply, Request},
};

use crate::gate::Gate;

/// Filters calls before they reach the gate.
pub struct Referral {
    pub gate: Arc<Gate>,
    /// The address for administrative commands.
    pub to: SocketAddr,
}

impl Referral {
    fn is_person(&self, key: &PublicKey) -> bool {
        let standing = self.gate.context().map(|context| context.standing(key));
        matches!(standing, Some(Standing::Admin(_) | Standing::Person(_)))
    }
}

#[env::boxed]
impl Service for Referral {
    async fn answer(&self, incoming: Incoming) -> Answer {
        match incoming.request {
            Request::GetReferral(_) => Ok(Reply::Referred(Some(self.to.to_string()))),
            _ if matches!(incoming.request, Request::Adopt(_)) || self.is_person(&incoming.caller) => {
                Err(Failure::denied(format!(
                    "this orchestrator accepts administrative commands only at {}: update nuthatch",
                    self.to
                )))
            }
            _ => self.gate.answer(incoming).await,
        }
    }

    fn gossip(&self, from: &PublicKey, message: Vec<u8>) {
        self.gate.gossip(from, message);
    }

    fn is_peer(&self, address: SocketAddr) -> bool {
        self.gate.is_peer(address)
    }

    fn left(&self, key: &PublicKey, received: u64) {
        self.gate.left(key, received);
    }
}

impl Ranks for Referral {
    fn rank(&self, key: &PublicKey) -> Option<Rank> {
        self.gate.rank(key)
    }
}
