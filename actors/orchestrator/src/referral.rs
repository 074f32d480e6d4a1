//! The service on the public address of an orchestrator that accepts administrative commands at a separate address.
//!
//! Invariant: on this address, the key of an admin, a person or the root can only obtain the referral.

use std::{net::SocketAddr, sync::Arc};

use actors_net::{CallService, CallerRank, CallerRanker, IncomingCall};
use control::CallerRole;
use protocol::{
    failure::Failure,
    ids::PublicKey,
    wire::{Answer, Reply, Request},
};

use crate::gate::RequestGate;

/// Filters calls before they reach the gate.
pub struct ReferralService {
    pub gate: Arc<RequestGate>,
    /// The address for administrative commands.
    pub admin_address: SocketAddr,
}

impl ReferralService {
    fn is_person(&self, key: &PublicKey) -> bool {
        let standing = self.gate.context().map(|context| context.standing(key));
        matches!(standing, Some(CallerRole::Admin(_) | CallerRole::Person(_)))
    }
}

#[env::boxed]
impl CallService for ReferralService {
    async fn answer(&self, incoming: IncomingCall) -> Answer {
        match incoming.request {
            Request::GetReferral(_) => Ok(Reply::Referred(Some(self.admin_address.to_string()))),
            _ if matches!(incoming.request, Request::Adopt(_)) || self.is_person(&incoming.caller) => {
                Err(Failure::denied(format!(
                    "this orchestrator accepts administrative commands only at {}: update nuthatch",
                    self.admin_address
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

    fn on_disconnect(&self, key: &PublicKey, received: u64) {
        self.gate.on_disconnect(key, received);
    }
}

impl CallerRanker for ReferralService {
    fn rank(&self, key: &PublicKey) -> Option<CallerRank> {
        self.gate.rank(key)
    }
}
