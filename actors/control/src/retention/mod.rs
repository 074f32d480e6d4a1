//! Retention: the snapshots that a client's policy keeps, and the reason for each.
//!
//! Invariant: a snapshot expires only if two evaluations agree. One uses the ledger's dates, which only a leader
//! controls. The other uses the dates in the signed commits, which only the client controls.
//!
//! The client alone states the original time of an import. So an import neither expires nor displaces anything until an
//! admin has accepted it, and it never displaces an ordinary snapshot. Those displace the accepted imports of their own
//! series, which are rewritten snapshots without a link. One with a link is judged by the record of its original.

mod alarm;
mod by_hand;
mod changes;
mod disks;
mod evidence;
mod exclusions;
mod holds;
mod jobs;
mod last_consistent;
mod lockout;
mod measured;
mod partial;
mod returns;
mod rules;
mod signed;
mod signs;
#[cfg(test)]
mod tests;
pub mod thresholds;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId, SnapshotId},
    limits,
    record::{Payload, Subject},
    replicated::{Disposition, Expiry, Forgotten, ForgottenBy, SnapshotRecord},
    time::UnixMillis,
};

pub(crate) use self::evidence::{UnneededRecords, unneeded_records};
pub use self::{
    alarm::{Alarm, LossSign, unusual_amounts},
    changes::{MeasuredBackup, SeriesChanges},
    exclusions::confirm_exclusion,
    holds::{ClientHolds, HoldReleases},
    jobs::RetentionByJob,
    partial::PartialChange,
    returns::AwaitedReturn,
    rules::{DatedSnapshot, KeepReason},
    signed::{SignedCommits, SignedFacts},
};
use crate::{
    Ledger, RecordSet,
    advice::Cure,
    ledger::purged_memory_secs,
    policy::{PolicyLayers, SelectedPolicies},
};
pub use crate::{
    ledger::{is_expired, is_judged},
    policy::keep_rules::{HOLDS_FIELD, KeepRules, depends_on, is_keep_field},
};

/// The override by which a preview treats all imports as accepted. It is not a policy field.
pub const ACCEPT_IMPORTS: &str = "accept_imports";

/// The override by which a preview releases the holds of the series with this id. It is not a policy field either.
pub const RELEASE_SERIES: &str = "release_series";
/// A lease that follows all others.
const LAST_LEASE: LeaseId = LeaseId { incarnation: u32::MAX, index: u64::MAX };

/// Whether any policy sets a field that `is_wanted` names.
pub fn any_policy_sets(records: &RecordSet, is_wanted: impl Fn(&str) -> bool) -> bool {
    let Ok(Some(index)) = records.policy_index() else { return false };
    let mut layers = index.policies.values().filter_map(|hash| records.policy(hash).ok());
    layers.any(|(_, layer)| layer.settings.keys().any(|name| is_wanted(name)))
}

impl RecordSet {
    /// The last lease whose imports an admin has accepted for retention.
    pub fn accepted_imports(&self, client: &ClientId) -> Option<LeaseId> {
        match self.winner(&Subject::AcceptedImports(*client))?.payload() {
            Payload::AcceptedImports(accepted) => Some(accepted.through),
            _ => None,
        }
    }
}

/// One client's snapshots and retention rules, copied out of the ledger.
#[derive(Debug, Clone)]
pub struct RetentionHistory {
    /// The client.
    pub client: ClientId,
    /// The rules of each job.
    pub rules: RetentionByJob,
    /// The entry number of the policy amendment that the rules come from.
    pub policy_entry: u64,
    /// The reason why nothing expires at present, for a person.
    pub pause_reason: Option<String>,
    /// The `HistoryEntry::judged_record` of all snapshots with their marks, oldest first. Dates are corrected for wrong
    /// clocks.
    pub snapshots: Vec<(SnapshotRecord, Option<Disposition>)>,
    holds: ClientHolds,
    steps_by_series: Vec<Vec<by_hand::MeasuredStep>>,
    /// The holds that there would be without the damage. `None` if there is no damage.
    holds_if_whole: Option<ClientHolds>,
    damaged: BTreeSet<SnapshotId>,
    read_by_shares: BTreeSet<SnapshotId>,
    /// The snapshots that the client's unfinished recovery reads. Their number is bounded.
    read_by_recovery: Vec<SnapshotId>,
    /// The last lease whose imports are accepted.
    imports_accepted_through: Option<LeaseId>,
}

impl RetentionHistory {
    /// Fails if one of the client's policies is missing, or has a retention setting that this program cannot read.
    /// `overrides` set fields to other values.
    pub fn of(
        (records, ledger): (&RecordSet, &Ledger),
        client: &ClientId,
        overrides: &[(String, String)],
        now: UnixMillis,
    ) -> Result<Self, Failure> {
        let enrollment = ledger.enrollment(client);
        let enrollment =
            enrollment.ok_or_else(|| Failure::not_found(format!("there is no client {}", client.short())))?;
        check_policies_are_current(records, ledger)?;
        let layers = SelectedPolicies::of(records, enrollment)?.layers();
        check_fields_are_readable(&layers)?;

        let (accepting, overrides): (Vec<_>, Vec<_>) = overrides.iter().partition(|(name, _)| name == ACCEPT_IMPORTS);
        let accepted = if accepting.is_empty() { records.accepted_imports(client) } else { Some(LAST_LEASE) };
        let (releasing, overrides): (Vec<_>, Vec<_>) =
            overrides.into_iter().partition(|(name, _)| name == RELEASE_SERIES);
        let mut releases = records.released_holds(client);
        releases.by_series.extend(releasing.iter().filter_map(|(_, id)| Some((id.parse().ok()?, LAST_LEASE))));
        if overrides.iter().any(|(name, value)| name == HOLDS_FIELD && value == "false") {
            releases.of_all = Some(LAST_LEASE);
        }
        if let Some((name, _)) = overrides.iter().find(|(name, _)| !depends_on(name)) {
            return Err(Failure::invalid(format!(
                "{name} has no effect on retention: give keep_*, time_zone or {HOLDS_FIELD}"
            )));
        }
        let rules = RetentionByJob::with_overrides(&layers, &overrides).map_err(Failure::invalid)?;

        // The commits in a removed storage cannot be read, and its snapshots must not come back.
        let mut snapshots = Vec::new();
        for entry in ledger.history_entries(client) {
            if !records.is_storage_removed(&entry.original.repository) {
                let at = ledger.corrected_time(entry.original.at);
                snapshots.push((SnapshotRecord { at, ..entry.judged_record().into_owned() }, entry.disposition));
            }
        }

        let jobs = rules.jobs_with_holds();
        let damaged = ledger.incomplete_snapshots(client);
        let holds_with = |damaged: &BTreeSet<SnapshotId>| {
            ClientHolds::with_inputs((records, ledger), client, &jobs, &releases, damaged)
        };
        Ok(Self {
            client: *client,
            policy_entry: ledger.policy_entry(),
            pause_reason: retention_pause_reason(ledger, client, now),
            holds: holds_with(&damaged),
            steps_by_series: by_hand::steps_by_series(ledger, client),
            holds_if_whole: (!damaged.is_empty()).then(|| holds_with(&BTreeSet::new())),
            rules,
            snapshots,
            damaged,
            read_by_shares: ledger.shared_snapshots(client, now),
            read_by_recovery: ledger
                .last_report(client)
                .and_then(|stored| stored.report.unfinished_recovery())
                .unwrap_or_default(),
            imports_accepted_through: accepted,
        })
    }

    /// The snapshots that retention judges: all but those that a person has forgotten, and purged ones.
    pub fn judged_snapshots(&self) -> impl Iterator<Item = &(SnapshotRecord, Option<Disposition>)> {
        self.snapshots.iter().filter(|(_, disposition)| is_judged(*disposition))
    }

    /// Whether snapshots stay until their sizes have been measured.
    pub fn needs_measuring(&self) -> bool {
        !self.holds.awaiting_measurement.is_empty()
    }

    /// The policy entry under which expired snapshots may be purged. None while retention is paused.
    pub fn purge_policy(&self) -> Option<u64> {
        self.pause_reason.is_none().then_some(self.policy_entry)
    }

    /// The reasons for keeping each judged snapshot. One without any expires.
    pub fn keep_reasons(&self, signed: &SignedCommits) -> BTreeMap<SnapshotId, BTreeSet<KeepReason>> {
        let judged = || self.judged_snapshots().map(|(snapshot, _)| snapshot);
        let by_ledger = self.apply_rules(judged(), |snapshot| Some(snapshot.taken_at()), &self.damaged);
        let by_client = self.apply_rules(
            judged(),
            |snapshot| signed.get(&snapshot.id).map(|facts| facts.taken_at),
            &BTreeSet::new(),
        );
        let kept_for_disk = self.kept_for_lost_disks();
        let last_consistent = self.last_consistent_snapshots(signed);

        let mut all = BTreeMap::new();
        for (snapshot, disposition) in self.judged_snapshots() {
            let id = &snapshot.id;
            let mut reasons = by_ledger.get(id).cloned().unwrap_or_default();
            if *disposition == Some(Disposition::Pinned) {
                reasons.insert(KeepReason::Pinned);
            }
            if self.read_by_shares.contains(id) {
                reasons.insert(KeepReason::Shared);
            }
            if self.read_by_recovery.contains(id) {
                reasons.insert(KeepReason::Recovering);
            }
            if last_consistent.contains(id) {
                reasons.insert(KeepReason::LastConsistent);
            }
            reasons.extend(self.holds.held.get(id));
            reasons.extend(self.holds.alarm_reasons(snapshot));
            if self.holds.held.contains_key(id) || reasons.contains(&KeepReason::Lockout) {
                reasons.remove(&KeepReason::Alarm);
            }

            // The other reasons are precautions. Only the first is given, and only if nothing else keeps the snapshot.
            match by_client.get(id) {
                _ if !reasons.is_empty() => {}
                None => _ = reasons.insert(KeepReason::Unreadable),
                Some(by_client) if !by_client.is_empty() => _ = reasons.insert(KeepReason::ClientClock),
                Some(_) if kept_for_disk.contains(id) => _ = reasons.insert(KeepReason::HasMissingSource),
                Some(_) => reasons.extend(self.precautionary_reason(id, *disposition)),
            }
            all.insert(*id, reasons);
        }
        self.keep_unique_backups(signed, &mut all);
        self.keep_damaged_together(signed, &mut all);
        all
    }

    /// Keeps all damaged snapshots of a series while one of them is kept, or would be kept if it were whole.
    ///
    /// The ledger drops the damage of an expired snapshot. That one would then come back to stand in for a damaged one,
    /// be found damaged, and expire again, without end.
    fn keep_damaged_together(
        &self,
        signed: &SignedCommits,
        reasons_by_id: &mut BTreeMap<SnapshotId, BTreeSet<KeepReason>>,
    ) {
        let Some(holds) = self.holds_if_whole.clone() else { return };
        let judged = || self.judged_snapshots().map(|(snapshot, _)| snapshot);
        let damaged = || judged().filter(|snapshot| self.damaged.contains(&snapshot.id));
        let series_of = |snapshot: &SnapshotRecord| (snapshot.repository, snapshot.commit.series);

        // This is the evaluation that would follow their expiry.
        let whole = Self { holds, holds_if_whole: None, damaged: BTreeSet::new(), ..self.clone() };
        let if_whole = whole.keep_reasons(signed);
        let is_kept = |snapshot: &&SnapshotRecord| {
            [&*reasons_by_id, &if_whole]
                .iter()
                .filter_map(|kept| kept.get(&snapshot.id))
                .any(|reasons| !reasons.is_empty())
        };
        let staying: BTreeSet<_> = damaged().filter(is_kept).map(series_of).collect();

        for snapshot in damaged().filter(|snapshot| staying.contains(&series_of(snapshot))) {
            let reasons = reasons_by_id.entry(snapshot.id).or_default();
            // The signed dates are judged without the damage, so this reason need not mean that the clocks differ.
            reasons.remove(&KeepReason::ClientClock);
            if reasons.is_empty() {
                reasons.insert(KeepReason::Damaged);
            }
        }
    }

    /// The snapshots that the rules keep among those that have a lost disk.
    fn kept_for_lost_disks(&self) -> BTreeSet<SnapshotId> {
        let mut kept = BTreeSet::new();
        for having in &self.holds.snapshots_by_lost_disk {
            let snapshots =
                self.judged_snapshots().map(|(snapshot, _)| snapshot).filter(|snapshot| having.contains(&snapshot.id));
            for (id, reasons) in self.apply_rules(snapshots, |snapshot| Some(snapshot.taken_at()), &self.damaged) {
                if !reasons.is_empty() {
                    kept.insert(id);
                }
            }
        }
        kept
    }

    /// A reason for keeping a snapshot that no rule keeps.
    fn precautionary_reason(&self, id: &SnapshotId, disposition: Option<Disposition>) -> Option<KeepReason> {
        if self.holds.kept_without_alert.contains(id) {
            Some(KeepReason::AtRisk)
        } else if self.holds.before_exclusion.contains(id) {
            Some(KeepReason::BeforeExclusion)
        } else if self.pause_reason.is_some() && disposition.is_none() {
            Some(KeepReason::Paused)
        } else if self.holds.awaiting_measurement.contains(id) {
            Some(KeepReason::Unmeasured)
        } else {
            None
        }
    }

    /// The commands that bring the ledger's marks in line with the policy. They expire the snapshots that nothing
    /// keeps, and restore the expired ones that are kept again.
    pub fn expiries(&self, signed: &SignedCommits) -> Vec<Expiry> {
        let reasons = self.keep_reasons(signed);
        let mut expiries = Vec::<Expiry>::new();
        for (snapshot, disposition) in self.judged_snapshots() {
            let is_kept = reasons.get(&snapshot.id).is_some_and(|reasons| !reasons.is_empty());
            let is_marked = disposition.is_some_and(|disposition| disposition.forgotten().is_some());
            let is_mark_correct = is_kept != is_marked;
            if is_mark_correct {
                continue;
            }
            let can_take_more = |expiry: &Expiry| {
                let len = expiry.expire.len() + expiry.restore.len();
                expiry.repository == snapshot.repository && len < limits::MARKS_AT_ONCE
            };
            if !expiries.last().is_some_and(can_take_more) {
                let client = self.client;
                let repository = snapshot.repository;
                let policy = self.policy_entry;
                expiries.push(Expiry { client, repository, policy, expire: Vec::new(), restore: Vec::new() });
            }
            if let Some(Expiry { expire, restore, .. }) = expiries.last_mut() {
                let list = if is_kept { restore } else { expire };
                list.push(snapshot.commit.sequence);
            }
        }
        expiries
    }

    /// The snapshots that an integrity check at `now` compares: every one that can have justified a recent expiry.
    pub fn checkable_snapshots(&self, now: UnixMillis) -> impl Iterator<Item = &(SnapshotRecord, Option<Disposition>)> {
        let is_recent = move |forgotten: &Forgotten| {
            forgotten.purged.is_none() || forgotten.at.plus_secs(purged_memory_secs()) > now
        };
        self.snapshots
            .iter()
            .filter(move |(_, disposition)| disposition.as_ref().and_then(Disposition::forgotten).is_none_or(is_recent))
    }

    /// The expired snapshots that the signed policy keeps by their signed dates. Adding snapshots to an evaluation
    /// never makes it keep more of the others, so later snapshots cannot turn an honest expiry into one of these.
    pub fn unjustified_expiries(&self, signed: &SignedCommits, now: UnixMillis) -> Vec<SnapshotId> {
        // A lost commit may have been the one that displaced them. The mark reports the loss.
        if !self.rules.is_off() && self.checkable_snapshots(now).any(|(snapshot, _)| !signed.contains_key(&snapshot.id))
        {
            return Vec::new();
        }
        let all = self.checkable_snapshots(now).map(|(snapshot, _)| snapshot);
        let signed_date = |snapshot: &SnapshotRecord| {
            Some(signed.get(&snapshot.id).map_or(snapshot.taken_at(), |facts| facts.taken_at))
        };
        let kept = self.apply_rules(all, signed_date, &BTreeSet::new());

        let mut unjustified = Vec::new();
        for (snapshot, disposition) in self.checkable_snapshots(now) {
            let Some(forgotten) = disposition.as_ref().and_then(Disposition::forgotten) else { continue };
            let is_checked = is_expired(forgotten) || forgotten.by == ForgottenBy::Policy(self.policy_entry);
            let must_be_kept =
                kept.get(&snapshot.id).is_some_and(|reasons| reasons.iter().any(|reason| reason.is_binding()));
            // It may have expired in the place of an original that was undeleted since.
            let was_replacement = snapshot.replaces().is_some();
            if is_checked && must_be_kept && !was_replacement {
                unjustified.push(snapshot.id);
            }
        }
        unjustified
    }

    /// Applies the rules to each repository and series. Its ordinary snapshots are judged without its imports.
    /// Snapshots without a date are left out.
    fn apply_rules<'a>(
        &self,
        snapshots: impl Iterator<Item = &'a SnapshotRecord>,
        date: impl Fn(&SnapshotRecord) -> Option<UnixMillis>,
        missing_data: &BTreeSet<SnapshotId>,
    ) -> BTreeMap<SnapshotId, BTreeSet<KeepReason>> {
        let mut by_series: BTreeMap<_, (Vec<SnapshotId>, Vec<DatedSnapshot>)> = BTreeMap::new();
        let mut unaccepted = Vec::new();
        for snapshot in snapshots {
            let is_import = snapshot.original_time().is_some();
            if is_import && Some(snapshot.commit.lease) > self.imports_accepted_through {
                unaccepted.push((snapshot.id, BTreeSet::from([KeepReason::Imported])));
                continue;
            }
            let Some(at) = date(snapshot) else { continue };
            let (ids, dated) = by_series.entry((snapshot.repository, snapshot.commit.series, is_import)).or_default();
            let sequence = snapshot.commit.sequence;
            let is_complete = snapshot.commit.complete;
            ids.push(snapshot.id);
            dated.push(DatedSnapshot {
                sequence,
                at,
                is_complete,
                is_missing_data: missing_data.contains(&snapshot.id),
            });
        }
        let mut judged = BTreeMap::from_iter(unaccepted);
        for (&(repository, series, is_import), (ids, dated)) in &by_series {
            let reasons = match self.rules.rules_of(&series) {
                None => vec![BTreeSet::from([KeepReason::RemovedJob]); dated.len()],
                Some(rules) if is_import => {
                    let backups = by_series.get(&(repository, series, false));
                    rules.reasons_of_imports(dated, backups.map_or(&[][..], |(_, backups)| backups))
                }
                Some(rules) => rules.reasons(dated),
            };
            judged.extend(ids.iter().copied().zip(reasons));
        }
        judged
    }
}

/// Fails if a policy has a retention setting that this program does not understand.
fn check_fields_are_readable(layers: &PolicyLayers) -> Result<(), Failure> {
    for setting in &layers.resolve().unapplied {
        let field = &setting.field;
        // A setting that no fixed one overrides is unheeded because it is invalid for this program.
        if setting.fixed_by.is_none() && depends_on(field) {
            return Err(Failure::invalid(format!(
                "this orchestrator cannot read the policy field {field}: upgrade it"
            )));
        }
    }
    Ok(())
}

/// Fails if the ledger has a policy amendment that the records lack.
fn check_policies_are_current(records: &RecordSet, ledger: &Ledger) -> Result<(), Failure> {
    let last = ledger.amendments_after(0).next_back().filter(|last| records.get(&last.index.hash()).is_none());
    match last.and_then(|last| records.verified_new_index(last.index.clone())) {
        Some(_) => Err(Failure::retry("the newest policies have not reached this orchestrator yet")),
        None => Ok(()),
    }
}

/// The reason why none of a client's snapshots expires at present.
fn retention_pause_reason(ledger: &Ledger, client: &ClientId, now: UnixMillis) -> Option<String> {
    if !ledger.active_clones(client).is_empty() {
        return Some(format!("several machines back up as this client; run {} on one of them", Cure::Separate));
    }
    let until = ledger.recovered_at(client)?.plus_secs(limits::RECOVERY_HOLD_SECS);
    let cause = if ledger.is_rebuilt() {
        "this client was recovered or got new keys, or the rebuild has ended its shares or lost track of its clones"
    } else {
        "this client was recovered or got new keys"
    };
    (now < until).then(|| format!("{cause}, so retention pauses until {}", until.utc()))
}
