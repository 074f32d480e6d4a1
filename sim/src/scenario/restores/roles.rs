//! The scripted behaviour of the operator and the person at the client.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use actors_client::{Client, ResourceLimits, RestoreRequest, RetryPolicy, SnapshotReader as _};
use anyhow::Context;
use env::files::{FileTime, Kind, Name};
use protocol::replicated::SnapshotRecord;
use repo::{CancellationToken, FileProblems, OverwritePolicy, PathProblem, RestoreOptions, RunProgress};

use super::Script;
use crate::{
    kernel::rng::Stream,
    scenario::stage::{
        MayRetry, Player, Redacted,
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

/// The client: makes two snapshots, and restores the second over the first. It resumes after a reboot.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, "laptop").await?;
    let mut client = person::open(&me).await?;
    if me.script().made.is_empty() {
        me.env.clock.sleep(SETTLING).await;
        back_up(&me, &mut client).await?;
    }
    if !me.script().restored {
        let first = snapshots(&me, &client).await?.into_iter().next().context("a snapshot")?;
        restore(&me, &mut client, &first).await?;
        me.script().restored = true;
    }
    if me.script().made.len() == 1 {
        edit_in_place(&me)?;
        me.env.clock.sleep(SETTLING).await;
        back_up(&me, &mut client).await?;
    }
    me.until(|script| script.rotten).await;
    let last = snapshots(&me, &client).await?.into_iter().last().context("a snapshot")?;
    let problems = restore(&me, &mut client, &last).await?;
    client.close().await?;
    let below = format!("{TARGET}{SOURCE}");
    let relative_path =
        |problem: &PathProblem| Path::new(&problem.path).strip_prefix(&below).unwrap_or(Path::new("")).to_owned();
    me.script().reported = Some(problems.listed.iter().map(relative_path).collect());
    Ok(())
}

async fn back_up(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let outcome = loop {
        match person::back_up(me, client, RetryPolicy::default()).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => break done.context("backup")?,
        }
    };
    let mut script = me.script();
    let tree = script.files.as_ref().context("files")?.entries(SOURCE)?;
    script.made.push((outcome.snapshot_id.to_string(), Redacted(tree)));
    Ok(())
}

async fn snapshots(me: &Player<Script>, client: &Client) -> anyhow::Result<Vec<SnapshotRecord>> {
    me.retry(|| client.snapshots()).await.context("snapshot list")
}

/// Restores over the existing files, and returns the reported problems.
async fn restore(me: &Player<Script>, client: &mut Client, snapshot: &SnapshotRecord) -> anyhow::Result<FileProblems> {
    loop {
        let request = RestoreRequest {
            snapshot: snapshot.clone(),
            path: None,
            target: PathBuf::from(TARGET),
            options: RestoreOptions { overwrite: OverwritePolicy::Always, ..RestoreOptions::default() },
            limits: ResourceLimits { memory_bytes: 32 << 20, transfers: Some(4), download: None },
        };
        match client.restore(request, Arc::new(RunProgress::default()), CancellationToken::new()).await {
            Err(error) if error.may_retry() => me.pause().await,
            done => return Ok(done.context("restore")?.problems),
        }
    }
}

/// Gives every third file and the sparse image new content of the same length, and a new mtime.
fn edit_in_place(me: &Player<Script>) -> anyhow::Result<()> {
    let entries = me.script().files.as_ref().context("files")?.entries(SOURCE)?;
    let salt: [u8; 8] = me.env.rng.array();
    let contents =
        entries.into_iter().filter(|(_, entry)| entry.metadata.kind == Kind::File && entry.metadata.links == 1);
    let contents = contents.filter(|(path, _)| path != Path::new(tree::IMAGE));
    let salted = contents.step_by(3).map(|(path, entry)| {
        let content = entry.content.iter().zip(salt.iter().cycle()).map(|(byte, salt)| byte ^ salt).collect();
        (path, content)
    });
    let mut stream = Stream::new(u64::from_le_bytes(salt), "image", 0);
    let image = (PathBuf::from(tree::IMAGE), tree::image(&mut stream, true));
    for (path, content) in salted.chain([image]) {
        let path = Path::new(SOURCE).join(path);
        let (directory, name) = me.env.files.open_parent(&path)?;
        tree::make(&*directory, "new", &content, FileTime { secs: 1_750_000_000, nanos: 1 })?;
        directory.rename(Name::new("new")?, name)?;
    }
    Ok(())
}
