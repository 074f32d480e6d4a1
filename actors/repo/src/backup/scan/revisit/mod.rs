//! Has the walk go again through the directories that changed while it read them, until they are quiet.
//!
//! The first round is the whole walk. If everything in it is older than its start, the tree is stored as it was at that
//! moment, and no other round follows. A directory with a later change is *active*. Each further round reads the active
//! directories again, takes everything else over from the previous round, and then verifies that they have kept still.
//!
//! At first all active directories must be quiet together, which gives one moment of the machine. On a machine that is
//! never quiet, each neighbourhood settles by itself. Afterwards a `recheck` searches the other directories for changes,
//! and for entries that have moved there.
//!
//! Invariant: a directory that has not settled within the bounds is reported, so the backup is not complete.

mod activity;
pub(super) mod earlier;
pub(super) mod missing;
mod recheck;
mod schedule;
pub(super) mod tree;
pub(super) mod visit;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use env::{Clock, Files, files::Metadata};
use patterns::ANY_NAME;
use protocol::{
    format::tree::{Directory, Entry},
    path::{Path, PathBuf},
    time::UnixMillis,
};
use tokio::sync::oneshot;

use self::{
    activity::{Activity, neighbourhoods},
    missing::MissingEntries,
    recheck::{Finding, Recheck},
    schedule::RoundSchedule,
    tree::{DirectoryId, WalkedTree},
    visit::DirectoryVisit,
};
use super::file::mapped_files::{has_changed_since, unix_millis};
use crate::{backup::rules::matcher::ExclusionMatcher, error::RepoError, progress::RunProgress};

/// The work that comes next while no directory is open.
pub enum BetweenRounds {
    /// There is more of it.
    Continue,
    /// The assembly must finish the round's tree, and send its root.
    EndRound(oneshot::Sender<Directory>),
    /// The caller must await [`Revisits::wait_for_next_round`].
    Wait,
    /// The next round begins, from this root of the previous one.
    StartRound(Directory),
    /// No round follows. These directories have not settled.
    Finish(Vec<PathBuf>),
}

enum Phase {
    /// A round is under way, or none follows.
    Idle,
    Deciding,
    Rechecking(Recheck),
    Assembling(oneshot::Receiver<Directory>),
    Ready(Directory),
}

/// The state that lasts from one round to the next.
pub struct Revisits {
    files: Arc<dyn Files>,
    clock: Arc<dyn Clock>,
    matcher: Arc<ExclusionMatcher>,
    pub tree: WalkedTree,
    pub missing: MissingEntries,
    pub schedule: RoundSchedule,
    phase: Phase,
    backup_started_at: UnixMillis,
    round_started_at: UnixMillis,
    /// The last visit of each active directory.
    active: BTreeMap<DirectoryId, DirectoryVisit>,
    /// The directories that the next round must read, or that the current one has yet to read.
    pending: BTreeSet<DirectoryId>,
    /// Those directories and the ones above them.
    route: BTreeSet<DirectoryId>,
    /// The active directories that the current round has read, or has found to be out of date.
    visited: BTreeSet<DirectoryId>,
    /// The directories that were still changing when their rounds ran out. They only receive missing entries after that.
    unsettled: BTreeSet<DirectoryId>,
    /// The directories in `allow_inconsistent` from which a listed name has vanished in this round.
    allowed_with_vanished_name: BTreeSet<DirectoryId>,
    /// The directories in which the last recheck has found missing entries.
    arrivals: Vec<DirectoryId>,
    /// The last round in which an old entry has gone missing while the neighbourhoods were judged apart, or 0.
    last_unlinked_loss: u32,
    /// Whether a change has come since the last recheck.
    needs_recheck: bool,
    /// Whether data may have moved, so that files can have changed without their directories.
    may_have_moved_data: bool,
}

impl Revisits {
    pub fn new(files: Arc<dyn Files>, clock: Arc<dyn Clock>, matcher: Arc<ExclusionMatcher>) -> Self {
        Self {
            schedule: RoundSchedule::new(clock.clone()),
            backup_started_at: clock.now(),
            round_started_at: clock.now(),
            files,
            clock,
            matcher,
            tree: WalkedTree::new(),
            missing: MissingEntries::default(),
            phase: Phase::Idle,
            active: BTreeMap::new(),
            pending: BTreeSet::new(),
            route: BTreeSet::new(),
            visited: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            allowed_with_vanished_name: BTreeSet::new(),
            arrivals: Vec::new(),
            last_unlinked_loss: 0,
            needs_recheck: false,
            may_have_moved_data: false,
        }
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    pub fn is_first_round(&self) -> bool {
        self.schedule.round() == 0
    }

    /// Whether a change to a path is a reason for another round.
    pub fn matters(&self, path: &Path) -> bool {
        !self.matcher.allows_inconsistent(path) && !self.files.is_in_online_copy(path)
    }

    /// Whether a change to the names in a directory is such a reason.
    pub fn matters_inside(&self, directory: &Path) -> bool {
        self.matters(&directory.join(ANY_NAME))
    }

    pub fn has_changed_during_backup(&self, metadata: &Metadata) -> bool {
        has_changed_since(metadata, self.backup_started_at, &*self.clock)
    }

    pub fn has_changed_during_round(&self, metadata: &Metadata) -> bool {
        has_changed_since(metadata, self.round_started_at, &*self.clock)
    }

    pub fn is_changing_now(&self, metadata: &Metadata) -> bool {
        has_changed_since(metadata, self.clock.now(), &*self.clock)
    }

    pub fn was_created_during_backup(&self, metadata: &Metadata) -> bool {
        metadata.birth.is_some_and(|birth| unix_millis(birth) > i128::from(self.backup_started_at.0))
    }

    /// Whether an entry existed when the backup began. Without a birth time, it may have.
    pub fn is_older_than_backup(&self, entry: &Entry) -> bool {
        entry.attributes.birth.is_none_or(|birth| unix_millis(birth) <= i128::from(self.backup_started_at.0))
    }

    /// Whether the current round must enter a directory.
    pub fn is_on_route(&self, id: DirectoryId) -> bool {
        self.route.contains(&id)
    }

    pub fn is_pending(&self, id: DirectoryId) -> bool {
        self.pending.contains(&id)
    }

    pub fn is_unsettled(&self, id: DirectoryId) -> bool {
        self.unsettled.contains(&id)
    }

    /// Starts to read a directory again. Returns its previous visit, which is empty if it was not active.
    pub fn begin_revisit(&mut self, id: DirectoryId) -> DirectoryVisit {
        self.pending.remove(&id);
        self.active.remove(&id).unwrap_or_default()
    }

    /// Records the visit of a directory that has changed, so that the end of the round verifies it.
    pub fn add_active(&mut self, id: DirectoryId, visit: DirectoryVisit) {
        self.active.insert(id, DirectoryVisit { round: self.schedule.round(), ..visit });
        self.visited.insert(id);
    }

    /// Has the next round read a directory that this one only passes through, because a subdirectory has gone.
    pub fn note_out_of_date(&mut self, id: DirectoryId) {
        if self.tree.get(id).stamp.is_some() {
            self.add_active(id, DirectoryVisit { has_vanished_name: true, ..DirectoryVisit::default() });
        }
    }

    /// Has the next round look for the new name of an entry, if its directory need not settle. The policy accepts files
    /// of different moments there, and not the loss of those that were renamed.
    pub fn note_vanished_if_allowed(&mut self, id: DirectoryId, directory: &Path) {
        if !self.matters_inside(directory) && !self.files.is_in_online_copy(directory) {
            self.allowed_with_vanished_name.insert(id);
        }
    }

    /// Forgets a directory that has left the snapshot.
    pub fn forget(&mut self, id: DirectoryId) {
        self.active.remove(&id);
        self.visited.remove(&id);
        self.unsettled.remove(&id);
    }

    /// Verifies the directories of the round that has just ended, and decides which of them the next one reads. It
    /// also reads `requested`, whether or not they have changed.
    pub fn end_round(&mut self, requested: &[PathBuf], progress: &RunProgress) {
        self.schedule.end_round();
        if self.missing.end_round() && !self.schedule.links_all_directories() {
            self.last_unlinked_loss = self.schedule.round();
        }
        // A directory that the round has not come to has gone.
        for id in std::mem::take(&mut self.pending) {
            self.active.remove(&id);
        }

        let visited = Vec::from_iter(std::mem::take(&mut self.visited).difference(&self.unsettled).copied());
        for group in neighbourhoods(&self.tree, &visited) {
            let has_given_up_data =
                group.iter().filter_map(|id| self.active.get(id)).any(DirectoryVisit::has_given_up_data);
            for id in group {
                self.active.entry(id).and_modify(|visit| visit.mark_outdated_entries(has_given_up_data));
            }
        }

        let mut activities = BTreeMap::new();
        for id in visited {
            let Some(mut visit) = self.active.remove(&id) else { continue };
            let path = self.tree.path_of(id);
            progress.record_access(Some(&path));
            activities.insert(id, visit.verify(&path, &self.matcher, &|path| self.matters(path)));
            self.active.insert(id, visit);
            self.needs_recheck = true;
        }
        self.judge(&activities);
        let to_list_again = std::mem::take(&mut self.allowed_with_vanished_name);
        if !self.schedule.has_run_out() {
            self.pending.extend(to_list_again);
        }
        self.pending.extend(requested.iter().filter_map(|path| self.tree.find(path)));
        self.phase = Phase::Deciding;
    }

    /// Makes the directories of each group pending, unless it has settled or its rounds have run out.
    fn judge(&mut self, activities: &BTreeMap<DirectoryId, Activity>) {
        let visited: Vec<DirectoryId> = activities.keys().copied().collect();
        let is_linked = self.schedule.links_all_directories();
        let groups = if is_linked { vec![visited] } else { neighbourhoods(&self.tree, &visited) };
        for group in groups {
            let mut total = Activity::default();
            let mut is_proven = true;
            for id in &group {
                total.add(&activities[id]);
                // A first visit records too little for a proof.
                let is_complete = self.active.get(id).is_some_and(|visit| visit.is_complete);
                is_proven &= is_complete || !activities[id].may_have_moved_data();
            }
            let is_settled = match self.schedule.round() {
                0 => is_proven,
                _ if self.schedule.demands_one_moment() => is_proven && total.is_one_moment(),
                _ => is_proven && total.is_lossless(),
            };
            if is_settled && !total.has_torn_file {
                continue;
            }

            self.may_have_moved_data = true;
            if !self.schedule.has_run_out() {
                self.pending.extend(group);
            } else if !is_settled {
                let is_busy =
                    |id: &DirectoryId| activities[id].may_have_moved_data() || activities[id].has_outdated_file;
                self.unsettled.extend(group.into_iter().filter(is_busy));
            }
        }
    }

    /// Does a part of the work between two rounds.
    pub fn advance(&mut self, progress: &RunProgress) -> BetweenRounds {
        match std::mem::replace(&mut self.phase, Phase::Deciding) {
            Phase::Idle | Phase::Deciding => return self.decide(),
            Phase::Rechecking(mut recheck) => {
                if recheck.advance(self, progress) {
                    self.phase = Phase::Rechecking(recheck);
                } else {
                    self.missing.end_search();
                    self.add_found(recheck.found);
                }
            }
            Phase::Assembling(receiver) => {
                self.phase = Phase::Assembling(receiver);
                return BetweenRounds::Wait;
            }
            Phase::Ready(root) => {
                self.phase = Phase::Idle;
                self.round_started_at = self.clock.now();
                self.schedule.start_round();
                return BetweenRounds::StartRound(root);
            }
        }
        BetweenRounds::Continue
    }

    /// Chooses between another round, a recheck and the end.
    fn decide(&mut self) -> BetweenRounds {
        if !self.pending.is_empty() {
            self.route = self.pending.iter().flat_map(|id| self.tree.ancestors(*id)).collect();
            let (sender, receiver) = oneshot::channel();
            self.phase = Phase::Assembling(receiver);
            return BetweenRounds::EndRound(sender);
        }

        let finds_changes = std::mem::take(&mut self.needs_recheck) && self.schedule.may_look_for_changes();
        if (finds_changes || !self.missing.is_empty()) && self.schedule.start_recheck() {
            let examines_files = finds_changes && self.may_have_moved_data;
            let examines_files_until = if examines_files { self.schedule.take_deadline_for_files() } else { None };
            self.phase = Phase::Rechecking(Recheck::start(self, finds_changes, examines_files_until));
            return BetweenRounds::Continue;
        }

        // The rechecks have run out while entries kept moving.
        if !self.missing.is_empty() {
            self.unsettled.extend(self.arrivals.iter().filter(|id| self.active.contains_key(id)));
        }
        self.phase = Phase::Idle;
        self.active.clear();
        BetweenRounds::Finish(self.unsettled.iter().map(|id| self.tree.path_of(*id)).collect())
    }

    /// Makes the directories that a recheck has found pending, with the active ones that must match them.
    fn add_found(&mut self, found: BTreeMap<DirectoryId, Finding>) {
        // A directory that has only received a missing entry is read alone. With the one that the entry came from, a
        // program that keeps moving files would prolong the backup without end.
        self.arrivals = found.iter().filter(|(_, finding)| **finding == Finding::Arrival).map(|(id, _)| *id).collect();
        if found.is_empty() {
            return;
        }
        self.may_have_moved_data = true;
        let is_changed = |id: &DirectoryId| found.get(id) == Some(&Finding::Changed);
        let mut candidates: BTreeSet<DirectoryId> = self.active.keys().copied().collect();
        candidates.retain(|id| !self.unsettled.contains(id));
        candidates.extend(found.keys().copied().filter(is_changed));
        let candidates = Vec::from_iter(candidates);

        let is_linked = self.schedule.links_all_directories();
        let groups = if is_linked { vec![candidates] } else { neighbourhoods(&self.tree, &candidates) };
        for group in groups {
            if group.iter().any(is_changed) {
                self.pending.extend(group);
            }
        }
        self.pending.extend(found.keys());
    }

    /// Waits until the assembly has finished the last round's tree, and then gives busy programs time to pause.
    pub async fn wait_for_next_round(&mut self) -> Result<(), RepoError> {
        let Phase::Assembling(receiver) = &mut self.phase else { return Ok(()) };
        let root = receiver.await.map_err(|_| RepoError::internal("the tree of the last round is missing"))?;
        self.phase = Phase::Ready(root);
        self.clock.sleep(self.schedule.delay()).await;
        Ok(())
    }
}
