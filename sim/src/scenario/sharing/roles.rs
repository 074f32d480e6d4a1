//! The scripted behaviour of the operator and the people at the two clients.

use actors_client::{Client, ClientProfile, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{Context, bail, ensure};
use probe::Limit;
use protocol::{
    limits,
    record::Trust,
    replicated::{Enrollment, View},
    wire,
};
use repo::{BackupOutcome, ReadData};

use super::{BACKUPS, Script, Seen};
use crate::{
    points::sometimes,
    scenario::stage::{
        MayRetry, Player,
        founding::found,
        liar,
        person::{self, SETTLING},
        tree,
    },
};

/// The operator: makes the cluster and a token for all.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", 3).await?;
    {
        let mut script = me.script();
        script.has_liar = founded.domain.trust == Trust::Untrusting;
        script.token = Some(token);
    }
    founded.operator.close().await;
    Ok(())
}

/// The dishonest member of an untrusting domain: claims the others' chunks before they upload them.
pub async fn lie(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let contents = {
        let script = me.script();
        (script.has_liar && !script.lied).then(|| script.shared.clone())
    };
    if let Some(contents) = contents {
        let hand = Box::pin(liar::lie(&me, &token, &contents)).await?;
        me.script().lied = true;
        let first = me.wait_for_value(|script| script.first).await;
        liar::pester(&me, &hand, first, |script| script.published).await;
        liar::is_found_out(&hand).await?;
        drop(hand);
        Box::pin(liar::backs_up_only_with_its_keeper_key(&me)).await?;
        me.script().found_out = true;
    }
    Ok(())
}

/// The first client: backs up a changing tree, waits for each backup to be published, and restores.
pub async fn come_first(me: Player<Script>) -> anyhow::Result<()> {
    me.until(|script| script.token.is_some() && (script.lied || !script.has_liar)).await;
    let mut client = join(&me, "first").await?;
    for day in 0..BACKUPS {
        if day > 0 {
            tree::edit(&*me.env.files, day, &[day as u8; 32])?;
        }
        let outcome = back_up(&me, &mut client).await?;
        me.script().stored += outcome.stats.bytes_stored;
        // Let each backup be published separately, as if they were days apart.
        while !survey(&me, &client).await?.own.is_empty() {
            me.pause().await;
        }
    }
    me.script().published = true;
    restore(&me, client).await
}

/// The second client: backs up the same files after the first, and checks the deduplication.
pub async fn come_second(me: Player<Script>) -> anyhow::Result<()> {
    let mut client = join(&me, "second").await?;
    me.until(|script| script.published).await;
    (1..BACKUPS).try_for_each(|day| tree::edit(&*me.env.files, day, &[day as u8; 32]))?;
    let outcome = back_up(&me, &mut client).await?;
    let stored = outcome.stats.bytes_stored;
    let (all, has_liar) = {
        let script = me.script();
        (script.stored, script.has_liar)
    };
    // An untrusting domain does not share small files.
    ensure!(has_liar || stored < all / 10, "{stored} bytes of {all} were stored twice: {:?}", outcome.stats);
    let view = loop {
        match survey(&me, &client).await? {
            view if view.own.is_empty() => break view,
            _ => me.pause().await,
        }
    };
    ensure!(view.shared.iter().any(|segment| !segment.private), "nothing is published for all");
    let (_, Enrollment { domain, .. }, welcome) = ClientProfile::load_enrolled(&*me.env.disk)?;
    let segments = view.shared.iter().map(|segment| segment.name).collect();
    let repository = person::repository(&me, &client).await?;
    me.script().seen = Some(Seen { repository, domain, index: welcome.index.clone(), segments });
    // A run is one segment here, unless this seed cuts runs into small ones.
    let is_cut = probe::limit(Limit::PublishedSegmentRows, usize::MAX) < usize::MAX;
    ensure!(is_cut || view.shared.len() <= 2 * limits::RUNS_PER_CLASS_MAX, "{} segments", view.shared.len());
    restore(&me, client).await
}

async fn join(me: &Player<Script>, name: &str) -> anyhow::Result<Client> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let (_, enrollment) = person::join(me, &token, name).await?;
    me.script().first.get_or_insert(enrollment.client);
    let client = Client::open(&me.env, KeepAlivePace::Busy)?;
    me.env.clock.sleep(SETTLING).await;
    Ok(client)
}

async fn back_up(me: &Player<Script>, client: &mut Client) -> anyhow::Result<BackupOutcome> {
    loop {
        match person::back_up(me, client, RetryPolicy::default()).await {
            Ok(outcome) => {
                ensure!(outcome.problems.count == 0, "backup: {:?}", outcome.problems);
                me.note(format_args!("snapshot {} {:?}", outcome.snapshot_id, outcome.stats));
                return Ok(outcome);
            }
            Err(error) if error.may_retry() => {
                sometimes("sharing: a backup fails, and is made again");
                me.pause().await;
            }
            Err(error) => bail!("backup: {error:?}"),
        }
    }
}

async fn survey(me: &Player<Script>, client: &Client) -> anyhow::Result<View> {
    let snapshots = me.retry(|| client.snapshots()).await.context("snapshot list")?;
    let repository = snapshots.first().context("a snapshot")?.repository;
    me.retry(|| client.link().call(wire::GetView { repository })).await.context("survey")
}

/// Restores the newest snapshot, and verifies all of them.
async fn restore(me: &Player<Script>, mut client: Client) -> anyhow::Result<()> {
    while let Err(error) = try_restore(me, &mut client).await {
        if !error.may_retry() {
            return Err(error);
        }
        sometimes("sharing: a restore fails, and goes on");
        me.pause().await;
    }
    client.close().await?;
    me.script().done += 1;
    Ok(())
}

async fn try_restore(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let snapshots = client.snapshots().await?;
    person::restore(me, client, snapshots.last().context("a snapshot")?, tree::TARGET).await?;
    person::verify(client, &snapshots, ReadData::All).await
}
