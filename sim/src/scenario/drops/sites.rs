//! Episodes in which the cluster continues from an old state: the orchestrators' old disks, or a copy that was away.

use anyhow::{Context, ensure};
use protocol::replicated::PruneOptions;

use super::{
    checks::{self, AGE_DAYS},
    series,
};
use crate::{
    env::store::Hold,
    history::What,
    kernel::fault::{Fault, Method, Node},
    points::sometimes,
    scenario::{
        copies::{MAIN, ROUND, USB},
        pruning::directed::{director::Director, members::Member},
        stage::{
            ORCHESTRATORS,
            admin::{THOROUGH, is_idle},
        },
        swarm::nodes,
    },
};

const ORCHESTRATOR: Node = Node(0);

/// The old ledger has a floor and records that are due. A backup that it does not know must still stop its prunes.
///
/// Several orchestrators go back together, because a single one would notice it and refuse all work.
pub fn orchestrators_have_old_disks(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    series::keep_only_last(director)?;
    series::back_up(director, member, 4)?;
    series::purge_now(director, member)?;
    director.skip_days(AGE_DAYS)?;
    series::back_up(director, member, 2)?;
    ensure!(series::purge_now(director, member)? > 0, "I14: a prune has dropped none of the records that are due");

    director.switch_off()?;
    let mut images = Vec::new();
    for node in nodes(0..ORCHESTRATORS) {
        images.push((node, director.stage.world.disk(node).context("a machine has a disk")?.image()));
    }
    director.switch_on();
    let lost = series::back_up(director, member, 1)?;
    director.switch_off()?;
    for (node, image) in &images {
        director.stage.world.disk(*node).context("a machine has a disk")?.roll_back(image);
    }
    director.skip_days(AGE_DAYS + 1)?;
    // The leases of these backups may be lower than the lost one's, the same or higher.
    let later = director.stream.below(3) as usize;
    if later > 0 {
        series::back_up(director, member, later)?;
    }

    let stopped = checks::try_prune(director, member, THOROUGH)?;
    ensure!(stopped.problem.is_some(), "I23: a prune has run although the ledger has lost snapshot {}", lost.id);
    ensure!(stopped.dropped == 0, "I23: a prune has dropped records although the storage has an unknown commit");
    director.stage.world.record(What::Forget { snapshot: lost.id.to_string() });
    let forced = checks::try_prune(director, member, PruneOptions { ignore_unknown: true, ..THOROUGH })?;
    ensure!(forced.problem.is_none(), "I14: a prune with --ignore-unknown has stopped: {:?}", forced.problem);
    ensure!(forced.dropped > 0, "I14: a prune has dropped none of the records that are due");
    Ok(())
}

/// The newest snapshot on a disk expires and is purged while the disk is away. A cluster that is rebuilt from the disk
/// must list it again, also from a ledger backup that was written after a drop.
pub fn rebuild_from_old_copy(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    series::keep_only_last(director)?;
    let copied = series::back_up(director, member, 4)?;
    series::purge_now(director, member)?;
    director.add_disk(USB)?;
    let lost = series::back_up(director, member, 3)?;
    series::purge_after_grace(director, member)?;
    director.skip_days(2 * AGE_DAYS)?;
    checks::prune_and_expect_drop(director, member)?;

    let uploads = Hold { node: None, method: Method::Put, part: "usb.example*/pack/" };
    director.hold(uploads);
    if director.stream.chance(750_000) {
        // This round writes the ledger backup, and none of the data.
        director.plug_in(USB);
        director.request_run(USB, ROUND)?;
        director.await_held(uploads)?;
        director.pass(2)?;
    }
    director.switch_off()?;
    director.switch_off()?;
    director.stage.world.store().gate().discard(uploads);
    director.stage.world.strike(Fault::DiskWipe(ORCHESTRATOR));
    director.stage.world.record(What::Forget { snapshot: lost.id.to_string() });
    director.unplug(MAIN);
    director.plug_in(USB);
    director.rebuild_from(USB)?;

    if director.review(member)?.snapshots.items.iter().any(|snapshot| snapshot.record.id == lost.id) {
        sometimes("drops: a cluster is rebuilt from a ledger that has dropped records");
    }
    let listed = director.listed(member)?;
    ensure!(listed == [copied.id], "I23: the rebuilt cluster lists {listed:?}, and the disk has {}", copied.id);
    director.await_pruning(is_idle)?;
    director.restore(member, copied.id)?;
    series::back_up(director, member, 1)?;
    checks::prune(director, member)?;
    director.restore_from_each(&[USB])
}
