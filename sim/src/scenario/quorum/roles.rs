//! The scripted behaviour of each machine. Every job opens a new connection, as a command does.

use actors_client::{Client, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use actors_operator::ClusterRoster;
use anyhow::{Context, ensure};
use control::cluster_health::IssueFormatters;

use super::{Job, Said, Script};
use crate::{
    kernel::fault::Node,
    scenario::stage::{MayRetry, Player, founding, person},
};

/// Runs an orchestrator until the checker has it stop.
pub async fn orchestrate(me: Player<Script>) -> anyhow::Result<()> {
    let system = founding::start(&me).await?;
    me.until(|script| script.stopping == Some(me.info.node)).await;
    system.stop().await;
    me.script().stopping = None;
    Ok(())
}

async fn next_job(me: &Player<Script>, jobs: [Job; 2]) -> Job {
    me.wait_for_value(|script| script.job.filter(|job| jobs.contains(job))).await
}

/// Creates the cluster, and then asks for its status.
pub async fn administer(me: Player<Script>) -> anyhow::Result<()> {
    let orchestrators = me.script().orchestrators;
    let founded = founding::found_on(&me.env, orchestrators, None).await?;
    let token = founded.token(&me, "client", 1).await?;
    let home = founded.home();
    founded.operator.close().await;
    me.script().token = Some(token);

    loop {
        let job = next_job(&me, [Job::Status, Job::FindLeader]).await;
        let operator = home.operator(&me.env)?;
        let roster = if job == Job::Status {
            let survey = operator.survey(&IssueFormatters::PLAIN).await?;
            for issue in survey.issues.iter() {
                me.note(format_args!("status: {issue}"));
            }
            me.script().said = Said { works: survey.issues.can_commit(), may_lose_one: survey.may_lose_one() };
            survey.roster
        } else {
            operator.roster().await?
        };
        operator.close().await;

        let leader = leader(&roster)?;
        let mut script = me.script();
        script.leader = leader;
        script.job = None;
    }
}

fn leader(roster: &ClusterRoster) -> anyhow::Result<Option<(Node, u64)>> {
    let mut leaders = roster.statuses().filter(|(node, status)| status.leader == Some(node.voter));
    let Some((node, status)) = leaders.next() else { return Ok(None) };
    ensure!(leaders.next().is_none(), "I26: two orchestrators are called the leader");
    Ok(Some((Node(node.name.trim_start_matches('o').parse()?), status.term)))
}

/// Enrolls, and then backs up and restores.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "client").await?;
    loop {
        match next_job(&me, [Job::BackUp, Job::Restore]).await {
            Job::BackUp => back_up(&me).await?,
            _ => restore(&me).await?,
        }
        me.script().job = None;
    }
}

async fn back_up(me: &Player<Script>) -> anyhow::Result<()> {
    let mut client = person::open(me).await?;
    while let Err(error) = person::back_up(me, &mut client, RetryPolicy::default()).await {
        ensure!(error.may_retry(), "backup: {error}");
        me.pause().await;
    }
    Ok(client.close().await?)
}

/// The history checker compares the restored files with those of the backup.
async fn restore(me: &Player<Script>) -> anyhow::Result<()> {
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    client.link().accept_isolated();
    let snapshots = client.snapshots().await.context("snapshot list")?;
    let newest = snapshots.last().context("I26: an orchestrator knows no snapshot")?;
    person::restore(me, &mut client, newest, &format!("/restored/{}", me.info.recorder.now_ms())).await?;
    Ok(client.close().await?)
}
