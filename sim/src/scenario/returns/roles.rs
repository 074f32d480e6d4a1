//! The scripted behaviour of the operator and the clients.

use std::{path::Path, time::Duration};

use actors_client::{RetryPolicy, SnapshotReader as _};
use actors_operator::Operator;
use anyhow::{Context, ensure};
use env::files::FileTime;
use protocol::{ids::SnapshotId, replicated::SnapshotRecord};

use super::{LAST_AT, RESTORER, Script, Step};
use crate::{
    kernel::fault::Node,
    scenario::stage::{
        Player,
        founding::{agree, candidate, found},
        person, tree,
    },
};

/// The time in which the returned or replacement orchestrator must catch up.
const WHOLE_WITHIN: Duration = Duration::from_secs(60);
/// The time in which a stale disk must be detected.
const RECOGNISED_WITHIN: Duration = Duration::from_secs(30);
/// The pause between a client's backups.
const BETWEEN: Duration = Duration::from_secs(2);

/// The operator: creates the cluster, replaces the failed orchestrator, and runs the final checks.
pub async fn operate(me: Player<Script>, lost: Node) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", super::CLIENTS).await?;
    let home = founded.home();
    founded.operator.close().await;
    {
        let mut script = me.script();
        script.home = Some(home.clone());
        script.token = Some(token);
    }
    let root = home.root();
    let operator = home.operator(&me.env)?;
    let step = me.wait_for_value(|script| (script.step != Step::Working).then_some(script.step)).await;
    if step == Step::Returned {
        recognise(&me, &operator, lost).await?;
        me.script().step = Step::Replacing;
    }
    let began = me.env.clock.monotonic();
    if step != Step::Whole {
        let newcomer = candidate(lost.0);
        let replaces = newcomer.name.clone();
        // The replacement cannot succeed until the machine is up with an empty disk.
        let given = loop {
            match operator.add_orchestrator(&newcomer, Some(&replaces), &root).await {
                Ok(changed) if changed.replaced.is_some() => break changed,
                _ => me.pause().await,
            }
        };
        me.note(format_args!("keyset {} gives {} its place", given.keyset, newcomer.name));
        me.retry(|| operator.await_roster_change()).await.context("orchestrator add --replace")?;
    }
    agree_at_work(&me, &operator).await?;
    let took = me.env.clock.monotonic() - began;
    me.note(format_args!("whole again after {took:?}"));
    ensure!(took < WHOLE_WITHIN, "whoever came back was whole after {took:?}");
    me.script().step = Step::Needed;
    me.until(|script| script.step == Step::Done).await;
    agree(&me, &operator).await?;
    check(&me, &operator).await?;
    operator.close().await;
    me.script().step = Step::Checked;
    Ok(())
}

/// Waits until the node with the stale disk reports that it has withdrawn from the cluster.
async fn recognise(me: &Player<Script>, operator: &Operator, lost: Node) -> anyhow::Result<()> {
    let give_up = me.env.clock.monotonic() + RECOGNISED_WITHIN;
    let name = candidate(lost.0).name;
    loop {
        let status = me.retry(|| operator.status()).await?;
        let (_, said) = status.iter().find(|(node, _)| node.name == name).context("it is in the roster")?;
        if let Err(failure) = said
            && failure.message.contains("empty data directory")
        {
            return Ok(());
        }
        ensure!(me.env.clock.monotonic() < give_up, "I3: an old disk was not recognised: {said:?}");
        me.pause().await;
    }
}

/// Waits until all orchestrators' applied indexes are close. They need not be equal, because the log keeps growing.
async fn agree_at_work(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let give_up = me.env.clock.monotonic() + WHOLE_WITHIN;
    loop {
        let status = me.retry(|| operator.status()).await?;
        let applied: Vec<u64> = status.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.applied)).collect();
        if applied.len() == status.len() && applied.iter().max() <= applied.iter().min().map(|low| low + 8).as_ref() {
            return Ok(());
        }
        ensure!(me.env.clock.monotonic() < give_up, "the orchestrators do not come to be in step: {applied:?}");
        me.pause().await;
    }
}

/// I3: all acknowledged enrollments and snapshots are listed.
async fn check(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let clients = me.retry(|| operator.clients()).await?;
    let acknowledged = me.script().acknowledged.clone();
    for (client, snapshots) in acknowledged {
        let known = clients.iter().any(|status| status.enrollment.client == client);
        ensure!(known, "I3: the enrollment of {client} was acknowledged and is gone");
        let from_ms = me.info.recorder.now_ms();
        let decided: Vec<SnapshotRecord> = me.retry(|| operator.snapshots(client)).await?;
        person::record_snapshots(me, from_ms, client, &decided);
        let decided: Vec<SnapshotId> = decided.iter().map(|snapshot| snapshot.id).collect();
        // One last backup may be committed but not yet acknowledged.
        let has_all_acknowledged = decided.starts_with(&snapshots) && decided.len() <= snapshots.len() + 1;
        ensure!(has_all_acknowledged, "I3: {client} was told of {snapshots:?}, and has {decided:?}");
    }
    Ok(())
}

/// A client: enrolls in its turn, and backs up until the scenario ends. Any error fails the run.
pub async fn work(me: Player<Script>, number: usize) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    // The last clients enroll after the orchestrator has returned.
    let after = if number >= LAST_AT { Step::Needed } else { Step::Working };
    me.until(|script| script.joined() == number && script.step >= after).await;
    let token = token.parse()?;
    let name = format!("c{number}");
    let asked = actors_client::enroll(&me.env, &token, &name);
    let enrolled = person::recorded_join(&me, &name, &token, asked).await.context("enroll")?;
    me.script().acknowledged.insert(enrolled.client, Vec::new());
    let mut client = person::open(&me).await?;
    for round in 0.. {
        if me.script().step >= Step::Done {
            break;
        }
        edit(&me, round)?;
        let outcome = person::back_up(&me, &mut client, RetryPolicy::default()).await;
        let outcome = outcome.with_context(|| format!("backup {round} of c{number}"))?;
        ensure!(outcome.problems.count == 0, "backup {round}: {:?}", outcome.problems);
        me.script().acknowledged.entry(enrolled.client).or_default().push(outcome.snapshot_id);
        me.env.clock.sleep(BETWEEN).await;
    }
    if number == RESTORER as usize {
        let snapshots = client.snapshots().await.context("snapshot list")?;
        for snapshot in [snapshots.first(), snapshots.last()].into_iter().flatten() {
            person::restore(&me, &mut client, snapshot, tree::TARGET).await?;
            me.script().restored += 1;
        }
    }
    client.close().await?;
    Ok(())
}

/// Adds one file to the source tree.
fn edit(me: &Player<Script>, round: i64) -> anyhow::Result<()> {
    let content = tree::page(&format!("round {round} of {}", me.info.node));
    let mtime = FileTime { secs: 1_700_000_000 + round, nanos: 7 };
    let directory = me.env.files.directory(Path::new(tree::SOURCE))?;
    Ok(tree::make(&*directory, &format!("round{round}"), &content, mtime)?)
}
