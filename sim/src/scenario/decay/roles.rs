//! The scripted behaviour of the operator and the clients.

use std::{collections::BTreeSet, time::Duration};

use actors_client::{Client, RetryPolicy};
use anyhow::{Context, ensure};
use protocol::{
    ids::RepositoryId,
    names::{ObjectKey, ObjectName},
    wire,
};

use super::Script;
use crate::scenario::stage::{
    MayRetry, Player,
    founding::found,
    person::{self, SETTLING},
    tree,
};

/// Backups before the disk fails.
const BACKUPS: usize = 3;
/// The maximum number of verify passes. Several may be needed, because a hanging object hides the objects below it.
const VERIFY_PASSES_MAX: u32 = 12;
/// The pause between attempts. An error that may be transient does not count as damage at once.
const BETWEEN: Duration = Duration::from_secs(60);
/// The number of times that a client polls the suspect set for the damage it reported.
const ASKS: u32 = 10;
/// The wait until a later job repeats an unconfirmed damage report, which it does not do within an hour.
const LATER: Duration = Duration::from_secs(3700);
const LATER_MAX: u32 = 2;

/// The operator: makes the cluster and a token.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    let founded = found(&me.env).await?;
    let token = founded.token(&me, "all", super::CLIENTS).await?;
    founded.operator.close().await;
    me.script().token = Some(token);
    Ok(())
}

/// A client: backs up, verifies after the damage, and backs up again.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    person::join(&me, &token, &person::name_of(&me)).await?;
    let mut client = person::open(&me).await?;
    for day in 0..BACKUPS {
        tree::edit(&*me.env.files, day, &me.env.rng.array())?;
        me.env.clock.sleep(SETTLING).await;
        while let Err(error) = person::back_up(&me, &mut client, RetryPolicy::default()).await {
            ensure!(error.may_retry(), "backup: {error}");
            me.pause().await;
        }
    }
    me.script().stored += 1;
    me.until(|script| script.is_broken).await;
    for polls in 1.. {
        // Back up only after a completed verify: otherwise the backup may reuse objects that vanished unnoticed (I15).
        let done = match find_damage(&me, &mut client).await {
            Ok(()) => person::back_up_and_restore(&me, &mut client).await,
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => break,
            Err(error) if polls == VERIFY_PASSES_MAX => return Err(error).context("I15: after many looks"),
            Err(error) => me.note(format_args!("{error:#}")),
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    me.script().repaired += 1;
    let bad = me.wait_for_value(|script| script.bad.clone()).await;
    let repository = person::repository(&me, &client).await?;
    for later in 0.. {
        if later > 0 {
            me.env.clock.sleep(LATER).await;
            let _ = find_damage(&me, &mut client).await;
        }
        let missed = unmarked_packs(&me, &client, repository, &bad).await?;
        if missed.is_empty() {
            break;
        }
        ensure!(later < LATER_MAX, "I15: what this machine found damaged, others still rely on: {missed:?}");
    }
    me.script().is_marked_suspect = true;
    client.close().await?;
    Ok(())
}

/// Verifies all snapshots, and records the damaged objects in the script.
async fn find_damage(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let damages = person::find_damage(client).await.context("not verified")?;
    me.note(format_args!("{} objects are damaged", damages.len()));
    me.script().found.extend(damages.iter().filter_map(|damage| damage.object.parse::<ObjectKey>().ok()));
    Ok(())
}

/// Waits for the orchestrators to mark these packs as suspect. Returns those that stay unmarked.
async fn unmarked_packs(
    me: &Player<Script>,
    client: &Client,
    repository: RepositoryId,
    packs: &BTreeSet<ObjectName>,
) -> anyhow::Result<BTreeSet<ObjectName>> {
    let mut missed = packs.clone();
    for _ in 0..ASKS {
        let view = me.retry(|| client.link().call(wire::GetView { repository })).await?;
        for suspect in &view.suspects {
            missed.remove(&suspect.name);
        }
        if missed.is_empty() {
            break;
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    Ok(missed)
}
