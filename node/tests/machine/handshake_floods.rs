//! Tests of unauthenticated peers that begin handshakes and never finish them.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use actors_net::{HandshakePool, IncomingConnections, KeepAlivePace, QuicEndpoint, identity::NodeIdentity, server};
use env::Env;
use node_host::CacheSettings;
use node_session::real_env::{EnvSettings, RealEnv};
use tokio::{net::UdpSocket, sync::watch, task::JoinSet};

use super::caller_identity::Desk;

/// The number of handshake slots.
const HANDSHAKE_SLOTS: usize = 8;
/// The number of concurrent unfinished handshakes.
const HALVES: usize = 4 * HANDSHAKE_SLOTS;
/// A refusal is immediate, but a successful handshake can be slow on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);
const LONG_HEADER: u8 = 0x80;
const RETRY: u8 = 0xf0;

/// The connection ids in a packet's header (RFC 8999, section 5.1).
fn ids(packet: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = packet.first().filter(|first| *first & LONG_HEADER != 0).and_then(|_| packet.get(5..))?;
    let (to, rest) = rest.split_at_checked(1).and_then(|(len, rest)| rest.split_at_checked(len[0].into()))?;
    let (from, _) = rest.split_at_checked(1).and_then(|(len, rest)| rest.split_at_checked(len[0].into()))?;
    Some((from, to))
}

/// Unauthenticated peers that pass address validation and then drop all replies, so their handshakes never finish.
struct Siege {
    tasks: JoinSet<()>,
    /// The number of peers that were admitted or refused.
    judged: watch::Receiver<usize>,
}

impl Siege {
    async fn lay(env: &Env, target: SocketAddr, sources: Vec<Ipv4Addr>) -> Self {
        let mut tasks = JoinSet::new();
        let front = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let stranger =
            QuicEndpoint::bind(env, &NodeIdentity::of_operator([9; 32]), "127.0.0.1:0".parse().unwrap(), false);
        let stranger = stranger.unwrap();
        let (heard, judged) = watch::channel(BTreeSet::new());
        let mut backs = Vec::new();
        for source in sources {
            let back = Arc::new(UdpSocket::bind((source, 0)).await.unwrap());
            backs.push(back.clone());
            let front = front.clone();
            let home = stranger.address().unwrap();
            let heard = heard.clone();
            tasks.spawn(async move {
                let mut packet = [0; 2048];
                while let Ok(len) = back.recv(&mut packet).await {
                    let packet = &packet[..len];
                    if packet[0] & RETRY == RETRY {
                        front.send_to(packet, home).await.unwrap();
                    } else if let Some((_, to)) = ids(packet) {
                        heard.send_if_modified(|heard| heard.insert(to.to_vec()));
                    }
                }
            });
        }
        let door = front.local_addr().unwrap();
        tasks.spawn(async move {
            let mut packet = [0; 2048];
            let mut known = Vec::new();
            while let Ok(len) = front.recv(&mut packet).await {
                let Some((from, _)) = ids(&packet[..len]) else { continue };
                let index = known.iter().position(|other| other == from).unwrap_or_else(|| {
                    known.push(from.to_vec());
                    known.len() - 1
                });
                backs[index % backs.len()].send_to(&packet[..len], target).await.unwrap();
            }
        });
        for _ in 0..HALVES {
            let stranger = stranger.clone();
            tasks.spawn(async move {
                loop {
                    let dialed =
                        stranger.dial(&door.to_string(), None, KeepAlivePace::Idle, Duration::from_secs(5)).await;
                    assert!(dialed.is_err(), "a handshake came to its end");
                }
            });
        }
        let (count, counted) = watch::channel(0);
        let mut judged = judged;
        tasks.spawn(async move {
            while judged.changed().await.is_ok() {
                count.send_replace(judged.borrow_and_update().len());
            }
        });
        Self { tasks, judged: counted }
    }

    /// Waits until the peers have tried to fill every handshake slot.
    async fn stands(&mut self) {
        self.judged.wait_for(|judged| *judged >= HALVES).await.unwrap();
    }
}

/// The node that connects during the flood.
#[derive(Clone, Copy, PartialEq)]
enum Dialer {
    UnknownAddress,
    Orchestrator,
}

/// Counts the successes among ten connection attempts while `sources` flood the handshake slots.
async fn dials_through(sources: Vec<Ipv4Addr>, dialer: Dialer) -> usize {
    let home = tempfile::tempdir().unwrap();
    let cache = CacheSettings { directory: None, memory_bytes: 1 << 20, disk_bytes: 0 };
    let real = RealEnv::open(&EnvSettings { data: home.path().join("data"), cache }).await.unwrap();
    let env = real.env();
    let identity = NodeIdentity::load_or_create(&*env.disk, &*env.rng).unwrap();
    let bind =
        |identity: &NodeIdentity| QuicEndpoint::bind(env, identity, "127.0.0.1:0".parse().unwrap(), true).unwrap();
    let here = bind(&identity);
    let there = bind(&NodeIdentity::of_operator([7; 32]));
    let peer_address = (dialer == Dialer::Orchestrator).then(|| there.address().unwrap());
    let desk = Arc::new(Desk::with_peer(peer_address));
    let serving = tokio::spawn(server::serve(
        here.clone(),
        desk,
        IncomingConnections::default(),
        HandshakePool::new(HANDSHAKE_SLOTS),
    ));

    let mut siege = Siege::lay(env, here.address().unwrap(), sources).await;
    siege.stands().await;
    let through = AtomicUsize::new(0);
    for _ in 0..10 {
        let address = here.address().unwrap().to_string();
        if let Ok(peer) = there.dial(&address, Some(identity.key()), KeepAlivePace::Busy, TIMEOUT).await {
            through.fetch_add(1, Ordering::Relaxed);
            peer.close();
        }
    }
    siege.tasks.abort_all();
    here.close().await;
    serving.await.unwrap();
    real.close().await;
    through.into_inner()
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_addresses() {
    assert_eq!(dials_through(vec![Ipv4Addr::new(127, 0, 0, 2)], Dialer::UnknownAddress).await, 10);
}

#[tokio::test]
async fn stalled_handshakes_from_many_addresses_do_not_block_orchestrators() {
    let everywhere = (0..HALVES).map(|number| Ipv4Addr::new(127, 1, number as u8, 1));
    assert_eq!(dials_through(everywhere.collect(), Dialer::Orchestrator).await, 10);
}
