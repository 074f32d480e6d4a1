//! Unauthenticated peers that begin handshakes with a machine and never continue them.
//!
//! They run on their own machine, which receives only QUIC `Retry` packets. They therefore pass address validation, but
//! never complete a handshake.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use actors_net::{KeepAlivePace, QuicEndpoint, identity::NodeIdentity, tasks::TaskGroup};

use super::{BootInfo, Machine, World};
use crate::kernel::fault::{Fault, Node};

/// The number of concurrent handshakes, which exceeds a simulated orchestrator's limit.
const HALVES: usize = 40;
/// The duration of each attempt, which matches an orchestrator's handshake timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    /// Floods a machine with handshakes for `lasts`, if it is listening.
    pub(super) fn besiege(&mut self, target: Node, lasts: Duration) {
        let Some(door) = self.kernel.network(|network| network.listen_address(target)) else { return };
        let number = self.slots.len() as u8;
        let address = IpAddr::V4(Ipv4Addr::new(10, 9, number, 1));
        let machine = Machine { restart_after: None, ..Machine::new(format!("siege{number}"), address) };
        let node = self.add_node(machine, move |env, info| siege(env, info, door, lasts));
        self.kernel.network(|network| network.deafen(node));
        self.strike(Fault::Boot(node));
    }
}

/// Runs the flood for `lasts`, on the first boot only.
async fn siege(env: env::Env, info: BootInfo, door: SocketAddr, lasts: Duration) -> anyhow::Result<()> {
    if info.life > 1 {
        return Ok(());
    }
    let identity = NodeIdentity::of_client(env.rng.array(), env.rng.array());
    let endpoint = QuicEndpoint::bind(&env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let tasks = TaskGroup::new();
    for _ in 0..HALVES {
        let endpoint = endpoint.clone();
        tasks.spawn(async move {
            loop {
                let _ = endpoint.dial(&door.to_string(), None, KeepAlivePace::Idle, TIMEOUT).await;
            }
        });
    }
    env.clock.sleep(lasts).await;
    Ok(())
}
