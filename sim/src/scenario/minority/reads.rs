//! The reads of clients that accept the answers of an isolated orchestrator, as `nuthatch restore` does.

use actors_client::{Client, SnapshotReader as _};
use actors_net::KeepAlivePace;
use anyhow::{Context, ensure};
use protocol::{ids::SnapshotId, wire};

use super::{Script, Step};
use crate::scenario::stage::{ORCHESTRATORS, Player, founding::candidate, person};

fn open(me: &Player<Script>) -> anyhow::Result<Client> {
    let client = Client::open(&me.env, KeepAlivePace::Busy)?;
    client.link().accept_isolated();
    Ok(client)
}

/// Restores the islander's snapshot through the isolated orchestrator.
pub async fn restore_alone(me: &Player<Script>) -> anyhow::Result<()> {
    let mut client = open(me)?;
    let snapshots = me.retry(|| client.snapshots()).await.context("snapshot list of a minority")?;
    // The network may have healed meanwhile.
    let is_apart = me.script().step == Step::Apart;
    ensure!(client.is_isolated() || !is_apart, "a minority passes its list off as current");
    let listed: Vec<SnapshotId> = snapshots.iter().map(|snapshot| snapshot.id).collect();
    let acknowledged = me.script().acknowledged.get(&client.enrollment().client).cloned();
    ensure!(Some(&listed) == acknowledged.as_ref(), "a minority lists {listed:?}, and not {acknowledged:?}");
    ensure!(client.unlisted().is_empty(), "a complete list is said to lack {:?}", client.unlisted());

    let target = format!("/alone/{}", me.info.recorder.now_ms());
    let restored = person::restore(me, &mut client, snapshots.last().context("a snapshot")?, &target).await;
    let is_pruned = me.script().is_pruned;
    match restored {
        Ok(()) => me.script().restored_alone += 1,
        Err(error) if is_pruned => me.note(format_args!("a prune has overtaken the minority: {error:#}")),
        Err(error) => return Err(error.context("restore through a minority")),
    }
    Ok(client.close().await?)
}

/// Lists the bridge's snapshots, starting at the isolated orchestrator. `newest` is the one that it has just made.
pub async fn list_from_both_sides(me: &Player<Script>, newest: SnapshotId) -> anyhow::Result<()> {
    let client = open(me)?;
    let link = client.link();
    let alone = candidate(me.script().alone.context("somebody is alone")?).address;
    // A client that has seen a newer keyset refuses the isolated orchestrator (I1), and so starts at another.
    for _ in 0..ORCHESTRATORS {
        me.retry(|| link.call(wire::GetVersions {})).await?;
        let report = link.report();
        if report.connected.as_ref().is_some_and(|orchestrator| orchestrator.address == alone) {
            break;
        }
        link.fail_over(&report).await;
    }

    let snapshots = me.retry(|| client.snapshots()).await.context("snapshot list of both sides")?;
    let is_listed = snapshots.iter().any(|snapshot| snapshot.id == newest);
    if client.is_isolated() {
        // Lost packets can hide the majority. The client must then know what it misses.
        ensure!(is_listed || !client.unlisted().is_empty(), "snapshot {newest} is left out silently");
    } else {
        ensure!(is_listed, "a list that is said to be current lacks snapshot {newest}");
        me.script().found_quorum += 1;
    }
    Ok(client.close().await?)
}
