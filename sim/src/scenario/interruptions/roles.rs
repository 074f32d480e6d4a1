//! The scripted behaviour of the operator and the person at the client.

use std::{path::Path, time::Duration};

use actors_client::{Client, LockContention, RetryPolicy, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{Context, bail, ensure};
use repo::{BackupOutcome, ReadData, RepoError, RepoErrorKind};

use super::{BACKUPS, Restored, Script};
use crate::{
    points::sometimes,
    scenario::stage::{
        Player, Redacted,
        founding::found_with_token,
        person::{self, SETTLING},
        tree::{self, SOURCE, TARGET},
    },
};

/// The operator: makes the cluster and a token.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    if me.script().token.is_some() {
        return Ok(());
    }
    let token = found_with_token(&me).await?;
    me.script().token = Some(token);
    Ok(())
}

/// The client, on each boot: enrolls, backs up until there are enough complete snapshots, and restores them all.
pub async fn back_up(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "laptop").await?;
    me.env.clock.sleep(SETTLING).await;
    let mut last = false;
    while !last {
        if me.script().complete.len() >= BACKUPS {
            me.until(|script| script.calm).await;
            // I14: this one completes, whatever happened before.
            last = true;
        }
        work(&me)?;
        match Box::pin(back_up_once(&me)).await {
            Ok(outcome) => {
                me.note(format_args!("complete {} {:?}", outcome.snapshot_id, outcome.stats));
                ensure!(outcome.commit_facts.complete && outcome.problems.count == 0, "{:?}", outcome.problems);
                let mut script = me.script();
                let tree = script.tree()?;
                script.complete.push((outcome.snapshot_id.to_string(), Redacted(tree)));
            }
            // Retry, as a user would. `Denied` comes from tickets signed by orchestrators with wrong clocks.
            Err(error)
                if !last
                    && matches!(
                        error.kind,
                        RepoErrorKind::Retry
                            | RepoErrorKind::Denied
                            | RepoErrorKind::Fenced
                            | RepoErrorKind::Superseded
                    ) =>
            {
                me.note(format_args!("again, after {error:?}"));
                me.pause().await;
            }
            Err(error) => bail!("backup: {error:?}"),
        }
    }
    restore_all(&me).await?;
    me.script().done = true;
    Ok(())
}

/// Applies one day's edits to the tree, once for each complete snapshot.
fn work(me: &Player<Script>) -> anyhow::Result<()> {
    let mut script = me.script();
    if script.complete.len() > script.day {
        script.day = script.complete.len();
        tree::edit(&*me.env.files, script.day, &me.env.rng.array())?;
        let directory = me.env.files.directory(&Path::new(SOURCE).join("d1"))?;
        tree::touch_up(&*directory, "large", script.day as u64)?;
    }
    Ok(())
}

/// Runs one backup. In a third of the cases, a second one starts concurrently and waits or takes over.
async fn back_up_once(me: &Player<Script>) -> Result<BackupOutcome, RepoError> {
    let chance = |below: u8| me.env.rng.array::<1>()[0] % below;
    let part_bytes = [u64::MAX, 1 << 20, 3 << 20, 6 << 20][usize::from(chance(4))];
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    let backup = person::back_up(me, &mut client, retry_policy(part_bytes, LockContention::Refuse));
    if chance(3) > 0 {
        let done = backup.await;
        client.close().await?;
        return done;
    }
    let contention = if chance(2) == 0 { LockContention::Wait } else { LockContention::TakeOver };
    let second = async {
        me.env.clock.sleep(Duration::from_millis(u64::from(chance(200)) * 20)).await;
        let mut second = Client::open(&me.env, KeepAlivePace::Busy)?;
        let done = person::back_up(me, &mut second, retry_policy(part_bytes, contention)).await;
        second.close().await?;
        done
    };
    let (first, second) = tokio::join!(backup, second);
    client.close().await?;
    me.note(format_args!("{contention:?} at the same time: {:?}", first.as_ref().map(|done| done.snapshot_id)));
    match first {
        Err(error) if error.kind == RepoErrorKind::Superseded => {
            sometimes("interruptions: a backup makes way for another");
            me.script().superseded += 1;
            if contention == LockContention::Wait {
                return Err(RepoError::internal("nobody took over, and yet the backup says so"));
            }
        }
        Ok(first) => {
            if contention == LockContention::TakeOver {
                sometimes("interruptions: a backup completes although another took over");
            }
            let mut script = me.script();
            let tree = script.tree().unwrap_or_default();
            script.complete.push((first.snapshot_id.to_string(), Redacted(tree)));
        }
        Err(_) => {}
    }
    second
}

fn retry_policy(part_bytes: u64, contention: LockContention) -> RetryPolicy {
    RetryPolicy {
        lock_holder: "someone".into(),
        contention,
        timeout: Duration::from_secs(60),
        part_after: Duration::from_secs(20),
        part_bytes,
        ..RetryPolicy::default()
    }
}

/// Restores and verifies every snapshot. Faults have stopped, so nothing is retried.
async fn restore_all(me: &Player<Script>) -> anyhow::Result<()> {
    let mut client = Client::open(&me.env, KeepAlivePace::Busy)?;
    let snapshots = client.snapshots().await.context("snapshot list")?;
    let mut restored = Vec::new();
    for (number, snapshot) in snapshots.iter().enumerate() {
        let complete = snapshot.commit.complete;
        let at = format!("{TARGET}/{}-{number}", me.info.life);
        if !complete {
            sometimes("interruptions: a part is restored");
        }
        person::restore(me, &mut client, snapshot, &at).await.with_context(|| format!("restore {number}"))?;
        restored.push(Restored { snapshot: snapshot.id.to_string(), complete, at });
    }
    person::verify(&mut client, &snapshots, ReadData::Nothing).await?;
    client.close().await?;
    me.script().restored = restored;
    Ok(())
}
