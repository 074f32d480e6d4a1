//! The scripted behaviour of each machine.

use std::{net::Ipv4Addr, time::Duration};

use actors_client::{Client, ClientProfile, enroll};
use actors_net::{KeepAlivePace, PeerConnection, QuicEndpoint, identity::NodeIdentity};
use actors_operator::Operator;
use anyhow::{Context, bail, ensure};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::{AttemptId, ClientId, ClusterId, SeriesId, Sha256},
    names::{ObjectName, ObjectPrefix},
    record::{Admin, Codec, Domain, Payload, Record, Revocation, Version},
    replicated::Lease,
    token::Token,
    wire,
};

use super::{BRIEF_SECS, CUT, RESTARTS, Script, TARDY_SECS, USES};
use crate::{
    history::{Outcome, What},
    points::sometimes,
    scenario::stage::{
        ORCHESTRATORS, Player,
        founding::{self, PORT, agree, found},
        person,
    },
};

/// The error context of a failed restart within one process.
pub const AGAIN: &str = "starting again in the same process";
/// The time for which a stopped system may keep its socket, while QUIC waits for an abandoned handshake.
const GOODBYE: Duration = Duration::from_secs(40);
/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(3);
/// After this time a revocation has reached everyone.
const GRACE: Duration = Duration::from_millis(2_500);

/// An orchestrator. Once faults stop, the first one shuts down and restarts in the same process, which checks that
/// shutdown releases all its resources.
pub async fn orchestrate(me: Player<Script>) -> anyhow::Result<()> {
    let mut system = founding::start(&me).await?;
    if me.info.node == RESTARTS {
        tokio::select! {
            () = system.until_ended() => return Ok(()),
            () = me.until(|script| script.calm) => {}
        }
        system.stop().await;
        // Closing connections to unresponsive peers keeps the socket open a little longer.
        let give_up = me.env.clock.monotonic() + GOODBYE;
        system = loop {
            match founding::start(&me).await {
                Err(_) if me.env.clock.monotonic() < give_up => me.pause().await,
                started => break started.context(AGAIN)?,
            }
        };
        me.script().restarted = true;
    }
    system.until_ended().await;
    Ok(())
}

/// The operator: creates the token, later revokes a client and an admin, and checks that the orchestrators agree.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    // The orchestrator's disk may be full. It reopens its databases once there is space, so retry.
    let is_awaited = |script: &Script| script.has_tardy && script.brief.is_none();
    let is_full = |error: &anyhow::Error| format!("{error:#}").contains("the database vault");
    let token = loop {
        match founded.token(&me, "race", USES).await {
            Err(error) if is_full(&error) => me.pause().await,
            made => break made?,
        }
    };
    while is_awaited(&me.script()) {
        match founded.brief_token(&me, "brief", BRIEF_SECS).await {
            Err(error) if is_full(&error) => me.pause().await,
            made => me.script().brief = Some(made?),
        }
    }
    me.script().token = Some(token);
    let operator = founded.operator;
    let root = Signer::from_seed(&founded.root_seed);

    me.until(|script| script.restarted && script.connected.len() >= USES as usize).await;
    let clients: Vec<ClientId> = operator.clients().await?.iter().map(|status| status.enrollment.client).collect();
    let joined = me.script().joined.clone();
    ensure!(clients.len() <= USES as usize, "I4: {} clients are enrolled by {USES} uses", clients.len());
    let lost = joined.keys().find(|client| !clients.contains(client));
    ensure!(lost.is_none(), "I3: the enrollment of {lost:?} was acknowledged and is gone");

    let (&id, _) = joined.first_key_value().context("someone has joined")?;
    let revocation = Payload::ClientRevocation(Revocation::new(id, "lost"));
    operator.submit(vec![revocation]).await.context("client revoke")?;
    me.info.recorder.note(What::Revoke { client: id.to_string(), outcome: Outcome::Done });
    me.script().revoked = Some(id);
    agree(&me, &operator).await?;
    let clients = operator.clients().await?;
    let revoked = clients.iter().filter(|status| status.revoked).map(|status| status.enrollment.client);
    let revoked: Vec<ClientId> = revoked.collect();
    ensure!(revoked == [id], "{revoked:?} are revoked, and {id} should be");
    remove_admin(&me, &operator, &root).await?;
    operator.close().await;
    me.script().agreed = true;
    Ok(())
}

/// A client: retries until it is enrolled or refused. If enrolled, it uses a lease and stays connected.
pub async fn join(me: Player<Script>) -> anyhow::Result<()> {
    let token: Token = me.wait_for_value(|script| script.token.clone()).await.parse()?;
    // Delay half of the clients, so that they enroll during the faults.
    let late: [u8; 1] = me.env.rng.array();
    if late[0].is_multiple_of(2) {
        me.env.clock.sleep(Duration::from_millis(30 * u64::from(late[0]))).await;
    }
    if !me.script().redeeming.insert(me.info.node) {
        sometimes("joins: a client loses its power in the middle of a redemption");
    }
    let name = format!("client {}", me.info.node);
    let asked = me.retry(|| enroll(&me.env, &token, &name));
    let enrolled = person::recorded_join(&me, &person::name_of(&me), &token, asked).await;
    me.script().redeeming.remove(&me.info.node);
    let enrollment = match enrolled {
        Ok(enrollment) => enrollment,
        Err(Failure { code: Code::Denied, .. }) => {
            let mut script = me.script();
            if script.revoked.is_some_and(|id| script.joined.get(&id) == Some(&me.info.node)) {
                // It was revoked before this boot.
                return Ok(());
            }
            script.refused.insert(me.info.node);
            script.done.insert(me.info.node);
            return Ok(());
        }
        Err(failure) => bail!("enroll: {failure}"),
    };
    me.script().joined.insert(enrollment.client, me.info.node);
    let client = person::open(&me).await?;
    use_lease(&me, &client).await?;
    client.close().await?;
    me.script().done.insert(me.info.node);

    me.until(|script| script.restarted).await;
    stay(&me, enrollment.client).await
}

/// A machine that tries to enroll with an expired token.
pub async fn come_late(me: Player<Script>) -> anyhow::Result<()> {
    let brief: Token = me.wait_for_value(|script| script.brief.clone()).await.parse()?;
    me.env.clock.sleep(Duration::from_secs(TARDY_SECS)).await;
    me.info.recorder.note(What::Void { token: brief.id().to_string(), outcome: Outcome::Done });
    let asked = me.retry(|| enroll(&me.env, &brief, "tardy"));
    match person::recorded_join(&me, "tardy", &brief, asked).await {
        Err(Failure { code: Code::Denied, message }) if message.contains("has expired") => {}
        other => bail!("I4: a token that had ended was answered with {other:?}"),
    }
    me.script().tardy_refused = true;
    Ok(())
}

/// I3: a lease that was acknowledged is still there after all power was lost.
async fn use_lease(me: &Player<Script>, client: &Client) -> anyhow::Result<()> {
    let repository = person::repository(me, client).await?;
    let attempt = AttemptId(me.env.rng.array());
    let grant = wire::Grant { repository, series: SeriesId([7; 16]), attempt, after: None };
    let lease: Lease = me.retry(|| client.link().call(grant.clone())).await.context("grant")?;
    let is_first = me.script().leased.is_none();
    if is_first {
        me.script().leased = Some(lease.clone());
        me.until(|script| script.blackout_over).await;
    }
    let key = ObjectPrefix::Pack(lease.domain).object(ObjectName { lease: lease.id, hash: Sha256([1; 32]) });
    let objects = vec![wire::PutRequest { key, len: 1 }];
    let mint = wire::MintPuts { lease: lease.id, repository, objects };
    me.retry(|| client.link().call(mint.clone())).await.context("I3: using the lease")?;
    let close = wire::Close { lease: lease.id };
    me.retry(|| client.link().call(close.clone())).await.context("close")?;
    Ok(())
}

/// Stays connected to every orchestrator until a client is revoked. The revoked client then tries to reconnect.
async fn stay(me: &Player<Script>, id: ClientId) -> anyhow::Result<()> {
    let (profile, ..) = ClientProfile::load_enrolled(&*me.env.disk)?;
    let endpoint = QuicEndpoint::bind(&me.env, &profile.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let mut peers = Vec::new();
    for number in 0..ORCHESTRATORS {
        peers.push(me.retry(|| knock(&endpoint, number)).await.context("connect")?);
    }
    me.script().connected.insert(id);
    if me.wait_for_value(|script| script.revoked).await != id {
        ensure!(peers.iter().all(PeerConnection::is_open), "a client that was not revoked was cut off");
        return Ok(());
    }
    while let Some(peer) = peers.iter().find(|peer| peer.is_open()) {
        used(me, id, peer.call(wire::Configure {}, TIMEOUT)).await.ok();
        me.pause().await;
    }
    me.script().cut = true;
    // Wait before reconnecting, to detect an orchestrator that readmits the client after a delay.
    me.env.clock.sleep(GRACE).await;
    for number in 0..ORCHESTRATORS {
        used(me, id, knock(&endpoint, number)).await.ok();
    }
    for number in 0..ORCHESTRATORS {
        match me.retry(|| knock(&endpoint, number)).await {
            Err(Failure { code: Code::Denied, .. }) => {}
            other => bail!("a revoked client came back: {other:?}"),
        }
    }
    me.script().stays_out = true;
    Ok(())
}

/// Checks that a removed admin is disconnected and cannot reconnect, and that its forged record is replaced.
async fn remove_admin(me: &Player<Script>, operator: &Operator, root: &Signer) -> anyhow::Result<()> {
    let identity = NodeIdentity::of_operator(me.env.rng.array());
    let admin = Admin::new("second", identity.key());
    me.retry(|| operator.add_admin(admin.clone(), root)).await.context("admin add")?;
    let endpoint = QuicEndpoint::bind(&me.env, &identity, (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let mut peers = Vec::new();
    for number in 0..ORCHESTRATORS {
        // One may not have heard of the new admin yet.
        peers.push(loop {
            match administer(&endpoint, number).await {
                Ok(peer) => break peer,
                Err(_) => me.pause().await,
            }
        });
    }
    let domain = misuse_key(me, operator, &identity.signer(), &peers[0]).await?;
    let except = [domain.subject()].into();
    let remove = || async { operator.plan_admin_removal(&admin).await?.remove(&except, root).await };
    me.retry(remove).await.context("admin remove")?;
    let removed_at = me.env.clock.monotonic();
    for peer in &peers {
        peer.connection().closed().await;
    }
    let took = me.env.clock.monotonic() - removed_at;
    ensure!(took < CUT, "an admin that was removed was connected for {took:?}");
    for number in 0..ORCHESTRATORS {
        match me.retry(|| administer(&endpoint, number)).await {
            Err(Failure { code: Code::Denied, .. }) => {}
            other => bail!("an admin that was removed came back: {other:?}"),
        }
    }
    endpoint.close().await;
    // Clients may have seen the thief's maximum counter, so the replacement needs an even higher version.
    let after = me.retry(|| operator.records(vec![domain.subject()])).await?;
    let after = after.first().context("I1: the domain is gone with the admin who had changed it")?;
    ensure!(after.payload() == domain.payload(), "I1: what a thief signed is in force: {after:?}");
    let last = Version { keyset: operator.trust().keyset_floor - 1, counter: u64::MAX };
    ensure!(after.version() > last, "I1: clients have seen {last}, and {} is in force", after.version());
    Ok(())
}

/// Uses a stolen admin key to sign an altered domain with the maximum version counter. Returns the original record.
async fn misuse_key(
    me: &Player<Script>,
    operator: &Operator,
    key: &Signer,
    peer: &PeerConnection,
) -> anyhow::Result<Record> {
    let records = me.retry(|| operator.records(Vec::new())).await?;
    let before = records.into_iter().find(|record| matches!(record.payload(), Payload::Domain(_)));
    let before = before.context("there is a domain")?;
    let Payload::Domain(domain) = before.payload().clone() else { bail!("it was looked for") };
    let last = Version { keyset: operator.trust().keyset_floor, counter: u64::MAX };
    let changed = Payload::Domain(Domain { name: "mine".into(), codec: Codec::Raw, ..domain });
    let record = Record::sign(key, ClusterId::of_root(&operator.trust().root), last, changed);
    let submit = wire::Submit { records: vec![record.signed().clone()] };
    me.retry(|| peer.call(submit.clone(), TIMEOUT)).await.context("a record of a thief")?;
    Ok(before)
}

/// Makes a client-only request and records it in the history.
async fn used<T>(
    me: &Player<Script>,
    client: ClientId,
    asked: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let what = |outcome| What::Use { client: client.to_string(), outcome };
    let asking = me.info.recorder.ask(what(Outcome::Unclear));
    let answer = asked.await;
    asking.finish(what(person::outcome(&answer)));
    answer
}

/// Connects to one orchestrator and makes an admin-only call.
async fn administer(endpoint: &QuicEndpoint, number: u32) -> Result<PeerConnection, Failure> {
    let peer = endpoint.dial(&format!("o{number}:{PORT}"), None, KeepAlivePace::Busy, TIMEOUT).await?;
    peer.call(wire::Status {}, TIMEOUT).await?;
    Ok(peer)
}

/// Connects to one orchestrator and makes a client-only call.
async fn knock(endpoint: &QuicEndpoint, number: u32) -> Result<PeerConnection, Failure> {
    let peer = endpoint.dial(&format!("o{number}:{PORT}"), None, KeepAlivePace::Busy, TIMEOUT).await?;
    peer.call(wire::Configure {}, TIMEOUT).await?;
    Ok(peer)
}
