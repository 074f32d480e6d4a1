//! The scripted behaviour of the operator and the clients.

use std::{collections::BTreeSet, time::Duration};

use actors::client::{Client, RetryPolicy};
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
/// How often somebody has to look until all is well: what hangs hides what lies behind it.
const LOOKS_MAX: u32 = 12;
/// Between two of them. What may be a moment's trouble is not given up at once.
const BETWEEN: Duration = Duration::from_secs(60);
/// How often they are asked whether they judged what was found.
const ASKS: u32 = 10;
/// What was not heard is told again by a later job, but not within the hour.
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

/// A client: backs up, looks whether that is sound, and backs up again.
pub async fn work(me: Player<Script>) -> anyhow::Result<()> {
    let token = me.told(|script| script.token.clone()).await;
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
    for looks in 1.. {
        // Whatever it finds: the next backup shows what came of it. One that is made without a look may need what
        // vanished unseen (I15).
        let done = match look(&me, &mut client).await {
            Ok(()) => person::back_up_and_restore(&me, &mut client).await,
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => break,
            Err(error) if looks == LOOKS_MAX => return Err(error).context("I15: after many looks"),
            Err(error) => me.note(format_args!("{error:#}")),
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    me.script().mended += 1;
    let bad = me.told(|script| script.bad.clone()).await;
    let repository = person::repository(&me, &client).await?;
    for later in 0.. {
        if later > 0 {
            me.env.clock.sleep(LATER).await;
            let _ = look(&me, &mut client).await;
        }
        let missed = not_told(&me, &client, repository, &bad).await?;
        if missed.is_empty() {
            break;
        }
        ensure!(later < LATER_MAX, "I15: what this machine found damaged, others still rely on: {missed:?}");
    }
    me.script().is_told = true;
    client.close().await?;
    Ok(())
}

/// Verifies everything, and notes what it finds.
async fn look(me: &Player<Script>, client: &mut Client) -> anyhow::Result<()> {
    let damages = person::look(client).await.context("not verified")?;
    me.note(format_args!("{} objects are damaged", damages.len()));
    me.script().found.extend(damages.iter().filter_map(|damage| damage.object.parse::<ObjectKey>().ok()));
    Ok(())
}

/// Waits until the orchestrators tell everybody of these packs. Returns those of which they do not.
async fn not_told(
    me: &Player<Script>,
    client: &Client,
    repository: RepositoryId,
    packs: &BTreeSet<ObjectName>,
) -> anyhow::Result<BTreeSet<ObjectName>> {
    let mut missed = packs.clone();
    for _ in 0..ASKS {
        let view = me.persist(|| client.link().call(wire::GetView { repository })).await?;
        view.doubted.iter().for_each(|doubted| _ = missed.remove(&doubted.name));
        if missed.is_empty() {
            break;
        }
        me.env.clock.sleep(BETWEEN).await;
    }
    Ok(missed)
}
