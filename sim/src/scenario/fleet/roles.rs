//! The scripted behaviour of admins and clients.

use std::time::Duration;

use actors::RunningNode;
use actors_client::{AgentDuties, AgentSettings, RestoreRequest, SnapshotReader as _, agent};
use actors_operator::{Operator, PolicyEdit};
use anyhow::{Context, anyhow, ensure};
use control::policy::FieldChange;
use protocol::{
    failure::Code,
    ids::Hash,
    record::{Channel, Layer, Matcher, Payload, Policy, PolicyIndex, Selector, Target, Task},
    replicated::{ClientReport, Run},
    wire,
};

use super::{ORDERED, SCHEDULED, Script, Step, jobs, seams};
use crate::{
    points::sometimes,
    scenario::stage::{Player, admin::set_policy, founding, person, tree},
};

const REFRESH: Duration = Duration::from_secs(10);
/// The lifetime of an order, which outlasts the scenario.
const WAITS: Duration = Duration::from_secs(86_400);

pub async fn orchestrate(mut me: Player<Script>) -> anyhow::Result<()> {
    seams::fit(&mut me);
    founding::orchestrate(me).await
}

/// The first admin: makes the cluster, changes the policies, and gives the orders.
#[allow(clippy::disallowed_methods, reason = "no person reads the preview of this policy change")]
pub async fn rule(me: Player<Script>) -> anyhow::Result<()> {
    let founded = founding::found(&me.env).await?;
    let operator = &founded.operator;
    let all = Selector::Cluster;
    let first = ["sources=/data", "schedule=manual", "retry=2s", "before+=before", "after+=after", "overdue=never"];
    me.decide(|| set_policy(operator, &all, &first)).await.context("policy set")?;
    let token = me.retry(|| founded.token(&me, "all", 2)).await?;
    *me.script().token = Some(token);
    let [scheduled, ordered] =
        [SCHEDULED, ORDERED].map(|node| me.wait_for_value(move |script| script.clients.get(&node).copied()));
    let scheduled = Selector::Client(scheduled.await);
    let ordered_id = ordered.await;
    let ordered = Selector::Client(ordered_id);
    me.decide(|| set_policy(operator, &scheduled, &["schedule=every 10s"])).await?;
    *me.script().home = Some(founded.home());
    while let Some(round) = next_round(&me, 0).await {
        add(&me, operator, format!("first-{round}")).await?;
        me.script().orders += 1;
        if let Err(failure) = operator.order_task(ordered.clone(), Task::BackUp, WAITS).await {
            me.note(format_args!("an order may not have been given: {failure}"));
        }
        me.script().made[0] = round;
    }

    let (_, policies) = me.retry(|| operator.policies()).await?;
    let said = control::policy::PolicyLayers { layers: policies.clone().into_iter().collect(), ..Default::default() }
        .resolve()
        .texts("exclude");
    {
        let script = me.script();
        ensure!(script.added.iter().all(|item| said.contains(item)), "I3: a change is gone: {script:?} and {said:?}");
        ensure!(
            script.refused.iter().all(|item| !said.contains(item)),
            "a change was refused, and made: {script:?} and {said:?}"
        );
    }
    withhold(&me, operator, &scheduled).await?;
    me.script().ruled = Some(Step::Withheld);

    me.until(|script| script.step == Step::Lying).await;
    me.decide(|| operator.amend_policies("", PolicyEdit::All(policies.clone()), None)).await.context("policy apply")?;
    me.decide(|| set_policy(operator, &scheduled, &["overdue=20s"])).await?;
    let matcher = Matcher { kinds: vec!["late".into()], ..Matcher::default() };
    let target =
        Target { name: "ops".into(), channel: Some(Channel::Command("tell".into())), matcher, ..Target::default() };
    me.retry(|| operator.submit(vec![Payload::Target(target.clone())])).await?;
    for step in [Step::Lying, Step::Honest, Step::Restoring] {
        me.until(|script| script.step >= step).await;
        me.script().ruled = Some(step);
    }

    me.until(|script| script.step == Step::Jobs).await;
    Box::pin(jobs::rule(&me, operator, ordered_id)).await?;
    me.script().ruled = Some(Step::Jobs);
    Ok(())
}

/// Submits a policy index with a missing entry: the client's policy, which could remove the `forbidden` hook.
async fn withhold(me: &Player<Script>, operator: &Operator, client: &Selector) -> anyhow::Result<()> {
    let mut layer = Layer::default();
    let changes = ["sources=/data", "schedule=every 5s", "before+=forbidden"].map(FieldChange::parse).into_iter();
    FieldChange::apply_all(
        &changes.collect::<Result<Vec<_>, _>>().map_err(|why| anyhow!(why))?,
        &mut layer,
        None,
        None,
    );
    let policy = Policy { salt: me.env.rng.array(), layer, more: Default::default() };
    let policies = [(Selector::Cluster, policy.hash()), (client.clone(), Hash(me.env.rng.array()))].into();
    let records =
        vec![Payload::Policy(policy), Payload::Policies(PolicyIndex { number: 1000, policies, ..Default::default() })];
    Ok(me.retry(|| operator.submit(records.clone())).await?)
}

/// The second admin changes the policies at the same moments.
pub async fn help(me: Player<Script>) -> anyhow::Result<()> {
    let operator = me.wait_for_value(|script| script.home.0.clone()).await.operator(&me.env)?;
    while let Some(round) = next_round(&me, 1).await {
        add(&me, &operator, format!("second-{round}")).await?;
        me.script().made[1] = round;
    }
    Ok(())
}

/// Waits for this admin's next round. Returns `None` once the rounds are over.
async fn next_round(me: &Player<Script>, admin: usize) -> Option<u32> {
    me.until(|script| script.wanted > script.made[admin] || script.step > Step::Trouble).await;
    let script = me.script();
    (script.step == Step::Trouble).then_some(script.wanted)
}

/// Tries once to add an exclude pattern to the cluster-wide policy, and records the outcome.
async fn add(me: &Player<Script>, operator: &Operator, item: String) -> anyhow::Result<()> {
    match set_policy(operator, &Selector::Cluster, &[&format!("exclude+={item}")]).await {
        Ok(()) => _ = me.script().added.insert(item),
        Err(failure) if failure.code == Code::Unavailable => {
            sometimes("fleet: a change of the policies is refused for want of a majority");
            me.script().refused.insert(item);
        }
        Err(failure) => ensure!(failure.code == Code::Retry, "policy set: {failure}"),
    }
    Ok(())
}

/// Starts the agent of an enrolled machine.
pub async fn start_agent(me: &Player<Script>) -> anyhow::Result<RunningNode> {
    let (_, role) = agent(
        &me.env,
        AgentSettings {
            refresh_interval: REFRESH,
            duties: AgentDuties::Schedule(None),
            restore_dir: None,
            local_listener: None,
            metrics: Default::default(),
        },
    )?;
    Ok(RunningNode::start(&me.env, vec![role]).await?)
}

/// Installs the simulated hooks and enrolls.
pub async fn join(me: &mut Player<Script>) -> anyhow::Result<()> {
    seams::fit(me);
    let token = me.wait_for_value(|script| script.token.0.clone()).await;
    let (_, enrollment) = person::join(me, &token, &me.info.node.to_string()).await?;
    me.script().clients.insert(me.info.node, enrollment.client);
    Ok(())
}

pub async fn reside(mut me: Player<Script>) -> anyhow::Result<()> {
    join(&mut me).await?;
    let system = start_agent(&me).await?;
    me.until(|script| script.step >= Step::Lying && me.info.node == SCHEDULED).await;
    system.stop().await;
    let client = person::open(&me).await?;
    while me.script().step == Step::Lying {
        let report =
            ClientReport { backup: Some(Run { at: me.env.clock.now(), ..Run::default() }), ..ClientReport::default() };
        me.retry(|| client.link().call(wire::RecordRuns { report: Box::new(report.clone()) })).await?;
        me.env.clock.sleep(Duration::from_secs(5)).await;
    }
    let system = start_agent(&me).await?;
    me.until(|script| script.step == Step::Restoring).await;
    system.stop().await;
    restore_newest(&me).await
}

/// Restores the newest scheduled backup.
pub async fn restore_newest(me: &Player<Script>) -> anyhow::Result<()> {
    let mut client = person::open(me).await?;
    let snapshot = me.retry(|| client.snapshots()).await?.pop().context("I14: the schedule has made no snapshot")?;
    let request = RestoreRequest {
        snapshot,
        path: None,
        target: tree::TARGET.into(),
        options: Default::default(),
        limits: Default::default(),
    };
    let restored = client.restore(request, Default::default(), Default::default()).await?;
    ensure!(restored.problems.count == 0, "I15: {:?}", restored.problems);
    me.script().step = Step::Checked;
    Ok(())
}
