//! One machine with a primary and a copy, and the leader's background work on them.
//!
//! Every decision is the product's. The scene only calls them in the leader's order, and notes which location has the
//! data of which snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use protocol::{
    record::{Layer, Selector, Storage},
    replicated::{Extent, TreeSize},
    wire::ReviewedSnapshot,
};

use super::{super::*, Action, State};
use crate::{
    prune::{DuePurges, InheritedSnapshots},
    retention::{RetentionHistory, SignedCommits, SignedFacts, is_expired},
    snapshots::RetentionState,
};

/// The settings of the job `db`, whose rules keep all its snapshots. Only some scenes have them, because they are slow
/// to resolve.
const DB_JOB: [&str; 2] = ["sources@db=/dumps", "keep_last@db=9"];
pub const COPY_SLOT: u8 = 1;

/// The kind of the target and its successor that an action needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryKind {
    Backups,
    ShrinkingBackups,
    Imports,
}

/// Snapshots are named by their sequence numbers.
#[derive(Clone)]
pub struct Scene {
    pub site: Site,
    pub state: Option<State>,
    pub policy: Layer,
    pub storage: Storage,
    pub target: u64,
    /// The backup after the target in its series, if there is one.
    pub successor: Option<u64>,
    /// The snapshots whose data is whole in the primary.
    pub in_primary: BTreeSet<u64>,
    pub in_copy: BTreeSet<u64>,
    /// A replacement that the machine has committed ahead of the action.
    pub early_replacement: Option<u64>,
    /// The size that the leader finds when it measures a snapshot.
    megabytes: BTreeMap<u64, u64>,
    record_version: u64,
}

impl Scene {
    fn empty() -> Self {
        let mut scene = Self {
            site: Site::new(),
            state: None,
            policy: Layer::default(),
            storage: storage_with_copies(&["usb"]),
            target: 0,
            successor: None,
            in_primary: BTreeSet::new(),
            in_copy: BTreeSet::new(),
            early_replacement: None,
            megabytes: BTreeMap::new(),
            record_version: 1,
        };
        scene.set_policy(&["keep_last=1"]);
        scene.publish(Payload::Storage(scene.storage.clone()));
        scene
    }

    /// The target and its successor under `keep_last=1`, and two snapshots that no action aims at. Those belong to the
    /// job `mail`, which is not in the policy.
    pub fn with_history(state: Option<State>, kind: HistoryKind) -> Self {
        static EMPTY: LazyLock<Scene> = LazyLock::new(Scene::empty);
        let mut scene = Self { state, ..EMPTY.clone() };
        scene.make_history(kind);
        scene.check_snapshots();
        scene
    }

    /// Brings the state about. With `is_erased`, the target becomes the original of a pinned replacement first.
    pub fn ready_for(mut self, action: Action, is_erased: bool) -> Self {
        action.prepare(&mut self);
        if is_erased {
            self.erase_target();
        }
        if let Some(state) = self.state {
            state.establish(&mut self, action);
        }
        self.check_snapshots();
        self
    }

    fn make_history(&mut self, kind: HistoryKind) {
        if self.has(State::OtherJob) {
            self.set_policy(&DB_JOB);
        }
        let series = match self.state {
            Some(State::OtherJob) => series_of_job("db"),
            Some(State::RemovedJob) => series_of_job("removed"),
            _ => series_id(0),
        };
        let is_import = kind == HistoryKind::Imports || self.has(State::Import);
        let has_shrunk = kind == HistoryKind::ShrinkingBackups || self.has(State::Hold);
        let is_mail_copied = self.has(State::JobPrunedBeforePromotion);

        if is_mail_copied {
            self.back_up(series_of_job("mail"), false, 100);
        }
        self.target = self.back_up(series, is_import, 100);
        self.site.wait(1);
        if self.state.is_some_and(State::has_lagging_copy) {
            self.run_round();
        }
        if !self.has(State::LastOfSeries) {
            let successor = self.back_up(series, is_import, if has_shrunk { 1 } else { 100 });
            self.successor = Some(successor);
            if self.has(State::Unmeasured) {
                self.megabytes.remove(&successor);
            }
        }
        for _ in 0..2 {
            self.back_up(series_of_job("mail"), false, 100);
        }
    }

    fn back_up(&mut self, series: SeriesId, is_import: bool, megabytes: u64) -> u64 {
        let original = is_import.then_some(self.site.now());
        let sequence = self.site.commit(Backup { series, original, ..BACKUP }).commit.sequence;
        self.in_primary.insert(sequence);
        if !is_import {
            self.megabytes.insert(sequence, megabytes);
        }
        sequence
    }

    /// Leaves an original whose grace period is over. The copy has its replacement, unless the state says otherwise.
    fn erase_target(&mut self) {
        self.pin_target();
        self.run_round();
        let replacement = self.rewrite();
        self.site.link(&[(self.target, replacement)]).unwrap();
        if !self.has(State::UncopiedRewrite) {
            self.run_round();
        }
        self.site.wait(8);
    }

    pub fn has(&self, state: State) -> bool {
        self.state == Some(state)
    }

    /// The target, or the replacement that stands for it.
    pub fn current(&self) -> SnapshotRecord {
        let entries = self.site.ledger.history_entries(&client(0));
        let entry = entries.iter().find(|entry| entry.original.commit.sequence == self.target).unwrap();
        entry.current.clone()
    }

    /// Pins the target. If it has expired, that takes an undelete.
    pub fn pin_target(&mut self) {
        let is_forgotten = self.site.ledger.is_forgotten(&self.site.snapshot(self.target));
        let action = if is_forgotten { DispositionAction::Undelete } else { DispositionAction::Pin };
        self.site.mark(action, &[self.target]).unwrap();
    }

    /// Commits a replacement of the current snapshot.
    pub fn rewrite(&mut self) -> u64 {
        if let Some(replacement) = self.early_replacement.take() {
            return replacement;
        }
        let current = self.current();
        let backup = Backup { series: current.commit.series, original: Some(current.taken_at()), ..BACKUP };
        let replacement = self.site.commit(backup).commit.sequence;
        self.in_primary.insert(replacement);
        replacement
    }

    pub fn publish(&mut self, payload: Payload) {
        self.record_version += 1;
        self.site.records.insert(record(ADMIN, self.record_version, payload));
    }

    pub fn set_policy(&mut self, settings: &[&str]) {
        self.policy.settings.extend(layer_with_jobs(settings).settings);
        self.record_version += 1;
        let policies = [(Selector::Cluster, self.policy.clone())].into();
        self.site.records.insert_all(policy_records(self.record_version, &policies));
    }

    pub fn run_round(&mut self) {
        self.site.round(COPY_SLOT);
        self.in_copy.extend(&self.in_primary);
    }

    /// Completes a round after a rewrite, a promotion or a rebuild, unless the state has the copy away.
    pub fn update_reachable_copy(&mut self) {
        let is_away = self.state.is_some_and(|state| state.has_lagging_copy() || state == State::UncopiedRewrite);
        if !is_away && let Some(copy) = self.storage.copies().first() {
            self.site.round(copy.slot);
        }
    }

    /// Promotes the copy as it is. The old primary is lost.
    pub fn promote(&mut self) {
        self.storage.promote(COPY_SLOT, UnixMillis(self.site.now().0 + 1)).unwrap();
        self.publish(Payload::Storage(self.storage.clone()));
        self.in_primary = std::mem::take(&mut self.in_copy);
    }

    pub fn restorable(&self) -> Vec<SnapshotRecord> {
        self.in_primary.iter().map(|sequence| self.site.snapshot(*sequence)).collect()
    }

    pub fn history(&self, overrides: &[(String, String)]) -> RetentionHistory {
        RetentionHistory::of((&self.site.records, &self.site.ledger), &client(0), overrides, self.site.now()).unwrap()
    }

    fn signed_dates(&self) -> SignedCommits {
        self.site
            .ledger
            .history(&client(0))
            .into_iter()
            .map(|snapshot| (snapshot.id, SignedFacts::at(snapshot.taken_at())))
            .collect()
    }

    /// The answer to an operator's `review_snapshots`. It has retention's reasons only if overrides are given.
    pub fn review(&self, overrides: Option<&[(String, String)]>) -> Vec<ReviewedSnapshot> {
        let reasons = overrides.map(|overrides| self.history(overrides).keep_reasons(&self.signed_dates()));
        let reasons = reasons.unwrap_or_default();
        let reviewed = |snapshot: &SnapshotRecord| ReviewedSnapshot {
            record: snapshot.clone(),
            disposition: self.site.ledger.disposition_of(snapshot),
            keep: reasons.get(&snapshot.id).map(|reasons| reasons.iter().map(ToString::to_string).collect()),
        };
        self.site.ledger.history(&client(0)).into_iter().map(reviewed).collect()
    }

    /// The snapshots that `snapshot retention` shows as expiring, expired or forgotten. A replaced original is not
    /// among them, because its erasure has promised a replacement.
    pub fn shown_as_given_up(&self) -> Vec<SnapshotRecord> {
        let entries = self.site.ledger.history_entries(&client(0));
        let mut review = self.review(Some(&[]));
        review.retain(|reviewed| RetentionState::of(reviewed) != RetentionState::Keep);
        review.retain(|reviewed| entries.iter().any(|entry| entry.current.id == reviewed.record.id));
        review.into_iter().map(|reviewed| reviewed.record).collect()
    }

    /// Attests and measures the snapshots, as the leader does soon after a backup, a rebuild or a promotion.
    fn check_snapshots(&mut self) {
        let listed = self.site.ledger.visible_snapshots(&client(0)).into_iter();
        let listed: Vec<u64> = listed.map(|snapshot| snapshot.commit.sequence).collect();
        let damaged: Vec<u64> = listed.into_iter().filter(|sequence| !self.in_primary.contains(sequence)).collect();
        if !damaged.is_empty() {
            self.site.attest_damage(&damaged, false);
        }

        for (&sequence, megabytes) in &self.megabytes {
            if self.site.ledger.extent(&self.site.snapshot(sequence)).is_none() {
                let extent = Extent { size: TreeSize { chunks: 1, bytes: megabytes << 20 }, ..Extent::default() };
                let command = Command::RecordExtent { client: client(0), repository: repository(1), sequence, extent };
                self.site.apply(command).unwrap();
            }
        }
    }

    pub fn apply_retention(&mut self) -> RetentionHistory {
        self.check_snapshots();
        let history = self.history(&[]);
        for expiry in history.expiries(&self.signed_dates()) {
            self.site.apply(Command::ExpireSnapshots { expiry }).unwrap();
        }
        history
    }

    /// Runs a prune in the order of `orchestrator::prune`, up to the deletion of all that no root of the mark needs.
    pub fn prune(&mut self) {
        if self.has(State::RunningBackup) {
            self.site.apply(fresh_grant(&self.site.ledger, 1, 1)).unwrap();
        }
        if self.has_only_given_up_snapshots() {
            return;
        }
        let run = self.site.begin_prune();
        let has_due_snapshots = !self.site.purgeable_in_days(0).is_empty();
        let is_paused = has_due_snapshots && self.apply_retention().purge_policy().is_none();

        let Site { records, ledger } = &self.site;
        let mut due = DuePurges::of((records, ledger), &client(0), &repository(1), self.site.now()).snapshots;
        if is_paused {
            due.retain(|sequence| {
                let disposition = ledger.disposition_of(&self.site.snapshot(*sequence));
                !disposition.is_some_and(|disposition| disposition.forgotten().is_some_and(is_expired))
            });
        }
        for step in [
            PruneStep::Purge { client: client(0), policy: 0, snapshots: due.into_iter().collect() },
            PruneStep::Retire { packs: vec![object(run, 9)], copied: 0, more: false },
            PruneStep::Fence,
        ] {
            self.site.prune(run, step).unwrap();
        }
        if self.site.prune(run, PruneStep::Condemn).is_err() {
            return;
        }

        let input = self.site.ledger.mark_input(&repository(1), &DOMAIN, &[]).unwrap();
        let member = input.members.iter().find(|member| member.client == client(0)).unwrap();
        self.in_primary.retain(|sequence| member.roots.iter().any(|root| root.sequence == *sequence));
        let finish = PruneStep::Finish { objects: 1, bytes: 1, is_recorded: true, more: false, problem: None };
        self.site.prune(run, finish).unwrap();
    }

    /// Looks for the inherited snapshots in the primary, as `orchestrator::prune::last_snapshots` does.
    fn has_only_given_up_snapshots(&self) -> bool {
        let Site { records, ledger } = &self.site;
        let is_stored = |snapshot: &SnapshotRecord| self.in_primary.contains(&snapshot.commit.sequence);
        let inherited = InheritedSnapshots::of((records, ledger), &client(0), &repository(1), self.site.now());
        inherited.into_iter().any(|InheritedSnapshots { listed, given_up, .. }| {
            !listed.iter().any(is_stored) && given_up.iter().any(|(snapshot, _)| is_stored(snapshot))
        })
    }
}
