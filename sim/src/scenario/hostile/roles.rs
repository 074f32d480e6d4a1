//! The scripted behaviour of each machine.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use actors_client::Client;
use actors_net::{KeepAlivePace, PeerConnection, QuicEndpoint, identity::NodeIdentity};
use actors_operator::Operator;
use anyhow::{Context, bail, ensure};
use protocol::{ids::NodeId, limits, wire};

use super::{Script, attack};
use crate::{
    points::sometimes,
    scenario::stage::{
        ORCHESTRATORS, Player,
        founding::{self, PORT, agree, found},
        person,
    },
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of attempts at an attack that the target interrupts.
const ATTACKS_MAX: usize = 3;
/// The time within which an idle connection notices that its peer has closed it.
const HEARSAY: Duration = Duration::from_secs(25);
/// The number of unauthenticated peers: usually a few, and on some seeds more than an orchestrator admits.
const STRANGERS_FEW: usize = 24;
const STRANGERS_MANY: usize = limits::UNAUTHENTICATED_PEERS_MAX + 20;

/// An orchestrator, which attacks the others if it boots while `taken_over` is set.
pub async fn orchestrate(me: Player<Script>) -> anyhow::Result<()> {
    if !me.script().taken_over {
        return founding::orchestrate(me).await;
    }
    let identity = NodeIdentity::load_or_create(&*me.env.disk, &*me.env.rng)?;
    // Run normally during the first attack, so that peers which call back get an answer.
    let system = founding::start(&me).await?;
    attack(&me, &identity, None).await?;
    system.stop().await;
    let own = SocketAddr::from((me.info.address, PORT));
    attack(&me, &identity, Some(own)).await?;
    me.script().attacked = true;
    std::future::pending().await
}

/// Sends each other orchestrator malformed messages if `from` is given, and impersonates others if not.
async fn attack(me: &Player<Script>, identity: &NodeIdentity, from: Option<SocketAddr>) -> anyhow::Result<()> {
    let endpoint = QuicEndpoint::bind(&me.env, identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    for other in 0..me.info.node.0 {
        for _ in 0..ATTACKS_MAX {
            let peer = dial(me, &endpoint, other, KeepAlivePace::Busy).await;
            let done = match from {
                Some(own) => attack::as_orchestrator(&me.env, &peer, own).await,
                None => attack::for_others(&peer, identity).await,
            };
            if let Err(error) = &done {
                me.note(format_args!("attack: {error:#}"));
            }
            // The target may legitimately close the connection, so retry after an error.
            if done.is_ok() {
                break;
            }
        }
    }
    endpoint.close().await;
    Ok(())
}

/// The operator: makes a token before the attack and one after it.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    me.until(|script| script.tried).await;
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "one", 1).await?;
    me.until(|script| script.flooded).await;
    me.script().token = Some(token);
    me.until(|script| script.attacked).await;
    founded.token(&me, "one", 1).await.context("after the attack")?;
    let operator = founded.operator;
    let clients = me.retry(|| operator.clients()).await.context("client list")?;
    ensure!(clients.iter().any(|status| status.enrollment.name == "client"), "the client is gone");
    see_each_other(&me, &operator).await?;
    me.script().decided = true;
    me.until(|script| !script.taken_over).await;
    agree(&me, &operator).await?;
    operator.close().await;
    me.script().agreed = true;
    Ok(())
}

/// Waits until the two orchestrators that were attacked gossip again.
async fn see_each_other(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let give_up = me.env.clock.monotonic() + Duration::from_secs(30);
    loop {
        let status = operator.status().await?;
        let honest: Vec<NodeId> = status.iter().take(2).map(|(orchestrator, _)| orchestrator.id()).collect();
        let sees_all = |status: &wire::NodeStatus| {
            status.peers.iter().filter(|peer| honest.contains(&peer.node)).all(|peer| peer.alive)
        };
        if status.iter().take(2).all(|(_, status)| status.as_ref().is_ok_and(sees_all)) {
            return Ok(());
        }
        ensure!(me.env.clock.monotonic() < give_up, "gossip did not come back: {status:?}");
        me.pause().await;
    }
}

/// Tries to adopt each orchestrator, then holds unauthenticated connections to the first, each with its own key.
pub async fn flood(me: Player<Script>) -> anyhow::Result<()> {
    for number in 0..ORCHESTRATORS {
        let endpoint = stranger(&me)?;
        loop {
            let peer = dial(&me, &endpoint, number, KeepAlivePace::Busy).await;
            match attack::as_owner(&me.env, &peer).await {
                Ok(true) => break sometimes("hostile: a stranger wants to adopt a node before its owner"),
                Ok(false) => bail!("I1: o{number} is adopted by somebody without its code"),
                Err(_) => me.pause().await,
            }
        }
        endpoint.close().await;
    }
    me.script().tried = true;
    while !is_up(&me).await {
        me.pause().await;
    }
    let mut crowd: Vec<(QuicEndpoint, PeerConnection)> = Vec::new();
    let mut halves = Vec::new();
    let [dice] = me.env.rng.array();
    let strangers = if dice % 8 == 0 { STRANGERS_MANY } else { STRANGERS_FEW };
    for _ in 0..strangers {
        let endpoint = stranger(&me)?;
        let peer = dial(&me, &endpoint, 0, KeepAlivePace::Idle).await;
        halves.extend(attack::as_stranger(&me.env, &peer).await.unwrap_or_default());
        crowd.push((endpoint, peer));
    }
    // Rejected peers may not know it yet: the close packet can be lost, and idle peers rarely send keep-alives.
    me.env.clock.sleep(HEARSAY).await;
    let welcome = crowd.iter().filter(|(_, peer)| peer.is_open()).count();
    ensure!(welcome <= limits::UNAUTHENTICATED_PEERS_MAX, "{welcome} strangers are let in");
    ensure!(
        welcome >= strangers.min(limits::UNAUTHENTICATED_PEERS_MAX) - 5,
        "strangers are turned away though there is room: {welcome}"
    );
    if welcome < strangers {
        sometimes("hostile: strangers are turned away");
    }
    me.script().flooded = true;
    me.until(|script| script.joined).await;
    Ok(())
}

fn stranger(me: &Player<Script>) -> anyhow::Result<QuicEndpoint> {
    let identity = NodeIdentity::of_client(me.env.rng.array(), me.env.rng.array());
    Ok(QuicEndpoint::bind(&me.env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?)
}

/// Whether the first orchestrator belongs to a cluster.
async fn is_up(me: &Player<Script>) -> bool {
    let Ok(endpoint) = stranger(me) else { return false };
    let peer = dial(me, &endpoint, 0, KeepAlivePace::Busy).await;
    let welcome = peer.call(wire::Hello { agent: "stranger".into() }, TIMEOUT).await;
    endpoint.close().await;
    welcome.is_ok_and(|welcome| welcome.keyset.is_some())
}

/// A client that enrolls during the flood.
pub async fn join(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone().filter(|_| script.open)).await;
    person::join(&me, &token, "client").await?;
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    client.refresh_configuration().await.context("configure")?;
    me.script().joined = true;
    me.until(|script| script.agreed).await;
    person::back_up_and_restore(&me, &mut client).await?;
    client.close().await?;
    me.script().restored = true;
    Ok(())
}

/// Dials until it works.
async fn dial(me: &Player<Script>, endpoint: &QuicEndpoint, number: u32, pace: KeepAlivePace) -> PeerConnection {
    loop {
        match endpoint.dial(&format!("o{number}:{PORT}"), None, pace, TIMEOUT).await {
            Ok(peer) => return peer,
            Err(_) => me.pause().await,
        }
    }
}
