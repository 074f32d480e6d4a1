//! Unauthenticated peers that begin handshakes with a machine and never continue them.
//!
//! They sit at a machine of their own, which answers when it is asked whether it is there,
//! and hears nothing else: so none of its handshakes comes to an end.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use actors::{
    identity::Identity,
    net::{Endpoint, Pace},
    tasks::Tasks,
};

use super::{BootInfo, Machine, World};
use crate::kernel::fault::{Fault, Node};

/// How many are begun at a time: more than an orchestrator of the stage has places for.
const HALVES: usize = 40;
/// How long one is tried before the next begins: as long as an orchestrator waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    /// Lays siege to a machine for a while, if it listens.
    pub(super) fn besiege(&mut self, target: Node, lasts: Duration) {
        let Some(door) = self.kernel.network(|network| network.door(target)) else { return };
        let number = self.slots.len() as u8;
        let address = IpAddr::V4(Ipv4Addr::new(10, 9, number, 1));
        let machine = Machine { restart_after: None, ..Machine::new(format!("siege{number}"), address) };
        let node = self.add_node(machine, move |env, info| siege(env, info, door, lasts));
        self.kernel.network(|network| network.deafen(node));
        self.strike(Fault::Boot(node));
    }
}

/// Ends by itself, and does not begin again in another life.
async fn siege(env: env::Env, info: BootInfo, door: SocketAddr, lasts: Duration) -> anyhow::Result<()> {
    if info.life > 1 {
        return Ok(());
    }
    let identity = Identity::of_client(env.rng.array(), env.rng.array());
    let endpoint = Endpoint::bind(&env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let tasks = Tasks::new();
    for _ in 0..HALVES {
        let endpoint = endpoint.clone();
        tasks.spawn(async move {
            loop {
                let _ = endpoint.dial(&door.to_string(), None, Pace::Idle, TIMEOUT).await;
            }
        });
    }
    env.clock.sleep(lasts).await;
    Ok(())
}
