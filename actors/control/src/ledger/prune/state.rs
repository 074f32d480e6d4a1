//! The state of pruning in one repository and domain, and the steps that change it.
//!
//! A batch is a set of packs on their way to deletion. Retired packs are being removed from the index, fenced ones are
//! hidden from new leases, and condemned ones may be deleted.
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
    ids::{DomainId, LeaseId},
    limits,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    replicated::{PruneOptions, PruneProgress, PruneReport, PruneTotals},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use crate::ledger::index::publish::{DedupState, PublishedSegment};

/// The length of a text that a run reports, in characters.
const TEXT_CHARS_MAX: usize = 2000;

/// The pruning of one repository and domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DomainPruneState {
    pub(in crate::ledger) core: PruneCore,
    /// The packs of the open batch. It and `condemned_packs` are copy-on-write, because they may have a million names.
    pub(in crate::ledger) retired_packs: Arc<BTreeSet<ObjectName>>,
    /// Packs that left the open batch. Their rows are published again before it closes.
    pub(in crate::ledger) spared_packs: BTreeSet<ObjectName>,
    /// The packs of the last condemned batch. A deposed leader may still delete them.
    pub(in crate::ledger) condemned_packs: Arc<BTreeSet<ObjectName>>,
    /// Segments from before the open batch that were replaced since. They serve for reading only.
    pub(in crate::ledger) replaced_segments: BTreeMap<ObjectName, PublishedSegment>,
    /// Segments that were in use at the fence. Later leases may know them, so this batch does not delete them.
    pub(in crate::ledger) segments_at_fence: BTreeSet<ObjectName>,
    /// Leases whose commit objects are known not to be snapshots.
    pub(in crate::ledger) ignored_commits: BTreeSet<LeaseId>,
}

/// The fields of `DomainPruneState` that have a small, bounded size. They are stored as one part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct PruneCore {
    /// Whether a run has ever begun. From then on the clients' old segments may be gone or outdated.
    pub has_ever_run: bool,
    /// The log position of the last fence.
    pub fence: Option<LeaseId>,
    /// The id of a request to index all packs again.
    pub reindex_request: Option<LeaseId>,
    /// A run that an admin has asked for, with the number of the statement.
    pub requested_run: Option<(u64, PruneOptions)>,
    /// The same for a measurement.
    pub requested_measurement: Option<(u64, PruneOptions)>,
    /// The claim of the run that may take steps, and the number of the statement that it serves.
    pub active_run: Option<(LeaseId, u64)>,
    pub batch: Option<PruneBatch>,
    pub progress: Option<PruneProgress>,
    /// The log position up to which prune records name all purged snapshots.
    pub recorded_through: Option<LeaseId>,
    pub totals: PruneTotals,
    /// The totals from which the next report counts, and the report of the last run.
    pub last_run: Option<(PruneTotals, PruneReport)>,
}

/// Packs and segments on their way to deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneBatch {
    /// The log position of its last `Retire`. Segments of later claims name none of its packs.
    pub id: LeaseId,
    /// Its phase.
    pub phase: BatchPhase,
    /// Whether its run left work for another batch.
    pub has_more_work: bool,
    /// Leases that were open at the fence.
    pub(in crate::ledger) leases_at_fence: BTreeSet<LeaseId>,
}

/// The packs that no new segment may name, at one log position. Taking them copies no names.
#[derive(Debug, Clone, Default)]
pub struct WithdrawnPacks([Arc<BTreeSet<ObjectName>>; 2]);

impl WithdrawnPacks {
    /// Whether a pack is one of them.
    pub fn contains(&self, pack: &ObjectName) -> bool {
        self.0.iter().any(|packs| packs.contains(pack))
    }
}

/// The phase of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchPhase {
    /// Its packs are being removed from the index.
    Retired,
    /// Since this time, no new lease sees them.
    Fenced(UnixMillis),
    /// It is being deleted.
    Condemned,
}

impl DomainPruneState {
    /// Whether a run has ever begun here.
    pub fn has_ever_run(&self) -> bool {
        self.core.has_ever_run
    }

    /// The open batch.
    pub fn batch(&self) -> Option<&PruneBatch> {
        self.core.batch.as_ref()
    }

    /// The claim of the run that may take steps.
    pub fn run_claim(&self) -> Option<LeaseId> {
        self.core.active_run.map(|(claim, _)| claim)
    }

    /// The packs of the open batch.
    pub fn retired_packs(&self) -> &BTreeSet<ObjectName> {
        &self.retired_packs
    }

    /// Packs that left the open batch.
    pub fn spared_packs(&self) -> &BTreeSet<ObjectName> {
        &self.spared_packs
    }

    /// Packs that no new segment may name.
    pub fn withdrawn_packs(&self) -> WithdrawnPacks {
        WithdrawnPacks([self.retired_packs.clone(), self.condemned_packs.clone()])
    }

    /// Whether the last run deleted this pack, and ended without a problem. If the storage lists it again, the run may
    /// have worked on a disk that was mounted by mistake.
    pub fn has_deleted(&self, pack: &ObjectName) -> bool {
        let is_complete = self.core.recorded_through > self.core.fence
            && self.last_report().is_some_and(|report| report.problem.is_none());
        is_complete && self.condemned_packs.contains(pack)
    }

    /// Replaced segments that still name retired packs.
    pub fn replaced_segments(&self) -> &BTreeMap<ObjectName, PublishedSegment> {
        &self.replaced_segments
    }

    /// The id of a request to index all packs again.
    pub fn reindex_request(&self) -> Option<LeaseId> {
        self.core.reindex_request
    }

    /// The sums over all runs.
    pub fn totals(&self) -> PruneTotals {
        self.core.totals
    }

    /// The last finished run.
    pub fn last_report(&self) -> Option<&PruneReport> {
        self.core.last_run.as_ref().map(|(_, report)| report)
    }

    /// Keeps a segment that a publication replaces readable, if it may name retired packs.
    pub(in crate::ledger) fn keep_replaced(&mut self, name: ObjectName, segment: PublishedSegment) {
        if self.batch().is_some_and(|batch| batch.phase == BatchPhase::Retired && name.lease < batch.id) {
            self.replaced_segments.insert(name, segment);
        }
    }

    /// Corrects the dates that decide when the next step is due.
    pub(in crate::ledger) fn correct_dates(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        if let Some((_, report)) = &mut self.core.last_run {
            report.at = correct(report.at);
        }
        if let Some(PruneBatch { phase: BatchPhase::Fenced(at), .. }) = &mut self.core.batch {
            *at = correct(*at);
        }
    }

    fn phase(&self) -> Option<BatchPhase> {
        self.batch().map(|batch| batch.phase)
    }

    /// Adds packs to the open batch, or opens one.
    pub(in crate::ledger) fn retire_packs(
        &mut self,
        packs: &[ObjectName],
        has_more_work: bool,
        position: LeaseId,
        packs_max: usize,
    ) -> Result<(), Failure> {
        if !matches!(self.phase(), None | Some(BatchPhase::Retired)) {
            return Err(Failure::invalid("a batch cannot grow after its fence"));
        }
        let new_count = packs.iter().filter(|pack| !self.retired_packs.contains(pack)).count();
        if self.retired_packs.len() + new_count > packs_max {
            return Err(Failure::invalid(format!("a batch holds at most {packs_max} packs")));
        }
        Arc::make_mut(&mut self.retired_packs).extend(packs);
        self.core.batch = Some(PruneBatch {
            id: position,
            phase: BatchPhase::Retired,
            has_more_work,
            leases_at_fence: BTreeSet::new(),
        });
        Ok(())
    }

    /// Takes packs out of the open batch.
    pub(super) fn spare_packs(&mut self, packs: &[ObjectName]) {
        let retired = Arc::make_mut(&mut self.retired_packs);
        for pack in packs {
            if retired.remove(pack) {
                self.spared_packs.insert(*pack);
            }
        }
    }

    /// Records that the commit objects of these leases are not snapshots. At the limit, the oldest are dropped.
    pub(in crate::ledger) fn ignore_commits(&mut self, leases: &[LeaseId]) {
        self.ignored_commits.extend(leases);
        while self.ignored_commits.len() > limits::IGNORED_COMMITS_MAX {
            self.ignored_commits.pop_first();
        }
    }

    /// Closes the batch. Unless the prune `has_more_work`, it also ends the request and stores the run's report.
    pub(in crate::ledger) fn close_batch(
        &mut self,
        at: UnixMillis,
        has_more_work: bool,
        problem: Option<&str>,
    ) -> Result<(), Failure> {
        if !self.retired_packs.is_empty() {
            return Err(Failure::invalid("a batch closes only when its packs are condemned or spared"));
        }
        self.spared_packs.clear();
        self.replaced_segments.clear();
        self.segments_at_fence.clear();

        let state = &mut self.core;
        let request = state.active_run.take().map(|(_, request)| request);
        state.batch = None;
        state.progress = None;
        if !has_more_work {
            state.requested_run.take_if(|(number, _)| Some(*number) == request);
            let before = state.last_run.as_ref().map(|(totals, _)| *totals).unwrap_or_default();
            let report = PruneReport { at, totals: state.totals.since(&before), problem: problem.map(truncated_text) };
            // A request that came during this run, such as `--now` during its wait, starts another run at once. That
            // run often finds nothing left, so its report includes the work of this one.
            let counted = if state.requested_run.is_some() { before } else { state.totals };
            state.last_run = Some((counted, report));
        }
        Ok(())
    }
}

/// A reported text, cut to a length that the ledger keeps.
pub(in crate::ledger) fn truncated_text(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

impl DedupState {
    /// The state of pruning.
    pub fn pruning(&self) -> &DomainPruneState {
        &self.pruning
    }

    /// Whether the index has to be rebuilt from the packs.
    pub fn needs_reindex(&self) -> bool {
        let is_damaged = self.suspect_published_segments().next().is_some();
        self.pruning.has_ever_run() && (self.pruning.reindex_request().is_some() || is_damaged)
    }

    /// The published segments that are missing or damaged.
    pub fn suspect_published_segments(&self) -> impl Iterator<Item = ObjectName> {
        self.suspects.segments().filter(|name| self.published.contains_key(name))
    }

    /// The segments that views name, or that may come back into them.
    pub fn segments_in_use(&self) -> BTreeSet<ObjectName> {
        let own = self.unpublished.iter().map(|(_, name)| *name);
        self.published.keys().copied().chain(own).chain(self.suspects.segments()).collect()
    }

    /// Selects the listed index segments that the condemned batch may delete, because no open lease was ever shown
    /// them. Returns none unless a batch is condemned.
    pub fn condemned_segments(&self, listed: &[(ObjectName, u64)]) -> Vec<(ObjectName, u64)> {
        let Some(batch) = self.pruning.batch().filter(|batch| batch.phase == BatchPhase::Condemned) else {
            return Vec::new();
        };
        let in_use = self.segments_in_use();
        let is_stale = |name: &ObjectName| {
            name.lease < batch.id
                && !batch.leases_at_fence.contains(&name.lease)
                && !self.pruning.segments_at_fence.contains(name)
                && !in_use.contains(name)
        };
        listed.iter().filter(|(name, _)| is_stale(name)).copied().collect()
    }

    /// Whether pruning may have deleted this object on purpose. Then its absence is no damage.
    pub(in crate::ledger) fn may_be_deleted(&self, key: &ObjectKey) -> bool {
        match key.prefix {
            ObjectPrefix::Pack(_) => self.pruning.condemned_packs.contains(&key.name),
            ObjectPrefix::Index(_) if self.pruning.has_ever_run() => {
                !self.published.contains_key(&key.name) && self.unpublished.iter().all(|(_, name)| *name != key.name)
            }
            ObjectPrefix::Index(_) | ObjectPrefix::Snapshot(_) => false,
        }
    }

    /// Moves the batch from retired to fenced. `open_leases` are those of the domain.
    pub(in crate::ledger) fn fence_batch(
        &mut self,
        position: LeaseId,
        at: UnixMillis,
        open_leases: BTreeSet<LeaseId>,
    ) -> Result<(), Failure> {
        match self.pruning.phase() {
            Some(BatchPhase::Fenced(_)) => return Ok(()),
            Some(BatchPhase::Retired) if self.needs_reindex() => {
                return Err(Failure::retry("the index is being rebuilt from the packs"));
            }
            Some(BatchPhase::Retired) => {}
            None | Some(BatchPhase::Condemned) => return Err(Failure::invalid("no batch waits for its fence")),
        }
        self.pruning.segments_at_fence = self.segments_in_use();
        let DomainPruneState { core: state, retired_packs: retired, condemned_packs: condemned, .. } =
            &mut self.pruning;
        // The rest of the last batch was not in this run's listing, so its deletion is over.
        *condemned = Arc::new(condemned.intersection(retired).copied().collect());
        state.fence = Some(position);
        state.batch = state.batch.take().map(|batch| PruneBatch {
            phase: BatchPhase::Fenced(at),
            leases_at_fence: open_leases,
            ..batch
        });
        Ok(())
    }

    /// Moves the batch from fenced to condemned, after which its packs may be deleted.
    pub(super) fn condemn_batch(&mut self, domain: DomainId, is_any_lease_open: bool) -> Result<(), Failure> {
        let DomainPruneState {
            core: state,
            retired_packs: retired,
            condemned_packs: condemned,
            replaced_segments: replaced,
            ..
        } = &mut self.pruning;
        let Some(batch) = state.batch.as_mut().filter(|batch| batch.phase != BatchPhase::Retired) else {
            return Err(Failure::invalid("a batch is condemned only after its fence"));
        };
        if is_any_lease_open {
            return Err(Failure::invalid("a backup that began before the fence is still running"));
        }
        batch.phase = BatchPhase::Condemned;
        for name in retired.iter() {
            self.suspects.remove(&ObjectPrefix::Pack(domain).object(*name));
        }
        Arc::make_mut(condemned).append(Arc::make_mut(retired));
        replaced.clear();
        Ok(())
    }
}
