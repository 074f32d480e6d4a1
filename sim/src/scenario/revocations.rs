//! A scenario in which a thief asks for new keys at an orchestrator that was cut off while the laptop's keys were revoked.
//!
//! The request waits there for a quorum. Check: once the partition ends, neither a recovery token from the laptop's disk
//! nor `separate` gives the thief keys that the revocation does not cover.

use std::time::Duration;

use actors_client::ClientRecovery;
use actors_operator::NewRecoveryToken;
use anyhow::{Context, ensure};
use protocol::{failure::Code, recovery_token::RecoveryToken};

use super::{
    Scenario,
    stage::{MayRetry, ORCHESTRATORS, Player, Redacted, Stage, founding, person},
    swarm::nodes,
};
use crate::{
    kernel::fault::{Fault, Node},
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "revocations",
    about: "a stolen laptop gets no new keys from an orchestrator that returns from a partition",
    options: |_| Options::default(),
    plan: |_| Vec::new(),
    panics: &[],
    play,
};

/// The time in which the other two orchestrators elect a leader.
const SETTLE: Duration = Duration::from_secs(8);
/// The longest time for which the thief asks before the partition ends.
const ASKING_MAX: Duration = Duration::from_secs(10);
const TOKEN_SECS: u64 = 3600;
const DEADLINE: Duration = Duration::from_secs(300);

/// How far the run has come.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Starting,
    Enrolled,
    Stolen,
    Partitioned,
    Revoked,
    Refused,
    Checked,
}

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    phase: Phase,
    /// Whether the thief runs `separate` instead of using the recovery token.
    separates: bool,
    token: Option<String>,
    recovery_token: Redacted<Option<RecoveryToken>>,
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stream = world.stream("revocations");
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.script().separates = stream.chance(500_000);
    stage.orchestrators();
    let admin = stage.person("admin", administer);
    let laptop = stage.person("laptop", steal);
    stage.world.boot_all();
    stage.wait("theft", |script| script.phase == Phase::Stolen)?;

    let isolated = Node(stream.below(ORCHESTRATORS.into()) as u32);
    let mut majority = nodes(0..ORCHESTRATORS);
    majority.retain(|node| *node != isolated);
    let mut links = vec![(isolated, admin)];
    for &node in &majority {
        links.extend([(isolated, node), (node, isolated), (laptop, node)]);
    }
    for &(from, to) in &links {
        stage.world.strike(Fault::Cut { from, to });
    }
    stage.pass_until(stage.world.now() + SETTLE)?;
    stage.script().phase = Phase::Partitioned;
    stage.wait("revocation", |script| script.phase == Phase::Revoked)?;

    let asking = Duration::from_millis(stream.below(ASKING_MAX.as_millis() as u64));
    stage.pass_until(stage.world.now() + asking)?;
    for &(from, to) in links.iter().filter(|(from, _)| *from != laptop) {
        stage.world.strike(Fault::Heal { from, to });
    }
    stage.wait("refusal", |script| script.phase == Phase::Checked)?;
    // The accidents that follow other scenarios need a client that works.
    stage.world.end();
    Ok(())
}

async fn administer(me: Player<Script>) -> anyhow::Result<()> {
    let founded = founding::found(&me.env).await?;
    let operator = &founded.operator;
    let token = founded.token(&me, "laptop", 1).await?;
    me.script().token = Some(token);

    me.until(|script| script.phase == Phase::Enrolled).await;
    founding::agree(&me, operator).await?;
    let client = me.decide(|| operator.clients()).await?.pop().context("the laptop is not listed")?;
    let expires = me.env.clock.now().plus_secs(TOKEN_SECS);
    let new_token = || NewRecoveryToken { name: "recover", client: &client, may_replace: true, expires };
    let token = me.decide(|| operator.add_recovery_token(new_token(), &founded.secrets)).await?;
    *me.script().recovery_token = Some(token);

    me.until(|script| script.phase == Phase::Partitioned).await;
    me.decide(|| operator.revoke_keys(&client.enrollment, "stolen")).await?;
    me.script().phase = Phase::Revoked;

    me.until(|script| script.phase == Phase::Refused).await;
    me.env.clock.sleep(ASKING_MAX + SETTLE).await;
    let clients = me.decide(|| operator.clients()).await?;
    ensure!(clients.len() == 1, "the revoked laptop has become a second client");
    ensure!(clients[0].enrollment.keys == client.enrollment.keys, "the revoked laptop has got new keys");
    me.script().phase = Phase::Checked;
    Ok(())
}

/// Enrolls the laptop, and asks for new keys once it is revoked.
async fn steal(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "laptop").await?;
    let mut client = person::open(&me).await?;
    while let Err(failure) = client.deposit_key_ring().await {
        ensure!(failure.may_retry(), "deposit: {failure}");
        me.pause().await;
    }
    me.script().phase = Phase::Enrolled;
    let token = me.wait_for_value(|script| script.recovery_token.0.clone()).await;

    let separates = me.script().separates;
    let answer = if separates {
        await_revocation(&me).await;
        client.separate("copy", "thief").await
    } else {
        let recovery = me.retry(|| Box::pin(ClientRecovery::of_this_machine(&me.env, &token))).await?;
        await_revocation(&me).await;
        Box::pin(recovery.replace_keys(&me.env, true, "thief")).await
    };
    let refusal = answer.err().context("the thief has got new keys")?;
    // The thief's program may give up before the partition ends.
    ensure!(matches!(refusal.code, Code::Denied | Code::Retry), "the thief was stopped by something else: {refusal}");
    me.note(format_args!("the thief is refused: {refusal}"));
    me.script().phase = Phase::Refused;
    Ok(())
}

async fn await_revocation(me: &Player<Script>) {
    me.script().phase = Phase::Stolen;
    me.until(|script| script.phase == Phase::Revoked).await;
}
