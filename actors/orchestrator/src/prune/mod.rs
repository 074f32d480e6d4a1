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
pub mod records;
mod repack;
mod rewrite;
mod start;
mod strays;

use control::ledger::Reuse;
use env::store::Deletion;
use protocol::{
    failure::{Code, Failure},
    ids::{DomainId, LeaseId, RepositoryId},
    names::ObjectName,
    record::Slot,
    replicated::{Applied, Command, PruneOptions, PruneStep},
};

pub use self::archive::is_archive;
use crate::{
    consensus::unexpected,
    context::Context,
    index::store::{DomainStore, unanswered},
    mark::Activity,
};

/// A run in one repository and domain.
pub struct Run<'a> {
    context: &'a Context,
    store: DomainStore,
    /// The location that `store` leads to.
    primary: Option<Slot>,
    /// The claim under which it takes steps and names the packs that it writes.
    pub claim: LeaseId,
    activity: &'a Activity,
}

/// The way in which a run ends.
#[derive(Default)]
struct Ending {
    objects: u64,
    bytes: u64,
    is_recorded: bool,
    more: bool,
    problem: Option<String>,
}

impl<'a> Run<'a> {
    /// Goes on under `claim` if that is still the current run. Otherwise it begins one, or takes over the open batch.
    pub async fn open(
        context: &'a Context,
        (repository, domain): (RepositoryId, DomainId),
        claim: Option<LeaseId>,
        activity: &'a Activity,
    ) -> Result<Self, Failure> {
        let primary = primary_slot(context, &repository);
        let store = DomainStore::open(context, repository, domain)?;
        let current = store.reuse(|reuse| reuse.pruning().run()).flatten();
        if let Some(claim) = claim.filter(|claim| Some(*claim) == current) {
            return Ok(Self { context, store, primary, claim, activity });
        }

        // This ends the publisher's claim, which should not happen in the middle of its work.
        let _publishing = context.publishing.lock().await;
        match context.log.propose(Command::BeginPrune { repository, domain }).await? {
            Applied::Claimed(claim) => Ok(Self { context, store, primary, claim, activity }),
            other => Err(unexpected(&other)),
        }
    }

    /// Commits one step to the log.
    pub async fn step(&self, step: PruneStep) -> Result<(), Failure> {
        let repository = self.store.repository;
        let domain = self.store.domain;
        let run = self.claim;
        self.context.log.propose(Command::Prune { repository, domain, run, step }).await.map(drop)
    }

    /// Whether a batch is open.
    pub fn has_batch(&self) -> bool {
        self.reuse(|reuse| reuse.pruning().batch().is_some())
    }

    /// Ends the run without deleting anything. The packs of its batch go back into the index.
    pub async fn cancel(&self, problem: &str) -> Result<(), Failure> {
        let retired: Vec<ObjectName> = self.reuse(|reuse| reuse.pruning().retired().iter().copied().collect());
        self.spare(&retired).await?;
        self.finish(Ending { problem: Some(problem.into()), ..Ending::default() }).await
    }

    /// Closes a batch whose deletion was interrupted. Its checks may be old by now, so another run decides on the rest.
    pub async fn close_interrupted(&self) -> Result<(), Failure> {
        self.finish(Ending { more: true, ..Ending::default() }).await
    }

    async fn finish(&self, Ending { objects, bytes, is_recorded, more, problem }: Ending) -> Result<(), Failure> {
        let problem = problem.or_else(|| self.awaited_copy());
        tracing::info!(domain = self.store.domain.short(), objects, bytes, more, problem, "prune run finished");
        self.step(PruneStep::Finish { objects, bytes, is_recorded, more, problem }).await
    }

    fn reuse<T: Default>(&self, read: impl FnOnce(&Reuse) -> T) -> T {
        self.store.reuse(read).unwrap_or_default()
    }

    /// Fails unless a quorum confirms that this is still the current run, and its location is still the primary.
    async fn check_current(&self) -> Result<(), Failure> {
        self.context.log.sync().await?;
        if primary_slot(self.context, &self.store.repository) != self.primary {
            return Err(Failure::fenced("a copy was promoted during the prune; the next run continues there"));
        }
        if self.reuse(|reuse| reuse.pruning().run()) == Some(self.claim) {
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
pub async fn check_deletion(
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

    match context.secrets.store(repository)?.deletion().await.map_err(|error| unanswered(&error))? {
        Deletion::Delayed => Ok(()),
        Deletion::Immediate(_) if options.irreversible => Ok(()),
        Deletion::Immediate(why) => Err(Failure::invalid(format!(
            "this storage is not known to keep deleted objects safe for 14 days, so a mistake could be final. {why} To prune \
             it as it is, add --irreversible"
        ))),
        Deletion::Refused(why) => {
            Err(Failure::invalid(format!("the orchestrators may not delete in this storage. {why}")))
        }
    }
}

/// Measures a domain's usage and what a run with these options would free. It changes nothing in the storage.
pub async fn measure(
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
    let mut census = census::take(context, &store, Some(options), &Activity::default()).await?;
    census.usage.blocked = if is_archive(context, &repository) {
        Some(archive::CANNOT_PRUNE.into())
    } else {
        let refusal = strays::check_known(context, &strays, options).and(last_snapshots).err();
        refusal.map(|failure| failure.message).or(census.usage.blocked)
    };
    let plan = census.plan(&store, options).await?;
    census.record(context, &store, request, &plan).await
}
