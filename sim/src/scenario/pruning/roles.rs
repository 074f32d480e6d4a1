//! The work of the admin, and of the people at the clients.

use std::time::Duration;

use actors_client::{Client, RetryPolicy, SnapshotReader as _};
use actors_operator::Operator;
use anyhow::{Context, ensure};
use env::files::{FileTime, Name};
use protocol::{
    ids::{ClientId, SnapshotId},
    record::Selector,
    replicated::{PruneAction, PruneOptions},
    wire,
};
use repo::ReadData;

use super::{CLIENTS, Script};
use crate::{
    kernel::rng::Stream,
    scenario::stage::{MayRetry, Player, admin, founding::found, person, tree},
};

const BACKUPS: i64 = 6;
/// The files of a client, and the contents that they can have.
const FILES: u8 = 6;
const POOL: u8 = 20;
/// The machine's own retention beside a job. It would keep only the newest snapshot.
const SHORT_RETENTION: [&str; 2] = ["keep_within=1s", "retention_holds=false"];

/// A number below `bound`.
fn draw(me: &Player<Script>, bound: u8) -> u8 {
    let [byte] = me.env.rng.array();
    byte % bound
}

/// The admin makes the cluster, and then forgets and prunes until the clients rest.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let operator = &founded.operator;
    let repository = founded.domain.repository;
    let token = founded.token(&me, "all", CLIENTS.len() as u32).await?;
    let job = me.script().job.clone();
    if !job.is_main() {
        let jobs = [(job.as_str(), &["schedule=manual", "keep_last=100"][..])];
        me.decide(|| admin::set_jobs(operator, &Selector::Cluster, &jobs)).await?;
        me.decide(|| admin::set_policy(operator, &Selector::Cluster, &SHORT_RETENTION)).await?;
    }

    me.script().token = Some(token);
    me.until(|script| !script.clients.is_empty()).await;
    while me.script().rested < CLIENTS.len() {
        let clients: Vec<ClientId> = me.script().clients.iter().copied().collect();
        for client in clients {
            forget_some(&me, operator, client).await?;
        }
        let options = PruneOptions { max_unused: draw(&me, 4) * 10, ..admin::THOROUGH };
        me.decide(|| operator.order_prune(repository, PruneAction::Run(options))).await?;
        if draw(&me, 5) == 0 {
            me.env.clock.sleep(Duration::from_millis(500) * u32::from(draw(&me, 20))).await;
            me.decide(|| operator.order_prune(repository, PruneAction::Disable)).await?;
        }
        admin::await_pruning(&me, operator, admin::is_idle).await?;
    }
    if !job.is_main() {
        give_up_job(&me, operator).await?;
    }
    admin::prune_everything(&me, operator, repository).await?;
    me.script().is_pruned = true;
    founded.operator.close().await;
    Ok(())
}

/// Renames or removes the job. Neither the machine's retention nor that of the new name may apply to its snapshots.
async fn give_up_job(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let renamed = [("dump", &["schedule=manual", "keep_within=1s"][..])];
    let jobs = if draw(me, 2) == 0 { &renamed[..] } else { &[] };
    me.decide(|| admin::set_jobs(operator, &Selector::Cluster, jobs)).await?;

    let clients: Vec<ClientId> = me.script().clients.iter().copied().collect();
    for client in clients {
        let review = me.retry(|| operator.review_snapshots(client, Some(Vec::new()))).await?;
        for snapshot in review.snapshots.items.iter().filter(|snapshot| snapshot.record.commit.complete) {
            let id = snapshot.record.id;
            let is_kept = snapshot.keep.as_ref().is_some_and(|reasons| !reasons.is_empty());
            ensure!(is_kept || me.script().forgotten.contains(&id), "I13: {id} expires because its job is gone");
        }
    }
    Ok(())
}

/// Forgets most snapshots of a client. That may include the parent of its running backup.
async fn forget_some(me: &Player<Script>, operator: &Operator, client: ClientId) -> anyhow::Result<()> {
    let choose = |snapshot: &wire::ReviewedSnapshot| {
        let mut script = me.script();
        let id = snapshot.record.id;
        // A job keeps some snapshots that retention could expire wrongly.
        let is_spared = !script.job.is_main() && snapshot.record.commit.sequence.is_multiple_of(2);
        snapshot.disposition.is_none()
            && !is_spared
            && draw(me, 3) > 0
            && !script.restoring.contains(&id)
            && script.forgotten.insert(id)
    };
    Ok(admin::forget_now(me, operator, client, choose).await?)
}

/// The person at a client changes files, backs up and restores, and verifies everything in the end.
pub async fn work(me: Player<Script>, name: &str) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, name).await?;
    let mut client = person::open(&me).await?;
    for round in 0..BACKUPS {
        change_files(&me, round)?;
        let snapshot = back_up(&me, &mut client).await?;
        let is_kept = {
            let mut script = me.script();

            round % 2 == 1 && !script.forgotten.contains(&snapshot) && script.restoring.insert(snapshot)
        };
        // A prune may begin or end between the backup and the restore.
        me.env.clock.sleep(Duration::from_secs(u64::from(draw(&me, 8)))).await;
        if is_kept {
            restore(&me, &mut client, snapshot).await?;
            me.script().restoring.remove(&snapshot);
        }
    }
    me.script().rested += 1;
    me.until(|script| script.is_pruned).await;
    while let Err(error) = verify(&me, &mut client).await {
        ensure!(error.may_retry(), "{error:#}");
        me.pause().await;
    }
    client.close().await?;
    me.script().done += 1;
    Ok(())
}

/// Gives some of the files other contents from the pool.
fn change_files(me: &Player<Script>, round: i64) -> anyhow::Result<()> {
    let directory = me.env.files.directory(tree::SOURCE.as_ref())?;
    for file in (0..FILES).filter(|_| round == 0 || draw(me, 2) == 0) {
        let which = draw(me, POOL);
        // Strangers share only the large ones.
        let mut content = vec![0; if which.is_multiple_of(4) { 140_000 } else { 6_000 }];
        Stream::new(u64::from(which), "pool", 0).fill(&mut content);
        tree::make(&*directory, "draft", &content, FileTime { secs: 1_700_000_000 + round, nanos: 7 })?;
        directory.rename(Name::new("draft")?, Name::new(&format!("f{file}"))?)?;
    }
    Ok(())
}

async fn back_up(me: &Player<Script>, client: &mut Client) -> anyhow::Result<SnapshotId> {
    let part_bytes = if draw(me, 3) == 0 { 20_000 } else { u64::MAX };
    let job = me.script().job.clone();
    let outcome = loop {
        let retry_policy = RetryPolicy { part_bytes, ..RetryPolicy::default() };
        match person::back_up_in_job(me, client, job.clone(), retry_policy).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => break done.context("backup")?,
        }
    };
    ensure!(outcome.problems.count == 0, "backup: {:?}", outcome.problems);
    ensure!(outcome.commit_facts.series.job() == job.id(), "the series lacks the marker of the job {job}");
    me.script().clients.insert(client.enrollment().client);
    Ok(outcome.snapshot_id)
}

async fn restore(me: &Player<Script>, client: &mut Client, id: SnapshotId) -> anyhow::Result<()> {
    let snapshots = me.retry(|| client.snapshots()).await?;
    let snapshot = snapshots.iter().find(|it| it.id == id).context("a snapshot that is not forgotten is listed")?;
    loop {
        match person::restore(me, client, snapshot, &format!("/during/{id}")).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => return done.context("restore during a prune"),
        }
    }
}

async fn verify(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let snapshots = client.snapshots().await?;
    ensure!(snapshots.iter().all(|it| !me.script().forgotten.contains(&it.id)), "a forgotten snapshot is listed");
    if !snapshots.is_empty() {
        person::verify(client, &snapshots, ReadData::All).await?;
    }
    let repository = person::repository(me, client).await?;
    let view = client.link().call(wire::GetView { repository }).await?;
    ensure!(view.suspects.is_empty(), "deleted objects count as damage: {:?}", view.suspects);
    Ok(())
}
