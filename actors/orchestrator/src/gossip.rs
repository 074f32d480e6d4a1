//! Membership, failure detection and digests of the records, by chitchat over QUIC.
//!
//! A gossip peer can rewrite another's keys, and a malformed message can panic the gossip task. So only orchestrators
//! may gossip, and the data is only a hint.
//!
//! chitchat identifies nodes by socket address, and gets synthetic addresses made from node ids. The real address is
//! looked up and resolved on each dial, so nodes can join, leave or move without a restart.
//!
//! Invariant: a failed gossip task restarts on its own under a new generation, so that a peer's malformed gossip cannot
//! stop consensus.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use actors_net::{PeerDialer, shared::SingleWriter, tasks::TaskGroup};
use async_trait::async_trait;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable, FailureDetectorConfig, Serializable,
    spawn_chitchat,
    transport::{Socket, Transport},
};
use env::Env;
use protocol::{
    failure::Failure,
    ids::{ClusterId, Hash, NodeId},
    limits,
    record::{
        Orchestrator,
        reconcile::{FANOUT, Prefix},
    },
};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};
use tokio::sync::{Mutex, mpsc};

use crate::records::RecordStore;

const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);
/// The retention time of a dead node's state. chitchat's default is a day.
const DEAD_NODE_GRACE: Duration = Duration::from_secs(15 * 60);
/// Gossip messages that wait to be read; more are dropped, as UDP would.
const INBOX_MAX: usize = 256;
const DIGEST_KEY: &str = "records";
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The dummy port of the synthetic addresses.
const DUMMY_PORT: u16 = 1;
/// The only seed address, which stands for each peer in turn. chitchat contacts a seed occasionally, and whenever it
/// knows no peer.
const ANY_PEER: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), DUMMY_PORT);

type GossipInbox = mpsc::Sender<(SocketAddr, ChitchatMessage)>;

/// A handle to gossip.
#[derive(Clone)]
pub struct GossipHandle {
    live_nodes: SingleWriter<BTreeSet<NodeId>>,
    inbox: SingleWriter<Option<GossipInbox>>,
}

/// This node's gossip identity.
#[derive(Clone)]
pub struct GossipIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub me: NodeId,
    /// Increases with each restart, so that peers can distinguish this node's runs.
    pub generation: u64,
}

impl GossipHandle {
    /// Starts gossiping.
    pub async fn start(
        env: &Env,
        identity: GossipIdentity,
        peers: PeerDialer,
        records: RecordStore,
        supervisor: &ActorCell,
    ) -> Result<Self, Failure> {
        let gossip = Self { live_nodes: SingleWriter::new(BTreeSet::new()), inbox: SingleWriter::new(None) };
        let (handle, inbox) = spawn_gossip(&identity, &peers).await?;
        gossip.inbox.write(|slot| *slot = Some(inbox));
        let state = GossipState {
            env: env.clone(),
            identity,
            peers,
            handle,
            gossip: gossip.clone(),
            records,
            tasks: TaskGroup::new(),
        };
        Actor::spawn_linked(None, GossipActor, state, supervisor.clone())
            .await
            .map_err(|error| Failure::internal(format!("cannot start gossip: {error}")))?;
        Ok(gossip)
    }

    /// The nodes that failure detection believes alive.
    pub fn live_nodes(&self) -> BTreeSet<NodeId> {
        self.live_nodes.read().clone()
    }

    /// Takes a message from an orchestrator. Never waits; a full inbox drops it.
    pub fn receive(&self, from: NodeId, message: &[u8]) {
        let inbox = self.inbox.read().clone();
        if let (Some(inbox), Some(message)) = (inbox, read(message)) {
            let _ = inbox.try_send((address_of(from), message));
        }
    }
}

/// Decodes a message. Returns `None` if it is malformed or a decompression bomb. Each block may be a zstd frame that
/// expands to 64 KiB, so frames are first counted by their magic number (RFC 8878).
pub fn read(message: &[u8]) -> Option<ChitchatMessage> {
    const FRAME: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
    let blocks = message.windows(FRAME.len()).filter(|bytes| *bytes == FRAME).count();
    if blocks > limits::GOSSIP_BLOCKS_MAX {
        return None;
    }
    ChitchatMessage::deserialize(&mut &*message).ok()
}

/// A node's synthetic address in chitchat.
fn address_of(node: NodeId) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::from(node.0), DUMMY_PORT))
}

/// The inverse of `address_of`.
fn node_of(address: SocketAddr) -> Option<NodeId> {
    match address.ip() {
        IpAddr::V6(ip) => Some(NodeId(ip.octets())),
        // Synthetic addresses are IPv6, so a peer made this one up.
        IpAddr::V4(_) => None,
    }
}

/// Starts a gossip task, and makes the inbox that it reads.
async fn spawn_gossip(identity: &GossipIdentity, peers: &PeerDialer) -> Result<(ChitchatHandle, GossipInbox), Failure> {
    let GossipIdentity { cluster, me, generation } = identity;
    let own = address_of(*me);
    let (inbox, receive) = mpsc::channel(INBOX_MAX);
    let transport = QuicTransport { peers: peers.clone(), receive: Mutex::new(Some(receive)) };
    let config = ChitchatConfig {
        chitchat_id: ChitchatId {
            node_id: me.to_string().into(),
            generation_id: *generation,
            gossip_advertise_addr: own,
        },
        cluster_id: cluster.to_string(),
        gossip_interval: GOSSIP_INTERVAL,
        listen_addr: own,
        seed_nodes: vec![ANY_PEER.to_string()],
        failure_detector_config: FailureDetectorConfig {
            initial_interval: GOSSIP_INTERVAL,
            dead_node_grace_period: DEAD_NODE_GRACE,
            ..Default::default()
        },
        marked_for_deletion_grace_period: DEAD_NODE_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let handle = spawn_chitchat(config, Vec::new(), &transport)
        .await
        .map_err(|error| Failure::internal(format!("cannot start gossip: {error}")))?;
    Ok((handle, inbox))
}

/// chitchat's transport: one unidirectional stream for each message.
struct QuicTransport {
    peers: PeerDialer,
    receive: Mutex<Option<mpsc::Receiver<(SocketAddr, ChitchatMessage)>>>,
}

struct QuicSocket {
    peers: PeerDialer,
    receive: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    /// The roster position that `ANY_PEER` last stood for.
    turn: usize,
}

#[async_trait]
impl Transport for QuicTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let receive = self.receive.lock().await.take();
        let receive = receive.ok_or_else(|| anyhow::anyhow!("the gossip transport is already open"))?;
        Ok(Box::new(QuicSocket { peers: self.peers.clone(), receive, turn: 0 }))
    }
}

#[async_trait]
impl Socket for QuicSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        // chitchat may have learnt an address from a peer: only nodes of the roster are dialed.
        let node = if to == ANY_PEER { self.next_peer() } else { node_of(to) };
        if let Some(node) = node {
            self.peers.gossip(node, message.serialize_to_vec());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        self.receive.recv().await.ok_or_else(|| anyhow::anyhow!("gossip is shutting down"))
    }
}

impl QuicSocket {
    /// Picks peers round-robin.
    fn next_peer(&mut self) -> Option<NodeId> {
        let others = self.peers.others();
        self.turn = self.turn.wrapping_add(1);
        others.get(self.turn.checked_rem(others.len())?).map(Orchestrator::id)
    }
}

enum GossipMessage {
    Tick,
    Died(String),
    Restart,
}

struct GossipActor;

struct GossipState {
    env: Env,
    identity: GossipIdentity,
    peers: PeerDialer,
    handle: ChitchatHandle,
    gossip: GossipHandle,
    records: RecordStore,
    tasks: TaskGroup,
}

impl Actor for GossipActor {
    type Msg = GossipMessage;
    type State = GossipState;
    type Arguments = GossipState;

    async fn pre_start(
        &self,
        myself: ActorRef<GossipMessage>,
        state: GossipState,
    ) -> Result<GossipState, ActorProcessingErr> {
        state.watch_for_exit(&myself);
        let clock = state.env.clock.clone();
        let mut changes = state.records.changes();
        state.tasks.spawn(async move {
            loop {
                if myself.cast(GossipMessage::Tick).is_err() {
                    return;
                }
                tokio::select! {
                    () = clock.sleep(GOSSIP_INTERVAL) => {}
                    changed = changes.changed() => if changed.is_err() { return },
                }
            }
        });
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<GossipMessage>,
        message: GossipMessage,
        state: &mut GossipState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            GossipMessage::Tick => state.tick().await,
            GossipMessage::Died(reason) => {
                tracing::warn!(reason, "the gossip task stopped; restarting it");
                state.gossip.inbox.write(|slot| *slot = None);
                state.gossip.live_nodes.write(BTreeSet::clear);
                let clock = state.env.clock.clone();
                state.tasks.spawn(async move {
                    clock.sleep(RESTART_DELAY).await;
                    let _ = myself.cast(GossipMessage::Restart);
                });
            }
            GossipMessage::Restart => {
                // Start with empty state, since the old state may have caused the crash.
                state.identity.generation += 1;
                let (handle, inbox) = spawn_gossip(&state.identity, &state.peers).await?;
                state.handle = handle;
                state.gossip.inbox.write(|slot| *slot = Some(inbox));
                state.watch_for_exit(&myself);
            }
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<GossipMessage>, state: &mut GossipState) -> Result<(), ActorProcessingErr> {
        state.handle.abort();
        Ok(())
    }
}

impl GossipState {
    fn watch_for_exit(&self, myself: &ActorRef<GossipMessage>) {
        let death = self.handle.termination_watcher();
        let watcher = myself.clone();
        self.tasks.spawn(async move {
            let reason = death.await.err().map_or_else(|| "it ended".to_owned(), |error| error.to_string());
            let _ = watcher.cast(GossipMessage::Died(reason));
        });
    }

    /// Updates the set of live nodes, and logs the changes for the operator.
    fn update_live_nodes(&self, live_now: BTreeSet<NodeId>) {
        let others = self.peers.others();
        let name = |node: &NodeId| others.iter().find(|other| other.id() == *node).map(|other| other.name.as_str());
        self.gossip.live_nodes.write(|live_before| {
            for node in live_before.difference(&live_now).filter(|node| **node != self.identity.me) {
                tracing::warn!(name = name(node), %node, "an orchestrator went offline");
            }
            for node in live_now.difference(live_before).filter(|node| **node != self.identity.me) {
                tracing::info!(name = name(node), %node, "an orchestrator is online");
            }
            *live_before = live_now;
        });
    }

    /// Publishes this node's digests, notes who is alive, and pulls where digests differ.
    async fn tick(&mut self) {
        if self.gossip.inbox.read().is_none() {
            return;
        }
        let mine: ShardDigests =
            self.records.set().read().shard_digests().map(|digest| digest_prefix(&digest)).collect();
        let text = encode_digests(&mine);
        let me = self.identity.me;
        let others: BTreeSet<NodeId> = self.peers.others().iter().map(Orchestrator::id).collect();
        let mut live = self.handle.with_chitchat(|chitchat| exchange_digests(chitchat, &text)).await;
        // Ignore nodes that are not in the roster.
        live.retain(|(node, _)| *node == me || others.contains(node));
        self.update_live_nodes(live.iter().map(|(node, _)| *node).collect());

        for (node, digests) in live {
            if node != me
                && let Some(theirs) = digests.as_deref().and_then(decode_digests)
            {
                let shards = differing_shards(&mine, &theirs);
                if !shards.is_empty() {
                    self.records.reconcile(node, shards);
                }
            }
        }
    }
}

/// Eight bytes of each shard's digest, in hex: enough to see a difference.
type ShardDigests = Vec<[u8; 8]>;

/// Publishes this node's encoded digests, and returns each live node with those that it has published.
fn exchange_digests(chitchat: &mut chitchat::Chitchat, digests: &str) -> Vec<(NodeId, Option<String>)> {
    let own = chitchat.self_node_state();
    if own.get(DIGEST_KEY) != Some(digests) {
        own.set(DIGEST_KEY, digests);
    }

    let mut live = Vec::new();
    for id in chitchat.live_nodes() {
        let Ok(node) = id.node_id.parse::<NodeId>() else { continue };
        let digests = chitchat.node_state(id).and_then(|state| state.get(DIGEST_KEY));
        live.push((node, digests.map(str::to_owned)));
    }
    live
}

fn differing_shards(mine: &ShardDigests, theirs: &ShardDigests) -> Vec<Prefix> {
    let mut differing = Vec::new();
    for (shard, (mine, theirs)) in Prefix::ALL.children().zip(mine.iter().zip(theirs)) {
        if mine != theirs {
            differing.push(shard);
        }
    }
    differing
}

fn digest_prefix(digest: &Hash) -> [u8; 8] {
    let mut eight = [0; 8];
    eight.copy_from_slice(&digest.0[..8]);
    eight
}

fn encode_digests(digests: &ShardDigests) -> String {
    digests.iter().flatten().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_digests(text: &str) -> Option<ShardDigests> {
    let bytes: Vec<u8> = text
        .as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok())
        .collect::<Option<_>>()?;
    let (digests, rest) = bytes.as_chunks();
    (digests.len() == FANOUT && rest.is_empty()).then(|| digests.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 7,281 times the operation `SetMaxVersion` (2, and a version of 64 bits), compressed.
    const OPERATIONS: [u8; 26] = [
        0x28, 0xb5, 0x2f, 0xfd, 0x60, 0xf9, 0xfe, 0x85, 0x00, 0x00, 0x20, 0x02, 0x00, 0x02, 0x00, 0x03, 0x00, 0xe4,
        0x7f, 0x16, 0x0d, 0x80, 0xc3, 0x2e, 0xc0, 0x02,
    ];

    /// An `Ack` about one node, with `blocks` copies of `OPERATIONS`.
    fn message(blocks: usize) -> Vec<u8> {
        const ACK: u8 = 2;
        const COMPRESSED: u8 = 1;
        const UNCOMPRESSED: u8 = 2;
        const END: u8 = 0;
        let id = ChitchatId::new("node", 1, address_of(NodeId([1; 16])));
        let mut operation = vec![0];
        id.serialize(&mut operation);
        operation.extend([0; 16]);
        let mut message = ChitchatMessage::BadCluster.serialize_to_vec();
        message.pop();
        message.extend([ACK, UNCOMPRESSED, operation.len() as u8, 0]);
        message.extend(operation);
        for _ in 0..blocks {
            message.extend([COMPRESSED, OPERATIONS.len() as u8, 0]);
            message.extend(OPERATIONS);
        }
        message.push(END);
        message
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        assert!(read(&ChitchatMessage::BadCluster.serialize_to_vec()).is_some());
        assert!(read(&message(limits::GOSSIP_BLOCKS_MAX)).is_some());
        // The message is valid apart from its number of blocks.
        let more = message(limits::GOSSIP_BLOCKS_MAX + 1);
        assert!(ChitchatMessage::deserialize(&mut &*more).is_ok());
        assert!(read(&more).is_none());
    }
}
