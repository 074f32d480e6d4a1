//! Three weeks of retention: a flood of snapshots, a client's clock that jumps, a replayed statement, an undelete, and a
//! policy that is rolled back just before a purge.
//!
//! Invariant: exactly those snapshots expire that a model of `keep_last` rejects by both the ledger's dates and the
//! client's. None is purged before its grace period has ended, or while the policy keeps it (I13).

use std::{cmp::Reverse, collections::BTreeSet};

use anyhow::{Context, bail, ensure};
use protocol::{
    format::commit::CommitBody,
    ids::SnapshotId,
    record::Selector,
    replicated::{Disposition, DispositionAction, PruneAction, PruneOptions},
    wire::ReviewedSnapshot,
};

use super::{
    director::Director,
    members::{AT_COMMIT, Member},
    options, plan,
};
use crate::{
    env::store::Hold,
    history::What,
    kernel::fault::{Fault, Method},
    rare,
    scenario::{
        Scenario,
        stage::admin::{THOROUGH, is_idle},
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "retention",
    about: "floods, clock jumps, policy rollbacks and replayed statements meet expiry, undelete and purging",
    options,
    plan,
    panics: &[],
    play,
};

const DAY_MS: u64 = 86_400_000;
/// The number of times that the marks are compared with the model, two seconds apart.
const COMPARISONS_MAX: usize = 45;

/// The client, and the policy that the admin has set for it.
struct History {
    member: Member,
    keep_last: usize,
}

fn play(world: &mut World) -> anyhow::Result<()> {
    rare::allow_early_drops(world.seed());
    let mut director = Director::found(world, &SCENARIO, None)?;
    let mut history = History { member: director.join()?, keep_last: 0 };
    let keep_last = 2 + director.stream.below(2) as usize;
    history.set_keep_last(&mut director, keep_last)?;
    for _ in 0..2 {
        history.back_up(&mut director)?;
        director.skip_days(1)?;
    }
    let newest = history.flood(&mut director)?;
    history.replay_a_statement(&mut director, newest)?;
    history.undelete_in_the_grace_period(&mut director)?;
    history.roll_back_before_the_purge(&mut director)?;
    history.purge_by_schedule(&mut director)?;
    // The checks that follow every play expect all snapshots to stay listed.
    history.set_keep_last(&mut director, 0)?;
    director.conclude()
}

impl History {
    fn set_keep_last(&mut self, director: &mut Director<'_>, keep_last: usize) -> anyhow::Result<()> {
        self.keep_last = keep_last;
        director.set_policy(Selector::Cluster, format!("keep_last={keep_last}"))
    }

    fn back_up(&self, director: &mut Director<'_>) -> anyhow::Result<SnapshotId> {
        let contents = director.fresh::<1>();
        director.risk_trouble();
        Ok(director.back_up(self.member, &contents)?.id)
    }

    /// Lets days pass that count towards a grace period, because the log gets an entry on each of them.
    fn pass_days(director: &mut Director<'_>, days: u64) -> anyhow::Result<()> {
        for _ in 0..days {
            director.skip_days(1)?;
            director.order(PruneAction::Disable)?;
        }
        Ok(())
    }

    /// Makes many snapshots in one day. For the first, the client's clock is days off. Returns the last.
    fn flood(&self, director: &mut Director<'_>) -> anyhow::Result<SnapshotId> {
        let days = director.stream.choose(&[10, 3, -1, -5, 0]).copied().unwrap_or_default();
        let node = self.member.node;
        let by_ms = days * DAY_MS.cast_signed();
        director.stage.world.strike(Fault::ClockStep { node, by_ms });
        let mut newest = self.back_up(director)?;
        director.stage.world.strike(Fault::ClockStep { node, by_ms: -by_ms });
        for _ in 0..self.keep_last + 2 {
            newest = self.back_up(director)?;
        }
        self.expired(director).map(|_| newest)
    }

    /// Somebody sends the admin's statement to forget a snapshot again, after the admin has taken it back.
    fn replay_a_statement(&self, director: &mut Director<'_>, id: SnapshotId) -> anyhow::Result<()> {
        let first = director.review(self.member)?;
        for action in [DispositionAction::Forget, DispositionAction::Undelete, DispositionAction::Unpin] {
            let seen = director.review(self.member)?;
            director.change_disposition(self.member, &seen, action, id)?;
        }
        director.change_disposition(self.member, &first, DispositionAction::Forget, id)?;
        let disposition = director
            .review(self.member)?
            .snapshots
            .items
            .iter()
            .find_map(|it| it.disposition.filter(|_| it.record.id == id));
        ensure!(disposition.is_none(), "I13: a replayed statement has marked a snapshot: {disposition:?}");
        Ok(())
    }

    /// A prune within the grace period purges nothing, so an expired snapshot can be brought back. A long outage looks
    /// like a leap of the clock, and does not count.
    fn undelete_in_the_grace_period(&self, director: &mut Director<'_>) -> anyhow::Result<()> {
        let days = 1 + director.stream.below(12);
        director.skip_days(days)?;
        director.prune()?;
        let id = *self.expired(director)?.first().context("the flood has expired no snapshot")?;
        let seen = director.review(self.member)?;
        director.change_disposition(self.member, &seen, DispositionAction::Undelete, id)?;
        director.restore(self.member, id)
    }

    /// The grace period is over, and the admin widens the policy just before a prune. The storage is slow to give the
    /// signed dates, so the daily evaluation has not cleared the marks yet.
    fn roll_back_before_the_purge(&mut self, director: &mut Director<'_>) -> anyhow::Result<()> {
        let id = *self.expired(director)?.first().context("a second snapshot has expired")?;
        Self::pass_days(director, 7)?;
        let dates = Hold { node: None, method: Method::Get, part: AT_COMMIT };
        director.hold(dates);
        director.skip_days(1)?;
        self.set_keep_last(director, 20)?;
        director.order(PruneAction::Run(THOROUGH))?;
        director.pass(10)?;
        director.release(dates);
        director.await_pruning(is_idle)?;
        self.expired(director)?;
        director.restore(self.member, id)
    }

    /// Weekly runs purge and delete what has expired, with all their waits and without a further command.
    fn purge_by_schedule(&mut self, director: &mut Director<'_>) -> anyhow::Result<()> {
        self.set_keep_last(director, 2)?;
        let expired = self.expired(director)?;
        let unpurged = self.unpurged(director)?;
        Self::pass_days(director, 6)?;
        director.order(PruneAction::Enable(PruneOptions { now: false, ..THOROUGH }))?;
        for id in expired.iter() {
            director.stage.world.record(What::Forget { snapshot: id.to_string() });
        }
        director.skip_days(1)?;
        let before = director.await_pruning(|it| it.wait.is_some())?.totals.bytes_deleted;
        director.skip_days(1)?;
        let after = director.await_pruning(is_idle)?.totals.bytes_deleted;
        ensure!(after > before, "I14: a scheduled run has deleted nothing");
        let purged = &unpurged - &self.unpurged(director)?;
        ensure!(purged == expired, "I13: {expired:?} had expired, and {purged:?} were purged");
        director.order(PruneAction::Disable)
    }

    /// The snapshots that are not purged. The records of the others may have been dropped.
    fn unpurged(&self, director: &mut Director<'_>) -> anyhow::Result<BTreeSet<SnapshotId>> {
        let snapshots = director.review(self.member)?.snapshots.items;
        let unpurged = snapshots.iter().filter(|it| !it.disposition.is_some_and(|disposition| disposition.is_purged()));
        Ok(unpurged.map(|it| it.record.id).collect())
    }

    /// Waits until the marks agree with the model, and returns the expired snapshots. None may be purged yet.
    fn expired(&self, director: &mut Director<'_>) -> anyhow::Result<BTreeSet<SnapshotId>> {
        let mut difference = Vec::new();
        for _ in 0..COMPARISONS_MAX {
            let snapshots = director.review(self.member)?.snapshots.items;
            let is_purged = |snapshot: &&ReviewedSnapshot| snapshot.disposition.is_some_and(|state| state.is_purged());
            let purged = snapshots.iter().find(is_purged).map(|snapshot| snapshot.record.id);
            ensure!(purged.is_none(), "I13: a snapshot was purged too early: {purged:?}");

            let kept = self.kept(director, &snapshots)?;
            let mut expired = BTreeSet::new();
            difference.clear();
            for ReviewedSnapshot { record, disposition, .. } in &snapshots {
                let is_expired = disposition.is_some_and(|state| state.forgotten().is_some());
                if is_expired {
                    expired.insert(record.id);
                }
                let should_be_expired = !kept.contains(&record.id);
                if is_expired != should_be_expired {
                    difference.push((record.commit.sequence, *disposition));
                }
            }
            if difference.is_empty() {
                return Ok(expired);
            }
            director.pass(2)?;
        }
        bail!("I13: keep_last={} does not explain these numbers and marks: {difference:?}", self.keep_last)
    }

    /// The model: the snapshots that are pinned, or that `keep_last` keeps by either kind of date.
    fn kept(&self, director: &Director<'_>, snapshots: &[ReviewedSnapshot]) -> anyhow::Result<BTreeSet<SnapshotId>> {
        let mut by_ledger_time = Vec::new();
        let mut by_signed_time = Vec::new();
        for ReviewedSnapshot { record, .. } in snapshots {
            let target = director.objects(|key, _| key.name == record.commit.object).pop();
            let bytes = target.and_then(|target| director.stage.world.store().object(&target));
            let bytes = bytes.context("a commit is stored")?;
            let (commit, _) = CommitBody::verify_self_certified(&bytes, &self.member.id)?;
            by_ledger_time.push((record.at.0, record.id));
            by_signed_time.push((commit.at.0, record.id));
        }

        let pinned = snapshots.iter().filter(|snapshot| snapshot.disposition == Some(Disposition::Pinned));
        let mut kept: BTreeSet<SnapshotId> =
            pinned.chain(snapshots.last()).map(|snapshot| snapshot.record.id).collect();
        for mut dated in [by_ledger_time, by_signed_time] {
            // Keep the newest snapshots, and then the newest one of each of as many days.
            dated.sort_by_key(|(at, _)| Reverse(*at));
            kept.extend(dated.iter().take(self.keep_last).map(|(_, id)| id));
            dated.dedup_by_key(|(at, _)| *at / DAY_MS);
            kept.extend(dated.iter().take(self.keep_last).map(|(_, id)| id));
        }
        Ok(kept)
    }
}
