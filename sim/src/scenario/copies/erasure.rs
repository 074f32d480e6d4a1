//! Erasures beside a twin that erases nothing, and erasures during which a location is lost. Each seed plays one.
//!
//! Invariant: retention and holds treat a replacement as the twin's snapshot. Whichever location survives, the cluster
//! restores each snapshot or its replacement from it (I27).

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use protocol::{
    ids::SnapshotId,
    record::Selector,
    replicated::{DispositionAction, PruneOptions},
    time::UnixMillis,
};

use super::{
    Director, MAIN, Member, OFFSITE, cluster_size,
    commands::{ROUND, SWEEP},
    found,
};
use crate::{
    env::store::Outage,
    history::What,
    kernel::fault::Fault,
    points::sometimes,
    scenario::{
        Scenario,
        pruning::directed::{
            director::Episode,
            members::SMALL,
            options, plan,
            rewrites::{Originals, start_rewrite},
        },
        stage::admin::{THOROUGH, is_idle},
        swarm::nodes,
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "erasure",
    about: "an erasure changes no verdict of retention, and loses no snapshot with a location at any of its steps",
    options,
    plan,
    panics: &[],
    play,
};

const EPISODES: &[(&str, Episode)] = &[
    ("a twin erases nothing", twin_erases_nothing),
    ("the copy is promoted", copy_is_promoted),
    ("the cluster is rebuilt from the copy", cluster_is_rebuilt_from_copy),
    ("the cluster is rebuilt from the primary", cluster_is_rebuilt_from_primary),
];

/// The files of the twins, which are enough for a hold.
const FILES: usize = 24;

/// The steps of an erasure after the rewrite, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Forget,
    Round,
    Purge,
    Prune,
    Sweep,
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let size = cluster_size(world);
    let (mut director, member) = found(world, &SCENARIO, size)?;
    director.play(member, EPISODES, 1)
}

/// Both machines back up the same files, before and after one of them has erased a file that both have deleted.
fn twin_erases_nothing(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let twin = director.join()?;
    let keep_last = 1 + director.stream.below(3);
    director.set_policy(Selector::Cluster, format!("keep_last={keep_last}"))?;
    let mut files = director.fresh::<FILES>().map(|content| content | SMALL).to_vec();
    // The larger secret is a third of the data.
    let secret = director.fresh::<1>()[0] | director.draw(&[SMALL, 0])?;
    for _ in 0..3 {
        let contents = [files.as_slice(), &[secret]].concat();
        [member, twin].into_iter().try_for_each(|machine| director.back_up(machine, &contents).map(drop))?;
    }
    if director.stream.chance(500_000) {
        for machine in [member, twin] {
            let oldest = director.review(machine)?.snapshots.items[0].record.id;
            let seen = director.review(machine)?;
            director.change_disposition(machine, &seen, DispositionAction::Undelete, oldest)?;
        }
    }

    let pairs = rewrite(director, member, secret)?;
    link(director, member, &pairs)?;
    if director.stream.chance(700_000) {
        forget(director, member, DispositionAction::ForgetNow, &pairs)?;
        director.prune()?;
    }
    for _ in 0..3 {
        compare_verdicts(director, member, twin)?;
        let replaced = director.draw(&[0, 1, FILES * 2 / 5, FILES])?.min(files.len());
        for file in &mut files[..replaced] {
            *file = director.fresh::<1>()[0] | SMALL;
        }
        if director.stream.chance(150_000) {
            files.truncate(files.len().div_ceil(4));
        }
        [member, twin].into_iter().try_for_each(|machine| director.back_up(machine, &files).map(drop))?;
    }
    compare_verdicts(director, member, twin)
}

/// Fails unless retention gives the same reasons for the backups of both machines, in the order of their times.
fn compare_verdicts(director: &mut Director<'_>, member: Member, twin: Member) -> anyhow::Result<()> {
    let erased = verdicts(director, member)?;
    let expected = verdicts(director, twin)?;
    ensure!(erased == expected, "after an erasure, retention says {erased:?}, and without it {expected:?}");
    if erased.iter().flatten().any(|reason| reason.starts_with("held")) {
        sometimes("erasure: both twins have a hold");
    }
    Ok(())
}

fn verdicts(director: &mut Director<'_>, member: Member) -> anyhow::Result<Vec<Vec<String>>> {
    director.admin("snapshot retention", move |it| async move {
        loop {
            let review = it.me.decide(|| it.operator.review_snapshots(member.id, Some(Vec::new()))).await?;
            let judged = review.snapshots.items.into_iter().filter_map(|it| Some((it.record.taken_at(), it.keep?)));
            let mut judged: Vec<(UnixMillis, Vec<String>)> = judged.collect();
            if judged.iter().flat_map(|(_, reasons)| reasons).all(|reason| !reason.starts_with("not yet compared")) {
                judged.sort();
                return Ok(judged.into_iter().map(|(_, reasons)| reasons).collect());
            }
            it.me.pause().await;
        }
    })
}

fn copy_is_promoted(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let (originals, pairs) = erase_in_part(director, member)?;
    director.set_outage(MAIN, Some(Outage::Offline));
    director.set_outage(OFFSITE, None);
    director.promote(OFFSITE)?;
    check_survivor(director, member, &originals, &pairs, true)?;
    director.conclude_with_remains(OFFSITE)
}

fn cluster_is_rebuilt_from_copy(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    rebuild_without(director, member, [OFFSITE, MAIN])
}

fn cluster_is_rebuilt_from_primary(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    rebuild_without(director, member, [MAIN, OFFSITE])
}

fn rebuild_without(
    director: &mut Director<'_>,
    member: Member,
    [survivor, lost]: [super::Site; 2],
) -> anyhow::Result<()> {
    let (originals, pairs) = erase_in_part(director, member)?;
    // The newest ledger backup may or may not know the last step.
    let pause = director.draw(&[0, 5, 40])?;
    director.pass(pause)?;
    director.switch_off()?;
    director.set_outage(lost, Some(Outage::Offline));
    director.set_outage(survivor, None);
    for node in nodes(director.orchestrators.clone()) {
        director.stage.world.strike(Fault::DiskWipe(node));
    }
    director.rebuild_from(survivor)?;
    check_survivor(director, member, &originals, &pairs, survivor == MAIN)?;
    director.conclude_with_remains(survivor)
}

/// Takes the steps of `snapshot erase`, or those of release 0.6.0, up to one that the seed chooses.
fn erase_in_part(
    director: &mut Director<'_>,
    member: Member,
) -> anyhow::Result<(Originals, Vec<(SnapshotId, SnapshotId)>)> {
    let originals = Originals::back_up(director, member)?;
    director.add_complete_copy(OFFSITE)?;
    let pairs = rewrite(director, member, originals.secret)?;

    let is_by_hand = director.stream.chance(500_000);
    let mut steps = vec![Step::Forget, Step::Round, Step::Purge, Step::Prune, Step::Sweep];
    if is_by_hand {
        steps = vec![Step::Forget, Step::Purge, Step::Prune, Step::Round, Step::Prune, Step::Sweep];
    }
    steps.truncate(director.stream.below(steps.len() as u64 + 1) as usize);
    director.stage.world.note(format_args!("the erasure takes the steps {steps:?}"));
    for step in steps {
        match step {
            Step::Forget if is_by_hand => forget(director, member, DispositionAction::Forget, &pairs)?,
            Step::Forget => link(director, member, &pairs)?,
            Step::Round => director.run_copy(OFFSITE, ROUND)?,
            Step::Purge => forget(director, member, DispositionAction::ForgetNow, &pairs)?,
            Step::Prune => {
                if let Some(problem) = director.try_prune(THOROUGH)? {
                    sometimes("erasure: a prune waits for a copy");
                    ensure!(
                        is_by_hand && problem.contains("has its replacement"),
                        "I14: a prune has stopped: {problem}"
                    );
                }
            }
            Step::Sweep => {
                director.skip_days(15)?;
                director.run_copy(OFFSITE, SWEEP)?;
            }
        }
    }
    Ok((originals, pairs))
}

/// I27: each original or its replacement restores through the cluster, also after a prune. The originals wait for a
/// copy whose contents are unknown since a rebuild or a promotion.
fn check_survivor(
    director: &mut Director<'_>,
    member: Member,
    originals: &Originals,
    pairs: &[(SnapshotId, SnapshotId)],
    has_unknown_copy: bool,
) -> anyhow::Result<()> {
    director.await_pruning(is_idle)?;
    let listed = director.listed(member)?;
    let mut restorable = BTreeSet::new();
    for (original, replacement) in pairs {
        // Before its original is forgotten, a replacement that the location lacks is lost like any new snapshot.
        let chosen = [original, replacement].into_iter().find(|id| listed.contains(id));
        restorable.insert(*chosen.with_context(|| format!("I27: neither {original} nor its replacement is listed"))?);
    }
    originals.check_versions(director, &restorable)?;

    let kept = Vec::from_iter(restorable.iter().copied());
    director.forget_except(member, &kept)?;
    let problem = director.try_prune(PruneOptions { ignore_unknown: true, ..THOROUGH })?;
    let awaits_copy = |problem: &String| has_unknown_copy && problem.contains("has its replacement");
    ensure!(problem.as_ref().is_none_or(awaits_copy), "I14: a prune has stopped: {problem:?}");
    originals.check_versions(director, &restorable)?;
    let contents = director.fresh::<1>();
    director.back_up(member, &contents).map(drop)
}

fn rewrite(director: &mut Director<'_>, member: Member, secret: u64) -> anyhow::Result<Vec<(SnapshotId, SnapshotId)>> {
    let job = start_rewrite(director, member, secret);
    director.finish(job)
}

fn link(director: &mut Director<'_>, member: Member, pairs: &[(SnapshotId, SnapshotId)]) -> anyhow::Result<()> {
    let pairs = pairs.to_vec();
    director.admin("snapshot erase", move |it| async move {
        let seen = it.me.decide(|| it.operator.review_snapshots(member.id, Some(Vec::new()))).await?;
        Ok(it.me.decide(|| it.operator.link_replacements((member.id, &seen), &pairs)).await?)
    })
}

fn forget(
    director: &mut Director<'_>,
    member: Member,
    action: DispositionAction,
    pairs: &[(SnapshotId, SnapshotId)],
) -> anyhow::Result<()> {
    let originals: Vec<SnapshotId> = pairs.iter().map(|(original, _)| *original).collect();
    for original in &originals {
        director.stage.world.record(What::Forget { snapshot: original.to_string() });
    }
    director.admin("snapshot forget", move |it| async move {
        let seen = it.me.decide(|| it.operator.review_snapshots(member.id, None)).await?;
        Ok(it.me.decide(|| it.operator.change_dispositions((member.id, &seen), action, &originals)).await?)
    })
}
