//! A prune run: purge, mark, repack, retire, fence, wait, mark again, condemn, delete.
//!
//! Invariant: nothing that an unpurged snapshot or an open lease needs is deleted (I13). Every step can be interrupted
//! and repeated by another leader. `docs/design/pruning.md` gives the reason for each.

mod archive;
pub mod census;
mod delete;
mod drop_records;
mod last_snapshots;
mod lost_rows;
mod merging;
mod permit;
pub mod records;
mod repack;
mod rewrite;
mod start;
mod strays;

use control::ledger::DedupState;
use env::store::DeleteEffect;
use protocol::{
    failure::{Code, Failure},
    ids::{DomainId, LeaseId, RepositoryId},
    names::ObjectName,
    record::Slot,
    replicated::{Applied, Command, PruneOptions, PruneStep},
};

pub use self::archive::is_archive;
use crate::{
    consensus::unexpected_result,
    context::Context,
    index::store::{DomainStore, retryable_failure},
    mark::PruneActivity,
};

/// A run in one repository and domain.
pub struct PruneRun<'a> {
    context: &'a Context,
    store: DomainStore,
    /// The location that `store` leads to.
    primary_slot: Option<Slot>,
    /// The claim under which it takes steps and names the packs that it writes.
    pub claim: LeaseId,
    activity: &'a PruneActivity,
}

/// The way in which a run ends.
#[derive(Default)]
struct PruneEnding {
    objects_deleted: u64,
    bytes_deleted: u64,
    is_recorded: bool,
    has_more_work: bool,
    problem: Option<String>,
}

impl<'a> PruneRun<'a> {
    /// Goes on under `claim` if that is still the current run. Otherwise it begins one, or takes over the open batch.
    pub async fn open(
        context: &'a Context,
        (repository, domain): (RepositoryId, DomainId),
        claim: Option<LeaseId>,
        activity: &'a PruneActivity,
    ) -> Result<Self, Failure> {
        let primary = primary_slot(context, &repository);
        let store = DomainStore::open(context, repository, domain)?;
        let current = store.with_reuse(|reuse| reuse.pruning().run_claim()).flatten();
        if let Some(claim) = claim.filter(|claim| Some(*claim) == current) {
            return Ok(Self { context, store, primary_slot: primary, claim, activity });
        }

        // This ends the publisher's claim, which should not happen in the middle of its work.
        let _publishing = context.publish_lock.lock().await;
        match context.log.propose(Command::BeginPrune { repository, domain }).await? {
            Applied::Claimed(claim) => Ok(Self { context, store, primary_slot: primary, claim, activity }),
            other => Err(unexpected_result(&other)),
        }
    }

    /// Commits one step to the log.
    pub async fn commit_step(&self, step: PruneStep) -> Result<(), Failure> {
        let repository = self.store.repository;
        let domain = self.store.domain;
        let run = self.claim;
        self.context.log.propose(Command::Prune { repository, domain, run, step }).await.map(drop)
    }

    /// Whether a batch is open.
    pub fn has_batch(&self) -> bool {
        self.with_reuse(|reuse| reuse.pruning().batch().is_some())
    }

    /// Ends the run without deleting anything. The packs of its batch go back into the index.
    pub async fn cancel(&self, problem: &str) -> Result<(), Failure> {
        let retired: Vec<ObjectName> =
            self.with_reuse(|reuse| reuse.pruning().retired_packs().iter().copied().collect());
        self.spare_packs(&retired).await?;
        self.finish(PruneEnding { problem: Some(problem.into()), ..PruneEnding::default() }).await
    }

    /// Closes a batch whose deletion was interrupted. Its checks may be old by now, so another run decides on the rest.
    pub async fn close_interrupted(&self) -> Result<(), Failure> {
        self.finish(PruneEnding { has_more_work: true, ..PruneEnding::default() }).await
    }

    async fn finish(
        &self,
        PruneEnding { objects_deleted: objects, bytes_deleted: bytes, is_recorded, has_more_work: more, problem }: PruneEnding,
    ) -> Result<(), Failure> {
        let problem = problem.or_else(|| self.awaited_copy_problem());
        tracing::info!(domain = self.store.domain.short(), objects, bytes, more, problem, "prune run finished");
        self.commit_step(PruneStep::Finish { objects, bytes, is_recorded, more, problem }).await
    }

    fn with_reuse<T: Default>(&self, read: impl FnOnce(&DedupState) -> T) -> T {
        self.store.with_reuse(read).unwrap_or_default()
    }

    /// Fails unless a quorum confirms that this is still the current run, and its location is still the primary.
    async fn check_current(&self) -> Result<(), Failure> {
        self.context.log.catch_up().await?;
        if primary_slot(self.context, &self.store.repository) != self.primary_slot {
            return Err(Failure::fenced("a copy was promoted during the prune; the next run continues there"));
        }
        if self.with_reuse(|reuse| reuse.pruning().run_claim()) == Some(self.claim) {
            Ok(())
        } else {
            Err(Failure::fenced("another prune run has taken over"))
        }
    }
}

fn primary_slot(context: &Context, repository: &RepositoryId) -> Option<Slot> {
    context.records.set().read().storage(repository).map(|storage| storage.primary().slot)
}

/// Fails unless the storage lets orchestrators delete, and keeps deleted objects for a while or the admin has waived that.
/// It also fails for a storage that archives its packs.
pub async fn check_may_delete(
    context: &Context,
    repository: &RepositoryId,
    options: PruneOptions,
) -> Result<(), Failure> {
    if is_archive(context, repository) {
        return Err(Failure::invalid(format!(
            "{}. If its weekly runs are still on, end them with `nuthatch storage prune --disable`. If no pack is \
             archived any more, run `nuthatch storage add` with --adopt --allow-archive=no",
            archive::CANNOT_PRUNE
        )));
    }

    match context.secrets.primary_store(repository)?.deletion().await.map_err(|error| retryable_failure(&error))? {
        DeleteEffect::Delayed => Ok(()),
        DeleteEffect::Immediate(_) if options.irreversible => Ok(()),
        DeleteEffect::Immediate(why) => Err(Failure::invalid(format!(
            "this storage is not known to keep deleted objects safe for 14 days, so a mistake could be final. {why} To prune \
             it as it is, add --irreversible"
        ))),
        DeleteEffect::Refused(why) => {
            Err(Failure::invalid(format!("the orchestrators may not delete in this storage. {why}")))
        }
    }
}

/// Measures a domain's usage and what a run with these options would free. It changes nothing in the storage.
pub async fn measure_usage(
    context: &Context,
    (repository, domain): (RepositoryId, DomainId),
    request: u64,
    options: PruneOptions,
) -> Result<(), Failure> {
    let store = DomainStore::open(context, repository, domain)?;
    let strays = strays::find(context, &store).await?;
    let last_snapshots = match last_snapshots::check_kept(context, &store).await {
        Err(failure) if failure.code != Code::Invalid => return Err(failure),
        checked => checked,
    };
    let mut census = census::take(context, &store, Some(options), &PruneActivity::default()).await?;
    census.usage.blocked = if is_archive(context, &repository) {
        Some(archive::CANNOT_PRUNE.into())
    } else {
        let refusal = strays::check_known(context, &strays, options).and(last_snapshots).err();
        refusal.map(|failure| failure.message).or(census.usage.blocked)
    };
    let plan = census.plan(&store, options).await?;
    census.record_usage(context, &store, request, &plan).await
}
