//! The first half of a run: purge, drop old records, mark, repack and retire.

use control::{advice::Cure, prune::DuePurges, retention::is_expired};
use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId},
    limits,
    names::ObjectName,
    replicated::{ForgottenBy, PruneOptions, PruneStep},
};

use super::{
    PruneEnding, PruneRun, census,
    last_snapshots::{self, LastSnapshotsKept},
    permit::DeletionPermit,
    repack::RepackTotals,
};
use crate::{
    damage::{inventory, rescue},
    mark::ChunkSelection,
    reads::ClientReads,
    retention,
};

/// The problem of a run that frees nothing because the storage refuses its copies.
const NO_SPACE: &str = "the storage is too full to repack, and no pack can be deleted without that. Free a little space \
    on its disk or raise its quota, and prune again. Objects that earlier runs deleted take space for as long as the \
    storage keeps them";

impl PruneRun<'_> {
    /// Opens a batch of everything that can go, or ends the run if there is nothing.
    pub async fn start(&self, options: PruneOptions) -> Result<(), Failure> {
        let context = self.context;
        let store = &self.store;
        self.activity.begin("checking the storage", 0);
        let drop_times = self.drop_times();
        let permit = DeletionPermit::obtain(context, store, options).await?;
        let last_snapshots = last_snapshots::check_kept(context, store).await?;

        self.purge_due_snapshots(&permit, &last_snapshots).await?;
        self.write_prune_records(permit.strays(), false).await?;
        Box::pin(self.merge_records()).await;
        let commits = permit.strays().names().map(|name| name.lease);
        self.abandon_backups(commits.collect(), census::abandonable_clients(context, store, options)).await?;
        if let Some(times) = drop_times {
            self.drop_records(times).await?;
        }

        // A damaged pack can go only after its intact chunks have another location.
        rescue::wait_while_pending(context, (store.repository, store.domain)).await;
        let census = census::take_first(context, store, self.activity).await?;
        if !census.missing_data.is_empty()
            && let Err(failure) = Box::pin(inventory::check_all(context, store.repository, store.domain)).await
        {
            tracing::warn!(%failure, "cannot check the storage for the objects that snapshots lack");
        }

        let completeness = census.check_complete();
        let has_stale_segments = census.stale_segment_bytes > 0;
        let plan = census.plan(store, options).await?;
        // Record the usage before failing, so that people see current figures while a run is blocked.
        census.record_usage(context, store, 0, &plan).await?;
        completeness?;

        let dead = census.mark.select_packs(plan.dead_packs, ChunkSelection::Nothing).await?;
        let sources = census.mark.select_packs(plan.packs_to_repack, ChunkSelection::Useful).await?;
        let free_slots = store.prune_batch_max().saturating_sub(dead.len() + sources.len());
        let vanished: Vec<ObjectName> = census.vanished_packs.iter().copied().take(free_slots).collect();
        drop(census);
        let RepackTotals { sources, bytes: copied, is_full, .. } = self.repack(sources).await?;
        let packs: Vec<ObjectName> = dead.iter().map(|pack| pack.row.name).chain(sources).chain(vanished).collect();
        if packs.is_empty() && !has_stale_segments {
            let problem = is_full.then(|| NO_SPACE.into());
            return self.finish(PruneEnding { is_recorded: true, problem, ..PruneEnding::default() }).await;
        }

        let _publishing = context.publish_lock.lock().await;
        let (first, rest) = packs.split_at(packs.len().min(limits::MARKS_AT_ONCE));
        self.commit_step(PruneStep::Retire { packs: first.to_vec(), copied, more: plan.has_more_work }).await?;
        for batch in rest.chunks(limits::MARKS_AT_ONCE) {
            self.commit_step(PruneStep::Retire { packs: batch.to_vec(), copied: 0, more: plan.has_more_work }).await?;
        }
        Ok(())
    }

    /// Purges the forgotten snapshots that are due. Expired ones are evaluated again first.
    async fn purge_due_snapshots(&self, _: &DeletionPermit, _: &LastSnapshotsKept) -> Result<(), Failure> {
        let context = self.context;
        let repository = &self.store.repository;
        let now = context.now();
        let clients: Vec<ClientId> = {
            let ledger = context.log.ledger().read();
            let members =
                ledger.enrollments().filter(|member| member.domain == self.store.domain).map(|member| member.client);
            members.filter(|client| !ledger.purgeable_snapshots(client, repository, now).is_empty()).collect()
        };

        self.activity.begin("purging forgotten snapshots", clients.len());
        for client in clients {
            let evaluated =
                retention::apply(context, &client, &ClientReads::unshared(&context.env)).await.inspect_err(|failure| {
                    tracing::warn!(
                        client = client.short(),
                        %failure,
                        "expired snapshots stay until retention can be evaluated"
                    );
                });
            let confirmed_policy = evaluated.ok().and_then(|evaluation| evaluation.history.purge_policy());

            let (policy, due): (u64, Vec<u64>) = {
                let records = context.records.set().read();
                let ledger = context.log.ledger().read();
                let mut due = DuePurges::of((&records, &ledger), &client, repository, now).snapshots;
                for snapshot in
                    ledger.history(&client).into_iter().filter(|snapshot| snapshot.repository == *repository)
                {
                    let forgotten =
                        ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
                    // An expired snapshot is purged only if the evaluation above has confirmed its policy.
                    if confirmed_policy.is_none() && forgotten.is_some_and(|forgotten| is_expired(&forgotten)) {
                        due.remove(&snapshot.commit.sequence);
                    }
                }
                (confirmed_policy.unwrap_or_else(|| ledger.policy_entry()), due.into_iter().collect())
            };

            for batch in due.chunks(limits::MARKS_AT_ONCE) {
                self.commit_step(PruneStep::Purge { client, policy, snapshots: batch.to_vec() }).await?;
            }
            self.activity.advance(1);
        }
        Ok(())
    }

    /// The problem of a run that has left a snapshot which an admin wants purged at once. Other purges wait silently,
    /// because a disk in a drawer is no fault.
    pub(super) fn awaited_copy_problem(&self) -> Option<String> {
        let repository = &self.store.repository;
        let now = self.context.now();
        let records = self.context.records.set().read();
        let ledger = self.context.log.ledger().read();
        for member in ledger.enrollments().filter(|enrollment| enrollment.domain == self.store.domain) {
            let waiting = DuePurges::of((&records, &ledger), &member.client, repository, now).awaiting_copy;
            if waiting.is_empty() {
                continue;
            }
            for snapshot in ledger.history_in(&member.client, repository) {
                let Some(copy) = waiting.get(&snapshot.commit.sequence) else { continue };
                let forgotten =
                    ledger.disposition_of(snapshot).and_then(|disposition| disposition.forgotten().copied());
                if forgotten.is_some_and(|forgotten| forgotten.by == ForgottenBy::AdminNow) {
                    return Some(format!(
                        "snapshot {} of {:?} stays until the copy {copy:?} has its replacement. Run {}, and prune again",
                        snapshot.id.short(),
                        records.client_name(member),
                        Cure::RunCopy(copy)
                    ));
                }
            }
        }
        None
    }

    /// Gives up interrupted backups. Their commit objects are noted first, or they would count as unknown afterwards.
    async fn abandon_backups(&self, commits: Vec<LeaseId>, clients: Vec<ClientId>) -> Result<(), Failure> {
        for batch in commits.chunks(limits::MARKS_AT_ONCE) {
            self.commit_step(PruneStep::Abandon { clients: Vec::new(), commits: batch.to_vec() }).await?;
        }
        for batch in clients.chunks(limits::MARKS_AT_ONCE) {
            self.commit_step(PruneStep::Abandon { clients: batch.to_vec(), commits: Vec::new() }).await?;
        }
        Ok(())
    }
}
