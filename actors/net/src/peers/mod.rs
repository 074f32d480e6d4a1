//! An orchestrator's outgoing connections to the other orchestrators.
//!
//! A peer that has moved is dialed at the address that it calls from, and is notified of that address.
//!
//! Invariant: each node has at most one dial in progress, in its own task, so that a cancelled caller never aborts a
//! handshake. The callee's key is pinned to the newest keyset.

mod duplicates;
mod silence;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use control::{network::addresses, records::RecordSet};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{
    failure::{Code, Failure},
    ids::{NodeId, PublicKey},
    record::Orchestrator,
    wire::{self, Answer, Call, Reply, Request},
};
use tokio::sync::watch;

pub use self::duplicates::PeerProcess;
use self::{duplicates::WatchedDuplicate, silence::PeerTraffic};
use super::{
    IncomingConnections, KeepAlivePace, PeerConnection, QuicEndpoint,
    peer::{CLOSE_SILENT, typed_reply},
};
use crate::{shared::SingleWriter, tasks::TaskGroup};

const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout of best-effort calls between orchestrators.
pub const PASS_ON_TIMEOUT: Duration = Duration::from_secs(2);
/// Calls in a row without an answer after which a connection is given up: the peer
/// may have restarted without our noticing.
const UNANSWERED_CALLS_MAX: u32 = 3;

#[derive(Debug, Clone)]
enum DialState {
    Never,
    UnderWay,
    Ready(PeerConnection),
    Failed(Failure),
}

struct PeerState {
    dial: watch::Sender<DialState>,
    unanswered_calls: u32,
    traffic: PeerTraffic,
    /// The address at which it was last reached.
    last_address: Option<SocketAddr>,
    /// A second process that was seen with its key.
    duplicate: Option<WatchedDuplicate>,
}

struct PeersState {
    endpoint: QuicEndpoint,
    records: SingleWriter<RecordSet>,
    own_id: NodeId,
    /// The incoming connections.
    incoming: IncomingConnections,
    by_node: Mutex<BTreeMap<NodeId, PeerState>>,
    /// The orchestrator that has refused this process, because it works with another that has our key.
    refused_by: watch::Sender<Option<NodeId>>,
    tasks: TaskGroup,
}

/// Dials orchestrators. Clones share the connections.
#[derive(Clone)]
pub struct PeerDialer(Arc<PeersState>);

impl PeerDialer {
    /// The peers of `own_id`, as the roster in `records` names them.
    pub fn new(
        endpoint: QuicEndpoint,
        records: SingleWriter<RecordSet>,
        own_id: NodeId,
        incoming: IncomingConnections,
    ) -> Self {
        let refused_by = watch::Sender::new(None);
        Self(Arc::new(PeersState {
            endpoint,
            records,
            own_id,
            incoming,
            refused_by,
            by_node: Mutex::default(),
            tasks: TaskGroup::new(),
        }))
    }

    /// The roster without this node, each with the addresses at which it is reached.
    pub fn others(&self) -> Vec<Orchestrator> {
        let roster = self.0.records.read().roster();
        roster.into_iter().filter(|other| other.id() != self.0.own_id).collect()
    }

    /// Whether there are others, and this node has no connection with any of them.
    pub fn is_alone(&self) -> bool {
        let others = self.others();
        let is_open = |state: &mut PeerState| matches!(&*state.dial.borrow(), DialState::Ready(peer) if peer.is_open());
        let is_connected = |other: &Orchestrator| {
            self.0.incoming.remote_address_of(&other.key).is_some() || self.with_peer_state(other.id(), is_open)
        };
        !others.is_empty() && !others.iter().any(is_connected)
    }

    /// This node's local address on the route to `destination`, or on the default route.
    pub fn own_address(&self, destination: Option<SocketAddr>) -> Option<SocketAddr> {
        self.0.endpoint.own_address(destination)
    }

    /// Whether the node at `address` holds this key.
    pub async fn has_key_at(&self, address: &str, key: PublicKey) -> bool {
        let dialed = self.0.endpoint.dial(address, Some(key), KeepAlivePace::Busy, DIAL_TIMEOUT).await;
        let Ok(peer) = dialed else { return false };
        peer.close();
        true
    }

    /// Calls a node of the roster.
    pub async fn call<C: Call>(&self, node: NodeId, call: C, timeout: Duration) -> Result<C::Reply, Failure> {
        typed_reply::<C>(self.send_request(node, call.into(), timeout).await)
    }

    #[env::boxed]
    async fn send_request(&self, node: NodeId, request: Request, timeout: Duration) -> Answer {
        let called = tokio::time::timeout(timeout, async {
            // The outer timeout also covers the dial, so it is the one that matters.
            self.connection_to(node).await?.send_request(request, timeout).await
        })
        .await
        .unwrap_or_else(|_| Err(Failure::retry(format!("orchestrator {node} did not answer within {timeout:?}"))));
        // A peer that asks us to try again is not silent.
        self.count_unanswered(node, called.is_err());
        let answer = called?;
        if answer.as_ref().is_err_and(|failure| failure.code == Code::Superseded) {
            self.0.refused_by.send_replace(Some(node));
            return Err(Failure::retry("another process runs with this orchestrator's keys: try another orchestrator"));
        }
        answer
    }

    /// Calls all peers, and returns the successful replies that arrive within `PASS_ON_TIMEOUT`. Once these and this
    /// node are a majority, it does not wait for silent peers.
    pub async fn broadcast<C: Call + Sync>(&self, call: C) -> Vec<C::Reply> {
        self.broadcast_request(call.into()).await.into_iter().filter_map(C::reply).collect()
    }

    #[env::boxed]
    async fn broadcast_request(&self, request: Request) -> Vec<Reply> {
        let mut awaited: Vec<NodeId> = self.others().iter().map(Orchestrator::id).collect();
        // This node counts too, so half of the others complete a majority.
        let needed = awaited.len().div_ceil(2);
        let mut replies = Vec::new();
        let mut calls = FuturesUnordered::new();
        for &node in &awaited {
            let request = request.clone();
            calls.push(async move { (node, self.send_request(node, request, PASS_ON_TIMEOUT).await) });
        }
        while let Some(&next) = awaited.first() {
            let has_majority = replies.len() >= needed;
            let (node, reply) = tokio::select! {
                biased;
                Some((node, reply)) = calls.next() => (node, reply.ok()),
                () = self.until_silent(next, || has_majority) => (next, None),
            };
            awaited.retain(|other| *other != node);
            replies.extend(reply);
        }
        replies
    }

    /// Sends a gossip message, best effort.
    pub fn gossip(&self, node: NodeId, message: Vec<u8>) {
        let this = self.clone();
        self.0.tasks.spawn(async move {
            // Regular samples date the start of a silence.
            this.is_silent(node);
            let _ = tokio::time::timeout(DIAL_TIMEOUT, async {
                if let Ok(peer) = this.connection_to(node).await {
                    peer.gossip(&message).await;
                }
            })
            .await;
        });
    }

    /// Whether a peer was last reached at this address, which is also the source address of its calls.
    pub fn is_peer_address(&self, address: SocketAddr) -> bool {
        let slots = self.0.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let nodes_at_address =
            slots.iter().filter(|(_, state)| state.last_address == Some(address)).map(|(node, _)| *node);
        let nodes_at_address: Vec<NodeId> = nodes_at_address.collect();
        drop(slots);
        !nodes_at_address.is_empty() && self.others().iter().any(|other| nodes_at_address.contains(&other.id()))
    }

    fn with_peer_state<R>(&self, node: NodeId, access: impl FnOnce(&mut PeerState) -> R) -> R {
        let mut slots = self.0.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        access(slots.entry(node).or_insert_with(|| PeerState {
            dial: watch::Sender::new(DialState::Never),
            unanswered_calls: 0,
            traffic: PeerTraffic::default(),
            last_address: None,
            duplicate: None,
        }))
    }

    /// Counts consecutive unanswered calls, and closes the connection at `UNANSWERED_CALLS_MAX`.
    fn count_unanswered(&self, node: NodeId, is_silent: bool) {
        self.with_peer_state(node, |state| {
            state.unanswered_calls = if is_silent { state.unanswered_calls + 1 } else { 0 };
            if state.unanswered_calls >= UNANSWERED_CALLS_MAX {
                state.unanswered_calls = 0;
                if let DialState::Ready(peer) = &*state.dial.borrow() {
                    peer.connection().close(CLOSE_SILENT, b"silent");
                }
            }
        });
    }

    /// Whether the newest keyset lists the peer. Closes the connection if not.
    fn keep_if_in_roster(&self, peer: &PeerConnection) -> bool {
        let records = self.0.records.read();
        let is_listed =
            records.keyset().is_some_and(|(_, keyset)| keyset.orchestrators.iter().any(|node| node.key == *peer.key()));
        if !is_listed {
            peer.close();
        }
        is_listed
    }

    /// Returns the open connection to a node, or waits for a dial. Concurrent callers share one dial.
    async fn connection_to(&self, node: NodeId) -> Result<PeerConnection, Failure> {
        let mut dial = self.with_peer_state(node, |state| {
            let needs_dial = match &*state.dial.borrow() {
                DialState::Never | DialState::Failed(_) => true,
                DialState::UnderWay => false,
                DialState::Ready(peer) => !peer.is_open() || !self.keep_if_in_roster(peer),
            };
            if needs_dial {
                state.dial.send_replace(DialState::UnderWay);
                self.spawn_dial(node, state.dial.clone());
            }
            state.dial.subscribe()
        });
        let done = dial.wait_for(|dial| matches!(dial, DialState::Ready(_) | DialState::Failed(_))).await;
        match done.as_deref() {
            Ok(DialState::Ready(peer)) => Ok(peer.clone()),
            Ok(DialState::Failed(failure)) => Err(failure.clone()),
            _ => Err(Failure::retry("this orchestrator is shutting down")),
        }
    }

    fn spawn_dial(&self, node: NodeId, done: watch::Sender<DialState>) {
        let this = self.clone();
        self.0.tasks.spawn(async move {
            let orchestrator = this.others().into_iter().find(|other| other.id() == node);
            let dialed = match orchestrator {
                Some(other) => this.dial_known_addresses(&other).await,
                None => Err(Failure::denied(format!("{node} is not an orchestrator of this cluster"))),
            };
            if let Ok(peer) = &dialed {
                let at = crate::canonical_address(peer.connection().remote_address());
                this.with_peer_state(node, |state| state.last_address = Some(at));
            }
            done.send_replace(dialed.map_or_else(DialState::Failed, DialState::Ready));
        });
    }
}

impl PeerDialer {
    /// Dials a node at its recorded address, then at the source address of its calls.
    async fn dial_known_addresses(&self, other: &Orchestrator) -> Result<PeerConnection, Failure> {
        let dial = async |address: &str| {
            self.0.endpoint.dial(address, Some(other.key), KeepAlivePace::Busy, DIAL_TIMEOUT).await
        };
        let failure = match dial(&other.address).await {
            Err(failure) => failure,
            reached => return reached,
        };
        let Some(from) = self.0.incoming.remote_address_of(&other.key) else { return Err(failure) };
        let Ok(peer) = dial(&addresses::candidates_from(from, &other.address)).await else { return Err(failure) };
        probe::sometimes("an orchestrator that moved is found where it calls from");
        self.notify_moved(&peer);
        Ok(peer)
    }

    /// Tells a node at which address it was reached.
    fn notify_moved(&self, peer: &PeerConnection) {
        let reported_peer = peer.clone();
        self.0.tasks.spawn(async move {
            // If this is lost, the next dial repeats it.
            let _ = reported_peer.call(wire::Moved { to: reported_peer.address().into() }, DIAL_TIMEOUT).await;
        });
    }
}

impl std::fmt::Debug for PeerDialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peers of {}", self.0.own_id)
    }
}
