//! Episodes in which a voter is away while records are dropped, and then receives the ledger as a Raft snapshot.

use anyhow::{Context, bail, ensure};
use probe::Point;
use protocol::{
    failure::Code,
    replicated::{Applied, Command, DispositionAction, PruneAction, PruneOptions, PruneStep},
};

use super::{
    checks::{self, AGE_DAYS},
    forgery, series,
};
use crate::{
    rare,
    scenario::{
        pruning::directed::{
            director::Director,
            hostile::{self, TAKEN as VOTER},
            members::{Made, Member},
        },
        stage::{ORCHESTRATORS, admin::THOROUGH},
        swarm::nodes,
    },
};

/// The file in which a voter notes a forged ledger.
const FORGERY_FILE: &str = "forgery";
/// More log entries than lie between two early Raft snapshots.
const ENTRIES: usize = 10;
/// The number of times that a forged run is begun. The real leader may take it over.
const FORGED_RUNS_MAX: usize = 5;

/// The voter must accept the ledger. It has seen neither the purge nor, for an expired snapshot, any statement.
pub fn voter_misses_purge_and_drop(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    // It may have seen the snapshots expire.
    let is_policy_known = director.stream.chance(500_000);
    if is_policy_known {
        series::keep_only_last(director)?;
    }
    series::back_up(director, member, 5)?;
    lose_voter(director)?;
    if !is_policy_known {
        series::keep_only_last(director)?;
    }
    series::purge(director, member)?;
    pass_month_and_drop(director, member)?;

    compact_logs(director)?;
    director.orchestrators = 0..ORCHESTRATORS;
    ensure!(!catch_up(director)?, "I23: a voter takes a ledger with dropped records for a forgery");
    let is_accepted = probe::reached().iter().any(|(path, _)| *path == "a voter accepts that records were dropped");
    ensure!(is_accepted, "the voter has not judged the dropped records");
    Ok(())
}

/// The ledger must refuse the command, and the voter must report a ledger from which the record was cut.
pub fn leader_drops_pinned_snapshot(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let pinned = series::back_up(director, member, 4)?;
    let seen = director.review(member)?;
    director.change_disposition(member, &seen, DispositionAction::Pin, pinned.id)?;
    series::back_up(director, member, 1)?;
    lose_voter(director)?;
    series::keep_only_last(director)?;
    series::purge_now(director, member)?;
    pass_month_and_drop(director, member)?;

    propose_drop(director, member, &pinned)?;
    ensure!(series::is_pinned(director, member, pinned.id)?, "I23: a command has dropped a pinned snapshot");

    compact_logs(director)?;
    director.switch_off()?;
    director.switch_off()?;
    for node in nodes(director.orchestrators.clone()) {
        let facts = pinned.facts.clone();
        let job = director.start(node, "forging the ledger", move |me| forgery::cut_record(me, member.id, facts));
        director.finish(job)?;
    }
    for node in nodes(director.orchestrators.clone()) {
        director.stage.recast(node, hostile::orchestrate);
    }
    director.stage.world.expect_forgery();
    ensure!(!series::is_pinned(director, member, pinned.id)?, "the forged ledger still has the snapshot");
    ensure!(catch_up(director)?, "I23: a voter accepts a ledger that has dropped a pinned snapshot");
    Ok(())
}

/// Stops the voter, once it has applied everything so far.
fn lose_voter(director: &mut Director<'_>) -> anyhow::Result<()> {
    await_agreement(director)?;
    // A voter saves how far the log is committed with its next entry.
    director.order(PruneAction::Disable)?;
    await_agreement(director)?;
    director.switch_off()?;
    director.orchestrators = 0..VOTER.0;
    director.switch_on();
    Ok(())
}

/// From this start on, the orchestrators keep only the last few entries of their logs.
fn pass_month_and_drop(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    rare::take_always(director.stage.world.seed(), Point::SnapshotEarly);
    director.skip_days(AGE_DAYS + 1)?;
    checks::prune_and_expect_drop(director, member)
}

/// Adds log entries until the Raft snapshots contain everything so far.
fn compact_logs(director: &mut Director<'_>) -> anyhow::Result<()> {
    let repository = director.domain.repository;
    director.admin("filling the log", move |it| async move {
        for _ in 0..ENTRIES {
            it.me.decide(|| it.operator.order_prune(repository, PruneAction::Disable)).await?;
        }
        Ok(())
    })
}

/// Starts the voter, and waits until it has the ledger. Returns whether it has noted a forgery.
fn catch_up(director: &mut Director<'_>) -> anyhow::Result<bool> {
    director.stage.recast(VOTER, hostile::orchestrate);
    await_agreement(director)?;
    Ok(director.stage.world.disk(VOTER).context("a machine has a disk")?.small_file(FORGERY_FILE).is_some())
}

/// Waits until all orchestrators have applied the same entries.
fn await_agreement(director: &mut Director<'_>) -> anyhow::Result<()> {
    director.admin("cluster status", |it| async move {
        loop {
            // Listing the clients makes one orchestrator catch up with the log.
            it.me.decide(|| it.operator.clients()).await?;
            let nodes = it.me.decide(|| it.operator.status()).await?;
            let applied: Vec<u64> =
                nodes.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.applied)).collect();
            if applied.len() == ORCHESTRATORS as usize && applied.iter().min() == applied.iter().max() {
                return Ok(());
            }
            it.me.pause().await;
        }
    })
}

/// Begins a run with an orchestrator's key, and has the ledger apply the step that drops this snapshot.
fn propose_drop(director: &mut Director<'_>, member: Member, made: &Made) -> anyhow::Result<()> {
    let repository = director.domain.repository;
    let domain = director.domain.id;
    director.order(PruneAction::Enable(PruneOptions { now: false, ..THOROUGH }))?;
    for _ in 0..FORGED_RUNS_MAX {
        let Applied::Claimed(run) = hostile::propose(director, Command::BeginPrune { repository, domain })?? else {
            bail!("a forged run gets no claim")
        };
        let step = PruneStep::Drop { client: member.id, snapshots: vec![made.facts.sequence], summary: None };
        let outcome = hostile::propose(director, Command::Prune { repository, domain, run, step })?;
        if !outcome.is_err_and(|failure| failure.code == Code::Fenced) {
            return Ok(());
        }
    }
    bail!("the leader takes over every forged run")
}
