//! Scenarios of rebuilds after pruning. All orchestrators are lost after a prune, often with every ledger backup that
//! knew of it. Index segments are lost too.
//!
//! Invariant: no purged snapshot returns, no backup relies on deleted data, and no prune deletes the data of a commit
//! that the rebuilt ledger does not know (I13). Every kept snapshot restores (I15).

use anyhow::ensure;
use protocol::{
    format::ledger::HEADS_PREFIX,
    ids::SnapshotId,
    replicated::{DispositionAction, PruneOptions},
};

use super::{
    director::{ADMIN, Director},
    members::Member,
    options, plan,
};
use crate::{
    env::store::Hold,
    history::What,
    kernel::fault::{Fault, Method},
    points::sometimes,
    scenario::{
        Scenario, rebuilds,
        stage::{
            ORCHESTRATORS,
            admin::{THOROUGH, is_idle},
            founding,
        },
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "prune-rebuilds",
    about: "the cluster is rebuilt from a ledger backup that is older than a prune, and index segments are lost",
    options,
    plan,
    panics: &[],
    play,
};

const LEDGER_BACKUPS: Hold = Hold { node: None, method: Method::Put, part: HEADS_PREFIX };

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut director = Director::found(world, &SCENARIO, None)?;
    let member = director.join()?;
    let [dead, moved, other] = director.fresh();
    director.back_up(member, &[dead])?;
    director.back_up(member, &[moved, other])?;
    let kept = director.back_up(member, &[moved])?.id;
    back_up_ledger(&mut director, member, kept)?;

    let mut unknown = None;
    if director.stream.chance(750_000) {
        director.hold(LEDGER_BACKUPS);
        if director.stream.chance(600_000) {
            // The rebuilt ledger will know neither this client nor its snapshot.
            let late = director.join()?;
            let contents = director.fresh::<1>();
            unknown = Some(director.back_up(late, &contents)?.id);
            director.revoke(late)?;
        }
    }
    director.forget_except(member, &[kept])?;
    if director.stream.chance(250_000) {
        sometimes("prune-rebuilds: the cluster is lost while a batch is open");
        director.prune_to_fence()?;
    } else {
        director.prune()?;
    }
    rebuild(&mut director)?;

    let snapshots = director.review(member)?.snapshots.items;
    let listed =
        snapshots.iter().filter(|it| it.disposition.is_none_or(|disposition| disposition.forgotten().is_none()));
    let listed: Vec<SnapshotId> = listed.map(|it| it.record.id).collect();
    ensure!(listed == [kept], "I15: the rebuilt cluster lists {listed:?}, and all but {kept} were purged");
    let made = director.back_up(member, &[dead, other])?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)?;
    director.restore(member, kept)?;

    director.forget_except(member, &[kept, made.id])?;
    if let Some(unknown) = unknown {
        let problem = director.try_prune(THOROUGH)?;
        ensure!(problem.is_some(), "I13: a prune has run although the ledger does not know snapshot {unknown}");
        director.stage.world.record(What::Forget { snapshot: unknown.to_string() });
    }
    let problem = director.try_prune(PruneOptions { ignore_unknown: unknown.is_some(), ..THOROUGH })?;
    ensure!(problem.is_none(), "I14: a prune has stopped after a rebuild: {problem:?}");

    // Only published segments know the pack into which the kept file was copied.
    director.lose_published_segments()?;
    director.back_up(member, &[dead])?;
    director.await_pruning(is_idle)?;
    director.restore(member, kept)?;
    director.conclude()
}

/// Pins a snapshot, which makes a ledger backup due, and waits for that backup.
fn back_up_ledger(director: &mut Director<'_>, member: Member, id: SnapshotId) -> anyhow::Result<()> {
    let seen = director.review(member)?;
    director.change_disposition(member, &seen, DispositionAction::Pin, id)?;
    let count = seen.snapshots.items.len() as u64;
    director.admin("waiting for a ledger backup", move |it| async move {
        while rebuilds::backed_up(&it.me, &it.operator).await?.is_none_or(|backup| backup.snapshots < count) {
            it.me.pause().await;
        }
        Ok(())
    })
}

/// Wipes all orchestrators, and rebuilds the cluster on them.
fn rebuild(director: &mut Director<'_>) -> anyhow::Result<()> {
    director.switch_off()?;
    director.stage.world.store().gate().discard(LEDGER_BACKUPS);
    for node in nodes(0..ORCHESTRATORS) {
        director.stage.world.strike(Fault::DiskWipe(node));
    }
    director.switch_on();
    let home = director.home.clone();
    let storage = founding::storage(director.domain.repository);
    let job = director.start(ADMIN, "cluster rebuild", move |me| async move {
        me.info.copies.forget_token();
        rebuilds::rebuild_until_done(&me, &home, &storage).await
    });
    director.home.trust = director.finish(job)?.trust;
    Ok(())
}
