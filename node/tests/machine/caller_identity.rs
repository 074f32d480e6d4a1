//! Tests of open connections whose caller's identity changes.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors_net::{
    CallService, CallerRank, CallerRanker, HandshakePool, IncomingCall, IncomingConnections, KeepAlivePace,
    PeerConnection, QuicEndpoint, identity::NodeIdentity,
};
use node_host::CacheSettings;
use node_session::real_env::{EnvSettings, RealEnv};
use protocol::{
    failure::{Code, Failure},
    ids::PublicKey,
    wire::{self, Answer},
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A mock service that gives every caller the same reply and the same identity.
pub struct Desk {
    rank: Mutex<Option<CallerRank>>,
    peer: Option<SocketAddr>,
}

impl Desk {
    /// One that knows an orchestrator at this address.
    pub fn with_peer(peer: Option<SocketAddr>) -> Self {
        Self { rank: Mutex::new(Some(CallerRank::Member)), peer }
    }
}

impl CallerRanker for Desk {
    fn rank(&self, _: &PublicKey) -> Option<CallerRank> {
        *self.rank.lock().unwrap()
    }
}

#[env::boxed]
impl CallService for Desk {
    async fn answer(&self, _: IncomingCall) -> Answer {
        Err(Failure::retry("answered"))
    }
    fn gossip(&self, _: &PublicKey, _: Vec<u8>) {}
    fn is_peer(&self, address: SocketAddr) -> bool {
        self.peer == Some(address)
    }
    fn on_disconnect(&self, _: &PublicKey, _: u64) {}
}

async fn is_answered(peer: &PeerConnection) -> bool {
    peer.call(wire::Status {}, TIMEOUT).await.unwrap_err().message == "answered"
}

#[tokio::test]
async fn connection_survives_unavailable_records_and_closes_when_membership_ends() {
    let home = tempfile::tempdir().unwrap();
    let cache = CacheSettings { directory: None, memory_bytes: 1 << 20, disk_bytes: 0 };
    let settings = EnvSettings { data: home.path().join("data"), cache };
    let real = RealEnv::open(&settings).await.unwrap();
    let env = real.env();
    let identity = NodeIdentity::load_or_create(&*env.disk, &*env.rng).unwrap();
    let bind =
        |identity: &NodeIdentity| QuicEndpoint::bind(env, identity, "127.0.0.1:0".parse().unwrap(), true).unwrap();
    let here = bind(&identity);
    let there = bind(&NodeIdentity::of_operator([7; 32]));

    let desk = Arc::new(Desk::with_peer(None));
    let connections = IncomingConnections::default();
    let becomes = |rank: Option<CallerRank>| {
        *desk.rank.lock().unwrap() = rank;
        connections.rank_again(&*desk);
    };
    let serving =
        tokio::spawn(actors_net::server::serve(here.clone(), desk.clone(), connections.clone(), HandshakePool::new(8)));
    let address = here.address().unwrap().to_string();
    let peer = there.dial(&address, Some(identity.key()), KeepAlivePace::Busy, TIMEOUT).await.unwrap();
    assert!(is_answered(&peer).await);

    // A restarting or removed orchestrator has no records with which to identify callers.
    becomes(None);
    assert!(is_answered(&peer).await);
    becomes(Some(CallerRank::Member));
    assert!(is_answered(&peer).await);

    becomes(Some(CallerRank::Unauthenticated));
    let refused = peer.call(wire::Status {}, TIMEOUT).await.unwrap_err();
    assert_eq!(refused.code, Code::Denied, "{refused}");
    assert!(refused.message.contains("a newer keyset does not list it"), "{refused}");

    here.close().await;
    serving.await.unwrap();
    real.close().await;
}
