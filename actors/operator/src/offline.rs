//! Dials one orchestrator, and stops waiting for it once the others confirm that it is offline.
//!
//! Invariant: a dial is cut short only on the word of a majority of the roster, so one compromised orchestrator cannot
//! hide another from an admin.

use std::{collections::BTreeMap, time::Duration};

use actors_net::{KeepAlivePace, PeerConnection};
use control::network::addresses;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{
    failure::Failure,
    ids::NodeId,
    record::Orchestrator,
    wire::{self, NodeStatus},
};

use super::Operator;

/// The timeout of a dial to an orchestrator that the others may still reach.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time before the others are asked. An orchestrator that only they cannot reach answers before they have.
const HEAD_START: Duration = Duration::from_millis(50);
/// The delay before they are asked again, since they need a second to notice a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The time for which a failed dial is not repeated, which spans the steps of one command.
const FAILURE_LIFETIME: Duration = Duration::from_secs(1);

/// The orchestrators that can confirm that one is offline, and the dials that have just failed.
#[derive(Default)]
pub(super) struct OfflineTracker {
    pub roster: Vec<Orchestrator>,
    failed_dials: BTreeMap<NodeId, FailedDial>,
}

struct FailedDial {
    address: String,
    failure: Failure,
    /// The monotonic time until which the node counts as offline at that address.
    until: Duration,
}

impl OfflineTracker {
    fn recent_failure(&self, node: &Orchestrator, now: Duration) -> Option<Failure> {
        let failed = self.failed_dials.get(&node.id())?;
        (failed.address == node.address && now < failed.until).then(|| failed.failure.clone())
    }
}

impl Operator {
    /// Opens a connection to one orchestrator.
    pub(super) async fn dial(&self, node: &Orchestrator) -> Result<PeerConnection, Failure> {
        if let Some(failure) = self.offline_tracker.read().recent_failure(node, self.env.clock.monotonic()) {
            return Err(failure);
        }
        let dialed = tokio::select! {
            biased;
            dialed = self.dial_until_timeout(node) => dialed,
            () = Box::pin(self.until_offline(node.id())) => {
                tracing::info!("a majority of the orchestrators reports that {} is offline", node.name);
                Err(Failure::retry(format!("cannot reach {}: no answer on this UDP port", node.address)))
            }
        };
        dialed.inspect_err(|failure| {
            let until = self.env.clock.monotonic() + FAILURE_LIFETIME;
            let failed = FailedDial { address: node.address.clone(), failure: failure.clone(), until };
            self.offline_tracker.write(|offline| offline.failed_dials.insert(node.id(), failed));
        })
    }

    /// Like `dial`, but waits for an orchestrator that the others report as offline.
    pub(super) async fn dial_until_timeout(&self, node: &Orchestrator) -> Result<PeerConnection, Failure> {
        let address = addresses::with_public(node);
        let dial = || self.endpoint.dial(&address, Some(node.key), KeepAlivePace::Busy, DIAL_TIMEOUT);
        self.endpoint.redial_if_dns_is_slow(&address, dial).await.inspect(|peer| self.link.note_reached(peer))
    }

    async fn until_offline(&self, node: NodeId) {
        self.env.clock.sleep(HEAD_START).await;
        while !self.is_confirmed_offline(node).await {
            self.env.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a majority of the roster reports that `node` is offline. It asks the connected orchestrator first, so
    /// that a dial that is merely slow causes no further dials.
    async fn is_confirmed_offline(&self, node: NodeId) -> bool {
        let Some(connected) = self.link.current_peer().filter(|peer| NodeId::of_key(peer.key()) != node) else {
            return false;
        };
        if !reports_offline(&connected, node).await {
            return false;
        }
        let roster = self.offline_tracker.read().roster.clone();
        let mut reports = FuturesUnordered::new();
        for other in &roster {
            if other.id() != node && other.key != *connected.key() {
                reports.push(self.confirms_offline(other, node));
            }
        }
        // The connected orchestrator has already confirmed it.
        let mut confirmations = 1;
        while let Some(confirms) = reports.next().await {
            confirmations += usize::from(confirms);
            if 2 * confirmations > roster.len() {
                return true;
            }
        }
        false
    }

    async fn confirms_offline(&self, witness: &Orchestrator, node: NodeId) -> bool {
        let Ok(peer) = self.dial_until_timeout(witness).await else { return false };
        let confirms = reports_offline(&peer, node).await;
        peer.close();
        confirms
    }
}

async fn reports_offline(witness: &PeerConnection, node: NodeId) -> bool {
    witness.call(wire::Status {}, DIAL_TIMEOUT).await.is_ok_and(|status| is_offline_in(&status, node))
}

/// Whether a status shows `node` as offline. It counts only if its sender reaches a majority, because an orchestrator
/// that is cut off, or has just started, knows nothing about the others.
fn is_offline_in(status: &NodeStatus, node: NodeId) -> bool {
    let reaches_majority = 2 * status.peers.iter().filter(|peer| peer.alive).count() > status.peers.len();
    reaches_majority && status.peers.iter().any(|peer| peer.node == node && !peer.alive)
}
