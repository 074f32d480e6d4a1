//! The state of pruning in one repository and domain, and the steps that change it. Level 5.
//!
//! Invariant: a batch goes from retired to fenced to condemned, and only the run that began last moves it. It is
//! condemned only after every lease that could see its packs in the index has ended. No snapshot is purged while it is
//! open. `docs/design/pruning.md` gives the reasons.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use protocol::{
    failure::Failure,
    ids::{ClientId, DomainId, LeaseId, RepositoryId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{PruneOptions, PruneProgress, PruneReport, PruneStep, PruneTotals, cluster_version},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{
    Ledger, LogPosition, OpenLease,
    publish::{Published, Reuse},
};

/// The length of a text that a run reports, in characters.
const TEXT_CHARS_MAX: usize = 2000;

/// The pruning of one repository and domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruning {
    pub(super) state: State,
    /// The packs of the open batch. It and `condemned` are copy-on-write, because they may have a million names.
    pub(super) retired: Arc<BTreeSet<ObjectName>>,
    /// Packs that left the open batch. Their rows are published again before it closes.
    pub(super) spared: BTreeSet<ObjectName>,
    /// The packs of the last condemned batch. A deposed leader may still delete them.
    pub(super) condemned: Arc<BTreeSet<ObjectName>>,
    /// Segments from before the open batch that were replaced since. They serve for reading only.
    pub(super) replaced: BTreeMap<ObjectName, Published>,
    /// Segments that were in use at the fence. Later leases may know them, so this batch does not delete them.
    pub(super) in_use: BTreeSet<ObjectName>,
    /// Leases whose commit objects are known not to be snapshots.
    pub(super) ignored: BTreeSet<LeaseId>,
}

/// The part of `Pruning` that is small.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// Whether a run has ever begun. From then on the clients' old segments may be gone or outdated.
    pub is_pruned: bool,
    /// The log position of the last fence.
    pub fence: Option<LeaseId>,
    /// The id of a request to index all packs again.
    pub reindex: Option<LeaseId>,
    /// A run that an admin has asked for, with the number of the statement.
    pub wanted: Option<(u64, PruneOptions)>,
    /// The same for a measurement.
    pub measure: Option<(u64, PruneOptions)>,
    /// The claim of the run that may take steps, and the number of the statement that it serves.
    pub run: Option<(LeaseId, u64)>,
    pub batch: Option<Batch>,
    pub progress: Option<PruneProgress>,
    /// The log position up to which prune records name all purged snapshots.
    pub recorded: Option<LeaseId>,
    pub totals: PruneTotals,
    /// The totals from which the next report counts, and the report of the last run.
    pub last: Option<(PruneTotals, PruneReport)>,
}

/// Packs and segments on their way to deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The log position of its last `Retire`. Segments of later claims name none of its packs.
    pub id: LeaseId,
    /// Its phase.
    pub phase: Phase,
    /// Whether its run left work for another batch.
    pub more: bool,
    /// Leases that were open at the fence.
    pub(super) open: BTreeSet<LeaseId>,
}

/// The packs that no new segment may name, at one log position. Taking them copies no names.
#[derive(Debug, Clone, Default)]
pub struct Withdrawn([Arc<BTreeSet<ObjectName>>; 2]);

impl Withdrawn {
    /// Whether a pack is one of them.
    pub fn contains(&self, pack: &ObjectName) -> bool {
        self.0.iter().any(|packs| packs.contains(pack))
    }
}

/// The phase of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Its packs are being removed from the index.
    Retired,
    /// Since this time, no new lease sees them.
    Fenced(UnixMillis),
    /// It is being deleted.
    Condemned,
}

impl Pruning {
    /// Whether a run has ever begun here.
    pub fn is_pruned(&self) -> bool {
        self.state.is_pruned
    }

    /// The open batch.
    pub fn batch(&self) -> Option<&Batch> {
        self.state.batch.as_ref()
    }

    /// The claim of the run that may take steps.
    pub fn run(&self) -> Option<LeaseId> {
        self.state.run.map(|(claim, _)| claim)
    }

    /// The packs of the open batch.
    pub fn retired(&self) -> &BTreeSet<ObjectName> {
        &self.retired
    }

    /// Packs that left the open batch.
    pub fn spared(&self) -> &BTreeSet<ObjectName> {
        &self.spared
    }

    /// Packs that no new segment may name.
    pub fn withdrawn(&self) -> Withdrawn {
        Withdrawn([self.retired.clone(), self.condemned.clone()])
    }

    /// Whether the last run deleted this pack, and ended without a problem. If the storage lists it again, the run may
    /// have worked on a disk that was mounted by mistake.
    pub fn has_deleted(&self, pack: &ObjectName) -> bool {
        let is_complete = self.state.recorded > self.state.fence && self.last().is_some_and(|it| it.problem.is_none());
        is_complete && self.condemned.contains(pack)
    }

    /// Replaced segments that still name retired packs.
    pub fn replaced(&self) -> &BTreeMap<ObjectName, Published> {
        &self.replaced
    }

    /// The id of a request to index all packs again.
    pub fn reindex(&self) -> Option<LeaseId> {
        self.state.reindex
    }

    /// The sums over all runs.
    pub fn totals(&self) -> PruneTotals {
        self.state.totals
    }

    /// The last finished run.
    pub fn last(&self) -> Option<&PruneReport> {
        self.state.last.as_ref().map(|(_, report)| report)
    }

    /// Keeps a segment that a publication replaces readable, if it may name retired packs.
    pub(super) fn keep_replaced(&mut self, name: ObjectName, segment: Published) {
        if self.batch().is_some_and(|batch| batch.phase == Phase::Retired && name.lease < batch.id) {
            self.replaced.insert(name, segment);
        }
    }

    /// Corrects the dates that decide when the next step is due.
    pub(super) fn correct(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        self.state.last.iter_mut().for_each(|(_, last)| last.at = correct(last.at));
        if let Some(Batch { phase: Phase::Fenced(at), .. }) = &mut self.state.batch {
            *at = correct(*at);
        }
    }

    fn phase(&self) -> Option<Phase> {
        self.batch().map(|batch| batch.phase)
    }

    fn retire(&mut self, packs: &[ObjectName], more: bool, position: LeaseId, packs_max: usize) -> Result<(), Failure> {
        if !matches!(self.phase(), None | Some(Phase::Retired)) {
            return Err(Failure::invalid("a batch cannot grow after its fence"));
        }
        if self.retired.len() + packs.iter().filter(|it| !self.retired.contains(it)).count() > packs_max {
            return Err(Failure::invalid(format!("a batch holds at most {packs_max} packs")));
        }
        Arc::make_mut(&mut self.retired).extend(packs);
        self.state.batch = Some(Batch { id: position, phase: Phase::Retired, more, open: BTreeSet::new() });
        Ok(())
    }

    fn finish(&mut self, at: UnixMillis, more: bool, problem: Option<&str>) -> Result<(), Failure> {
        if !self.retired.is_empty() {
            return Err(Failure::invalid("a batch closes only when its packs are condemned or spared"));
        }
        (self.spared, self.replaced, self.in_use) = Default::default();
        let state = &mut self.state;
        let request = state.run.take().map(|(_, request)| request);
        state.batch = None;
        state.progress = None;
        if !more {
            state.wanted.take_if(|(number, _)| Some(*number) == request);
            let before = state.last.as_ref().map(|(totals, _)| *totals).unwrap_or_default();
            let report = PruneReport { at, totals: state.totals.since(&before), problem: problem.map(bounded) };
            // A request that came during this run, such as `--now` during its wait, starts another run at once. That
            // run often finds nothing left, so its report includes the work of this one.
            let counted = if state.wanted.is_some() { before } else { state.totals };
            state.last = Some((counted, report));
        }
        Ok(())
    }
}

/// A reported text, cut to a length that the ledger keeps.
pub(super) fn bounded(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

impl Reuse {
    /// The state of pruning.
    pub fn pruning(&self) -> &Pruning {
        &self.pruning
    }

    /// Whether the index has to be rebuilt from the packs.
    pub fn needs_reindex(&self) -> bool {
        let is_damaged = self.suspect_published().next().is_some();
        self.pruning.is_pruned() && (self.pruning.reindex().is_some() || is_damaged)
    }

    /// The published segments that are missing or damaged.
    pub fn suspect_published(&self) -> impl Iterator<Item = ObjectName> {
        self.suspects.segments().filter(|name| self.published.contains_key(name))
    }

    /// The segments that views name, or that may come back into them.
    pub fn segments_in_use(&self) -> BTreeSet<ObjectName> {
        let own = self.own.iter().map(|(_, name)| *name);
        self.published.keys().copied().chain(own).chain(self.suspects.segments()).collect()
    }

    /// The segments among these that the condemned batch deletes: no open lease was ever shown one of them.
    pub fn condemned_segments(&self, listed: &[(ObjectName, u64)]) -> Vec<(ObjectName, u64)> {
        let Some(batch) = self.pruning.batch().filter(|batch| batch.phase == Phase::Condemned) else {
            return Vec::new();
        };
        let in_use = self.segments_in_use();
        let is_stale = |name: &ObjectName| {
            name.lease < batch.id
                && !batch.open.contains(&name.lease)
                && !self.pruning.in_use.contains(name)
                && !in_use.contains(name)
        };
        listed.iter().filter(|(name, _)| is_stale(name)).copied().collect()
    }

    /// Whether pruning may have deleted this object on purpose. Then its absence is no damage.
    pub(super) fn may_be_deleted(&self, key: &ObjectKey) -> bool {
        match key.prefix {
            ObjectPrefix::Pack(_) => self.pruning.condemned.contains(&key.name),
            ObjectPrefix::Index(_) if self.pruning.is_pruned() => {
                !self.published.contains_key(&key.name) && self.own.iter().all(|(_, name)| *name != key.name)
            }
            ObjectPrefix::Index(_) | ObjectPrefix::Snapshot(_) => false,
        }
    }

    fn fence(&mut self, position: LeaseId, at: UnixMillis, open: BTreeSet<LeaseId>) -> Result<(), Failure> {
        match self.pruning.phase() {
            Some(Phase::Fenced(_)) => return Ok(()),
            Some(Phase::Retired) if self.needs_reindex() => {
                return Err(Failure::retry("the index is being rebuilt from the packs"));
            }
            Some(Phase::Retired) => {}
            None | Some(Phase::Condemned) => return Err(Failure::invalid("no batch waits for its fence")),
        }
        self.pruning.in_use = self.segments_in_use();
        let Pruning { state, retired, condemned, .. } = &mut self.pruning;
        // The rest of the last batch was not in this run's listing, so its deletion is over.
        *condemned = Arc::new(condemned.intersection(retired).copied().collect());
        state.fence = Some(position);
        state.batch = state.batch.take().map(|batch| Batch { phase: Phase::Fenced(at), open, ..batch });
        Ok(())
    }

    fn condemn(&mut self, domain: DomainId, is_any_lease_open: bool) -> Result<(), Failure> {
        let Pruning { state, retired, condemned, replaced, .. } = &mut self.pruning;
        let Some(batch) = state.batch.as_mut().filter(|batch| batch.phase != Phase::Retired) else {
            return Err(Failure::invalid("a batch is condemned only after its fence"));
        };
        if is_any_lease_open {
            return Err(Failure::invalid("a backup that began before the fence is still running"));
        }
        batch.phase = Phase::Condemned;
        retired.iter().for_each(|name| _ = self.suspects.remove(&ObjectPrefix::Pack(domain).object(*name)));
        Arc::make_mut(condemned).append(Arc::make_mut(retired));
        replaced.clear();
        Ok(())
    }
}

impl Ledger {
    /// Begins a run, or takes over the open batch. Returns the run's claim.
    pub(super) fn begin_prune(
        &mut self,
        log_position: LogPosition,
        repository: &RepositoryId,
        domain: &DomainId,
    ) -> Result<LeaseId, Failure> {
        let claim = self.lease_id(log_position)?.of_claim();
        let is_ordered = self.prune_options(repository, domain).is_some();
        let reuse = self.pruned_mut(repository, domain)?;
        let state = &mut reuse.pruning.state;
        let request = match (state.run, &state.batch) {
            (Some((_, request)), Some(_)) => request,
            _ if is_ordered => state.wanted.map_or(0, |(number, _)| number),
            _ => return Err(Failure::fenced("no admin has asked for this storage to be pruned")),
        };
        state.is_pruned = true;
        state.run = Some((claim, request));
        // Segments that were written under the old claim can no longer be published, so they are garbage.
        reuse.claim = None;
        Ok(claim)
    }

    /// The number of packs that one batch can hold.
    pub fn prune_batch_max(&self) -> usize {
        if self.cluster_version() >= cluster_version::FLOORS {
            limits::PRUNE_BATCH_LARGE_MAX
        } else {
            limits::PRUNE_BATCH_MAX
        }
    }

    /// Takes one step of a run.
    pub(super) fn prune(
        &mut self,
        log_position: LogPosition,
        (repository, domain): (&RepositoryId, &DomainId),
        run: &LeaseId,
        step: &PruneStep,
    ) -> Result<(), Failure> {
        let position = self.lease_id(log_position)?;
        let at = self.cluster_time();
        let is_ordered = self.prune_options(repository, domain).is_some();
        let packs_max = self.prune_batch_max();
        let open: BTreeSet<LeaseId> = self.domain_leases(repository, domain).map(|lease| lease.id).collect();

        let reuse = self.pruned_mut(repository, domain)?;
        if reuse.pruning.run() != Some(*run) {
            return Err(Failure::fenced("another prune run has taken over"));
        }
        let removes = matches!(
            step,
            PruneStep::Purge { .. } | PruneStep::Drop { .. } | PruneStep::Retire { .. } | PruneStep::Condemn
        );
        if !is_ordered && removes {
            return Err(Failure::fenced("pruning was disabled"));
        }

        let pruning = &mut reuse.pruning;
        match step {
            PruneStep::Purge { .. } | PruneStep::Abandon { .. } if pruning.batch().is_some() => {
                return Err(Failure::invalid("nothing is purged while a batch is open"));
            }
            PruneStep::Purge { client, policy, snapshots } => {
                self.check_member(client, domain)?;
                let count = self.purge((client, repository), *policy, snapshots, position)?;
                self.pruned_mut(repository, domain)?.pruning.state.totals.snapshots += count;
            }
            PruneStep::Drop { client, snapshots, summary } => {
                self.check_member(client, domain)?;
                self.drop_records((client, repository), snapshots, summary.as_ref())?;
            }
            PruneStep::Abandon { clients, commits } => {
                pruning.ignored.extend(commits);
                while pruning.ignored.len() > limits::IGNORED_COMMITS_MAX {
                    pruning.ignored.pop_first();
                }
                for client in clients {
                    self.check_member(client, domain)?;
                    let chain = self.holder(client)?.chains.get_mut(repository);
                    chain.filter(|chain| chain.lease.is_none()).into_iter().for_each(|chain| chain.left.clear());
                }
            }
            PruneStep::Retire { packs, copied, more } => {
                pruning.retire(packs, *more, position, packs_max)?;
                pruning.state.totals.bytes_copied = pruning.state.totals.bytes_copied.saturating_add(*copied);
                // A publication that was prepared before now may name these packs.
                reuse.claim = None;
            }
            PruneStep::Fence => reuse.fence(position, at, open)?,
            PruneStep::Spare { packs } => {
                let retired = Arc::make_mut(&mut pruning.retired);
                pruning.spared.extend(packs.iter().filter(|pack| retired.remove(pack)));
                // A publication that was prepared before now leaves these packs out.
                reuse.claim = None;
            }
            PruneStep::Condemn => {
                let is_any_lease_open = open.first().is_some_and(|first| Some(*first) < pruning.state.fence);
                reuse.condemn(*domain, is_any_lease_open)?;
                // A rebuild from an older backup would have to index everything again.
                self.key_changes += 1;
            }
            PruneStep::Finish { objects, bytes, is_recorded, more, problem } => {
                let totals = &mut pruning.state.totals;
                totals.objects = totals.objects.saturating_add(*objects);
                totals.bytes_deleted = totals.bytes_deleted.saturating_add(*bytes);
                pruning.finish(at, *more, problem.as_deref())?;
                if *is_recorded {
                    pruning.state.recorded = Some(position);
                }
            }
            PruneStep::Progress(progress) => {
                let activity = bounded(&progress.activity);
                let error = progress.error.as_deref().map(bounded);
                pruning.state.progress = Some(PruneProgress { activity, error, ..*progress });
            }
        }
        Ok(())
    }

    /// Records that all packs were indexed again, so that these damaged segments are no longer needed.
    pub(super) fn reindexed(
        &mut self,
        (repository, domain): (&RepositoryId, &DomainId),
        claim: &LeaseId,
        request: Option<LeaseId>,
        segments: &[ObjectName],
    ) -> Result<(), Failure> {
        let reuse = self.pruned_mut(repository, domain)?;
        if reuse.claim().is_none_or(|(current, _)| current != *claim) {
            return Err(Failure::fenced(format!("claim {claim} has ended: another orchestrator publishes now")));
        }
        // The doubts stay. They make backups check what they reuse, and a segment that returns is noticed.
        for name in segments.iter().filter(|name| reuse.suspects.has_segment(name)) {
            if let Some(segment) = reuse.published.remove(name) {
                reuse.pruning.keep_replaced(*name, segment);
            }
        }
        reuse.pruning.state.reindex.take_if(|wanted| Some(*wanted) == request);
        self.review(repository, domain);
        Ok(())
    }

    /// The open leases of a domain in a repository, oldest first.
    pub fn domain_leases(&self, repository: &RepositoryId, domain: &DomainId) -> impl Iterator<Item = &OpenLease> {
        self.open_leases().filter(move |lease| (&lease.repository, &lease.domain) == (repository, domain))
    }

    pub(super) fn pruned_mut(&mut self, repository: &RepositoryId, domain: &DomainId) -> Result<&mut Reuse, Failure> {
        let reuse = self.reuse.get_mut(&(*repository, *domain));
        reuse.ok_or_else(|| Failure::not_found("this domain has stored nothing in this storage"))
    }

    fn check_member(&self, client: &ClientId, domain: &DomainId) -> Result<(), Failure> {
        if self.enrollment(client).is_some_and(|enrollment| enrollment.domain == *domain) {
            Ok(())
        } else {
            Err(Failure::invalid(format!("client {} is not a member of this domain", client.short())))
        }
    }
}
