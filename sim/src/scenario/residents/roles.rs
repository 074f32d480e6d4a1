//! The scripted behaviour of the operator and the agents.

use std::time::Duration;

use actors::RunningNode;
use actors_client::{AgentDuties, AgentSettings, ClientProfile, agent};
use anyhow::{Context, ensure};
use protocol::record::{Codec, Domain, Payload, Subject, Version};

use super::{CLIENTS, Script};
use crate::{
    history::What,
    points::sometimes,
    scenario::stage::{Player, founding::found, person},
};

/// The agents' polling interval, a fallback for when no change is pushed.
const REFRESH: Duration = Duration::from_secs(20);

/// The operator: changes the domain whenever the script requests it.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", CLIENTS).await?;
    let subject = Subject::Domain(founded.domain.id);
    {
        let mut script = me.script();
        script.token = Some(token.parse()?);
        script.domain = Some(founded.domain.clone());
    }
    for change in 1_u8.. {
        me.until(|script| script.wanted >= u64::from(change)).await;
        let domain = Domain { codec: Codec::Zstd(1 + i32::from(change % 19)), ..founded.domain.clone() };
        me.retry(|| founded.operator.submit(vec![Payload::Domain(domain.clone())])).await.context("domain")?;
        let kept = me.retry(|| founded.operator.records(vec![subject])).await?;
        let version = kept.first().context("the domain is kept")?.version();
        let mut script = me.script();
        // The previous change may exist only on an offline orchestrator. Both changes then have the same version, and
        // all nodes pick the same winner.
        if version <= script.decided {
            sometimes("residents: a change is made where the last one has not arrived");
        }
        script.decided = version.max(script.decided);
        script.made = u64::from(change);
    }
    Ok(())
}

/// Runs an agent, and monitors the version of the domain that it follows.
pub async fn reside(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token.to_text(), &format!("resident {}", me.info.node)).await?;
    let (_, role) = agent(
        &me.env,
        AgentSettings {
            refresh_interval: REFRESH,
            duties: AgentDuties::None,
            restore_dir: None,
            local_listener: None,
            metrics: Default::default(),
        },
    )?;
    let _system = RunningNode::start(&me.env, vec![role]).await?;
    let domain = me.wait_for_value(|script| script.domain.clone()).await;
    let subject = Subject::Domain(domain.id);
    loop {
        let (profile, ..) = ClientProfile::load_enrolled(&*me.env.disk)?;
        if let Some(version) = profile.version_floors().get(&subject).copied() {
            check_version(&me, version)?;
        }
        me.pause().await;
    }
}

/// I1: the version that a client follows never decreases, even across reboots.
fn check_version(me: &Player<Script>, version: Version) -> anyhow::Result<()> {
    let mut script = me.script();
    let before = script.goes_by.insert(me.info.node, version);
    if before == Some(version) {
        return Ok(());
    }
    if before.is_some_and(|before| version.counter > before.counter + 1) {
        sometimes("residents: a client hears of the last of several changes");
    }
    let who = me.info.node.to_string();
    let policy = "domain".into();
    me.info.recorder.note(What::GoesBy { who, policy, version });
    ensure!(before < Some(version), "I1: {} went by version {before:?}, and goes by {version:?}", me.info.node);
    Ok(())
}
