//! The state of pruning in one repository and domain, and the steps that change it. Cluster version 5.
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

use crate::ledger::index::publish::{Published, Reuse};

/// The length of a text that a run reports, in characters.
const TEXT_CHARS_MAX: usize = 2000;

/// The pruning of one repository and domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruning {
    pub(in crate::ledger) state: State,
    /// The packs of the open batch. It and `condemned_packs` are copy-on-write, because they may have a million names.
    pub(in crate::ledger) retired: Arc<BTreeSet<ObjectName>>,
    /// Packs that left the open batch. Their rows are published again before it closes.
    pub(in crate::ledger) spared: BTreeSet<ObjectName>,
    /// The packs of the last condemned batch. A deposed leader may still delete them.
    pub(in crate::ledger) condemned: Arc<BTreeSet<ObjectName>>,
    /// Segments from before the open batch that were replaced since. They serve for reading only.
    pub(in crate::ledger) replaced: BTreeMap<ObjectName, Published>,
    /// Segments that were in use at the fence. Later leases may know them, so this batch does not delete them.
    pub(in crate::ledger) in_use: BTreeSet<ObjectName>,
    /// Leases whose commit objects are known not to be snapshots.
    pub(in crate::ledger) ignored: BTreeSet<LeaseId>,
}

/// The fields of `DomainPruneState` that have a small, bounded size. They are stored as one part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct State {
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
    pub(in crate::ledger) open: BTreeSet<LeaseId>,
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
        let is_complete =
            self.state.recorded > self.state.fence && self.last().is_some_and(|report| report.problem.is_none());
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
    pub(in crate::ledger) fn keep_replaced(&mut self, name: ObjectName, segment: Published) {
        if self.batch().is_some_and(|batch| batch.phase == Phase::Retired && name.lease < batch.id) {
            self.replaced.insert(name, segment);
        }
    }

    /// Corrects the dates that decide when the next step is due.
    pub(in crate::ledger) fn correct(&mut self, correct: impl Fn(UnixMillis) -> UnixMillis) {
        if let Some((_, report)) = &mut self.state.last {
            report.at = correct(report.at);
        }
        if let Some(Batch { phase: Phase::Fenced(at), .. }) = &mut self.state.batch {
            *at = correct(*at);
        }
    }

    fn phase(&self) -> Option<Phase> {
        self.batch().map(|batch| batch.phase)
    }

    /// Adds packs to the open batch, or opens one.
    pub(in crate::ledger) fn retire(
        &mut self,
        packs: &[ObjectName],
        has_more_work: bool,
        position: LeaseId,
        packs_max: usize,
    ) -> Result<(), Failure> {
        if !matches!(self.phase(), None | Some(Phase::Retired)) {
            return Err(Failure::invalid("a batch cannot grow after its fence"));
        }
        let new_count = packs.iter().filter(|pack| !self.retired.contains(pack)).count();
        if self.retired.len() + new_count > packs_max {
            return Err(Failure::invalid(format!("a batch holds at most {packs_max} packs")));
        }
        Arc::make_mut(&mut self.retired).extend(packs);
        self.state.batch =
            Some(Batch { id: position, phase: Phase::Retired, more: has_more_work, open: BTreeSet::new() });
        Ok(())
    }

    /// Takes packs out of the open batch.
    pub(super) fn spare(&mut self, packs: &[ObjectName]) {
        let retired = Arc::make_mut(&mut self.retired);
        for pack in packs {
            if retired.remove(pack) {
                self.spared.insert(*pack);
            }
        }
    }

    /// Records that the commit objects of these leases are not snapshots. At the limit, the oldest are dropped.
    pub(in crate::ledger) fn ignore(&mut self, leases: &[LeaseId]) {
        self.ignored.extend(leases);
        while self.ignored.len() > limits::IGNORED_COMMITS_MAX {
            self.ignored.pop_first();
        }
    }

    /// Closes the batch. Unless the prune `has_more_work`, it also ends the request and stores the run's report.
    pub(in crate::ledger) fn finish(
        &mut self,
        at: UnixMillis,
        has_more_work: bool,
        problem: Option<&str>,
    ) -> Result<(), Failure> {
        if !self.retired.is_empty() {
            return Err(Failure::invalid("a batch closes only when its packs are condemned or spared"));
        }
        self.spared.clear();
        self.replaced.clear();
        self.in_use.clear();

        let state = &mut self.state;
        let request = state.run.take().map(|(_, request)| request);
        state.batch = None;
        state.progress = None;
        if !has_more_work {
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
pub(in crate::ledger) fn bounded(text: &str) -> String {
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

    /// Selects the listed index segments that the condemned batch may delete, because no open lease was ever shown
    /// them. Returns none unless a batch is condemned.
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
    pub(in crate::ledger) fn may_be_deleted(&self, key: &ObjectKey) -> bool {
        match key.prefix {
            ObjectPrefix::Pack(_) => self.pruning.condemned.contains(&key.name),
            ObjectPrefix::Index(_) if self.pruning.is_pruned() => {
                !self.published.contains_key(&key.name) && self.own.iter().all(|(_, name)| *name != key.name)
            }
            ObjectPrefix::Index(_) | ObjectPrefix::Snapshot(_) => false,
        }
    }

    /// Moves the batch from retired to fenced. `open_leases` are those of the domain.
    pub(in crate::ledger) fn fence(
        &mut self,
        position: LeaseId,
        at: UnixMillis,
        open_leases: BTreeSet<LeaseId>,
    ) -> Result<(), Failure> {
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
        state.batch = state.batch.take().map(|batch| Batch { phase: Phase::Fenced(at), open: open_leases, ..batch });
        Ok(())
    }

    /// Moves the batch from fenced to condemned, after which its packs may be deleted.
    pub(super) fn condemn(&mut self, domain: DomainId, is_any_lease_open: bool) -> Result<(), Failure> {
        let Pruning { state, retired, condemned, replaced, .. } = &mut self.pruning;
        let Some(batch) = state.batch.as_mut().filter(|batch| batch.phase != Phase::Retired) else {
            return Err(Failure::invalid("a batch is condemned only after its fence"));
        };
        if is_any_lease_open {
            return Err(Failure::invalid("a backup that began before the fence is still running"));
        }
        batch.phase = Phase::Condemned;
        for name in retired.iter() {
            self.suspects.remove(&ObjectPrefix::Pack(domain).object(*name));
        }
        Arc::make_mut(condemned).append(Arc::make_mut(retired));
        replaced.clear();
        Ok(())
    }
}
