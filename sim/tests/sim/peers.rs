//! Tests that an orchestrator distinguishes another orchestrator's address from that of an unknown peer.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use actors::RunningNode;
use actors_net::{IncomingConnections, PeerDialer, QuicEndpoint, identity::NodeIdentity, shared::SingleWriter};
use actors_orchestrator::OrchestratorSettings;
use control::records::RecordSet;
use protocol::{
    crypto::sign::Signer,
    ids::{ClusterId, EncryptionKey},
    record::{Keyset, Orchestrator, Payload, Record, Version},
    wire,
};
use sim::world::{Machine, Options, World};

const PORT: u16 = 7000;
const TIMEOUT: Duration = Duration::from_secs(5);

fn keyset(root: &Signer, number: u64, orchestrators: &[Orchestrator]) -> Record {
    let keyset = Keyset {
        name: "test".into(),
        admins: Vec::new(),
        orchestrators: orchestrators.to_vec(),
        founds: true,
        release_key: None,
        more: Default::default(),
    };
    Record::sign(root, ClusterId::of_root(&root.public()), Version::first(number), Payload::Keyset(keyset))
}

/// This decides who gets the connection slots that are reserved for orchestrators during a flood.
#[test]
fn address_counts_as_an_orchestrator_only_after_a_successful_call() {
    let mut world = World::new(1, Options::default()).unwrap();
    let callee = Arc::new(Mutex::new(None));
    let shared_callee = callee.clone();
    world.add_node(Machine::new("callee", [10, 0, 0, 1].into()), move |env, info| {
        let shared_callee = shared_callee.clone();
        async move {
            let own = SocketAddr::new(info.address, PORT);
            let _system =
                RunningNode::start(&env, vec![actors::orchestrator(&env, own, OrchestratorSettings::default())?.role])
                    .await?;
            *shared_callee.lock().unwrap() = Some((NodeIdentity::load_or_create(&*env.disk, &*env.rng)?.key(), own));
            std::future::pending().await
        }
    });
    world.add_node(Machine::new("caller", [10, 0, 0, 2].into()), move |env, _| {
        let callee = callee.clone();
        async move {
            env.clock.sleep(TIMEOUT).await;
            let (key, at) = callee.lock().unwrap().expect("it has started");
            let name = "callee".into();
            let sealing = EncryptionKey([0; 32]);
            let address = at.to_string();
            let other = Orchestrator { name, key, sealing, voter: 1, address, public: None, more: Default::default() };
            let root = Signer::from_seed(&[1; 32]);
            let mut records = RecordSet::new(ClusterId::of_root(&root.public()), root.public());
            records.insert(keyset(&root, 1, std::slice::from_ref(&other)));

            let identity = NodeIdentity::load_or_create(&*env.disk, &*env.rng)?;
            let endpoint = QuicEndpoint::bind(&env, &identity, ([0, 0, 0, 0], PORT).into(), false)?;
            let peers = PeerDialer::new(
                endpoint,
                SingleWriter::new(records),
                identity.node_id(),
                IncomingConnections::default(),
            );
            assert!(!peers.is_peer_address(at), "nobody was reached yet");
            peers.call(other.id(), wire::Hello { agent: "test".into() }, TIMEOUT).await?;
            assert!(peers.is_peer_address(at));
            assert!(!peers.is_peer_address(SocketAddr::new([10, 0, 0, 3].into(), PORT)), "nobody is there");
            Ok(())
        }
    });
    world.boot_all();
    assert!(world.run_until(Duration::from_secs(60), |world| !world.exits().is_empty()));
    assert!(world.panics().is_empty(), "{:?}", world.panics());
    assert_eq!(world.exits()[0].error, None);
}
