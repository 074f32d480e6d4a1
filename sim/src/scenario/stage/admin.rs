//! An admin's commands about policies, retention and pruning, with the same calls that the program makes.

use std::{collections::BTreeMap, time::Duration};

use actors_operator::{Operator, PolicyEdit};
use anyhow::bail;
use control::policy::{FieldChange, JobKey, Policies};
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    job::JobName,
    record::{Layer, Selector},
    replicated::{Disposition, DispositionAction, Forgotten, ForgottenBy, PruneAction, PruneOptions},
    wire::{DomainPruning, ReviewedSnapshot},
};

use super::Player;
use crate::history::What;

/// The options of a run that waits for nothing but running backups, and leaves nothing unused.
pub const THOROUGH: PruneOptions = PruneOptions { now: true, irreversible: true, ignore_unknown: false, max_unused: 0 };
/// The time between two requests for the state of pruning.
const POLL: Duration = Duration::from_millis(500);
/// Runs after which a quiet storage holds nothing unneeded. The first ones may find work of earlier runs to finish.
const LAST_RUNS_MAX: usize = 6;

/// `policy set`.
pub async fn set_policy(operator: &Operator, who: &Selector, changes: &[&str]) -> Result<(), Failure> {
    let changes = parse(changes)?;
    amend(operator, who, |layer| FieldChange::apply_all(&changes, layer, None, None)).await
}

/// Replaces the named jobs of a layer by these, each with its settings.
pub async fn set_jobs(operator: &Operator, who: &Selector, jobs: &[(&str, &[&str])]) -> Result<(), Failure> {
    let mut settings = BTreeMap::new();
    for (name, changes) in jobs {
        let job: JobName = name.parse().map_err(Failure::invalid)?;
        let mut own = Layer::default();
        FieldChange::apply_all(&parse(changes)?, &mut own, None, None);
        settings.extend(own.settings.into_iter().map(|(field, setting)| (JobKey::of(&field, &job), setting)));
    }
    let replace = |layer: &mut Layer| {
        layer.settings.retain(|key, _| !JobKey::is_of_named_job(key));
        layer.settings.extend(settings.clone());
    };
    amend(operator, who, replace).await
}

fn parse(changes: &[&str]) -> Result<Vec<FieldChange>, Failure> {
    changes.iter().map(|text| FieldChange::parse(text).map_err(Failure::invalid)).collect()
}

#[allow(clippy::disallowed_methods, reason = "no person reads the preview of this policy change")]
async fn amend(operator: &Operator, who: &Selector, edit: impl Fn(&mut Layer) + Sync) -> Result<(), Failure> {
    let mut change = |before: &Policies| {
        let mut after = before.clone();
        edit(after.entry(who.clone()).or_default());
        Ok(after)
    };
    operator.amend_policies("", PolicyEdit::Derived(&mut change), None).await.map(drop)
}

/// `snapshot forget --now` for the snapshots of a client that `choose` selects, unless they have been given up already.
pub async fn forget_now<S>(
    me: &Player<S>,
    operator: &Operator,
    client: ClientId,
    mut choose: impl FnMut(&ReviewedSnapshot) -> bool,
) -> Result<(), Failure> {
    let review = me.retry(|| operator.review_snapshots(client, None)).await?;
    let mut chosen: Vec<SnapshotId> = Vec::new();
    for snapshot in &review.snapshots.items {
        // A running prune may purge such a snapshot and drop its record, and the statement would then be refused.
        let is_given_up = |it: &Forgotten| it.purged.is_some() || it.by == ForgottenBy::AdminNow;
        if !snapshot.disposition.as_ref().and_then(Disposition::forgotten).is_some_and(is_given_up) && choose(snapshot)
        {
            me.info.recorder.note(What::Forget { snapshot: snapshot.record.id.to_string() });
            chosen.push(snapshot.record.id);
        }
    }
    me.decide(|| operator.change_dispositions((client, &review), DispositionAction::ForgetNow, &chosen)).await
}

/// Waits until the pruning state of the only domain satisfies `is_reached`, and returns it.
pub async fn await_pruning<S>(
    me: &Player<S>,
    operator: &Operator,
    is_reached: fn(&DomainPruning) -> bool,
) -> anyhow::Result<DomainPruning> {
    loop {
        me.env.clock.sleep(POLL).await;
        let status = me.retry(|| operator.pruning_status()).await?;
        let domain = status.storages.into_iter().flat_map(|storage| storage.domains).next();
        if let Some(domain) = domain.filter(is_reached) {
            me.note(format_args!("pruning: {:?} {:?}", domain.wait, domain.last));
            return Ok(domain);
        }
    }
}

/// Whether no run is requested or unfinished, and the index is not being rebuilt.
pub fn is_idle(domain: &DomainPruning) -> bool {
    !domain.is_pruning && !domain.is_reindexing
}

/// Prunes until nothing unneeded is left, and fails if that takes too many runs.
pub async fn prune_everything<S>(me: &Player<S>, operator: &Operator, repository: RepositoryId) -> anyhow::Result<()> {
    let mut last = None;
    for _ in 0..LAST_RUNS_MAX {
        me.decide(|| operator.order_prune(repository, PruneAction::Run(THOROUGH))).await?;
        let domain = await_pruning(me, operator, is_idle).await?;
        let is_clean = domain.usage.as_ref().is_some_and(|it| it.freeable + it.unused + it.forgotten + it.pending == 0);
        if is_clean && domain.last.as_ref().is_some_and(|last| last.problem.is_none()) {
            return Ok(());
        }
        last = Some(domain);
        me.env.clock.sleep(Duration::from_secs(20)).await;
    }
    bail!("pruning leaves unneeded data: {last:?}")
}
