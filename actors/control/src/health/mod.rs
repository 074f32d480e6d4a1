//! Client health checks. They are evaluated only here, so that the command line, metrics and alerts agree.
//!
//! Invariant: lateness depends only on the ledger and the policy. A client's report can add a health issue or a reason,
//! but never remove one. A reported failure ends with the next snapshot that shows recovery.

mod checks;
mod from_ledger;
mod held;
pub mod issues;
mod jobs;
mod observed;
mod recurring;
mod reported;
pub mod sighting;
pub mod storage_access;
mod summaries;
mod terms;
#[cfg(test)]
mod tests;
pub mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use protocol::{
    failure::Failure,
    ids::{ClientId, Hash},
    replicated::{ClientReport, Enrollment, HealthIssue, IssueKind},
    system::System,
    time::UnixMillis,
    wire::{EarlierGood, Health, RunningBackup},
};

use self::terms::JobHealthPolicy;
pub use self::{
    observed::{HealthObservations, StorageAvailability, is_storage_issue},
    summaries::{ClientSummaries, ClientTotals},
    terms::HealthPolicy,
};
pub use crate::problem::{causes::describe_cause, table};
use crate::{
    Ledger, RecordSet,
    advice::client_word,
    damage::Rescue,
    ledger::{RestorableSummary, StoredReport},
    overlap,
    policy::{self, PolicyLayers, SelectedPolicies},
    problem::{backups::IdleReason, machines},
};

/// An agent repeats an unchanged report at this interval, as a heartbeat and in case orchestrators have lost it.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// Evaluates client health. Effective policies are cached, because most clients share theirs.
#[derive(Debug, Default)]
pub struct HealthJudge {
    policy_cache: BTreeMap<(System, Vec<Hash>), Arc<HealthPolicy>>,
    observed: HealthObservations,
    summaries: ClientSummaries,
}

/// The inputs of one client's health checks.
struct MachineFacts<'a> {
    name: &'a str,
    enrollment: &'a Enrollment,
    policy: &'a HealthPolicy,
    restorable: RestorableSummary,
    totals: Arc<ClientTotals>,
    summaries: ClientSummaries,
    /// Its latest report.
    report: Option<&'a ClientReport>,
    /// The time of that report.
    reported_at: Option<UnixMillis>,
    /// Whether all its jobs with a limit are late, as when it is off. It is set once the jobs are judged.
    is_late: bool,
    /// Whether its agent has announced a run of any job.
    has_next_run: bool,
    /// Whether it has neither reported nor backed up since a rebuild. A lockout does not end that.
    is_awaited: bool,
    /// Whether it is awaited and can still report. A rebuild loses the reports, so its schedule and its checks are
    /// unknown.
    is_report_lost: bool,
    enrolled_at: UnixMillis,
    /// Whether its keys are revoked, so that it cannot back up until it is recovered.
    is_locked_out: bool,
    /// The progress that its running backup has reported.
    running_backup: Option<RunningBackup>,
    now: UnixMillis,
}

impl HealthJudge {
    /// A judge that shares these summaries with others.
    pub fn new(summaries: ClientSummaries) -> Self {
        Self { summaries, ..Self::default() }
    }

    /// The summaries of the clients' records.
    pub fn summaries(&self) -> &ClientSummaries {
        &self.summaries
    }

    /// Replaces the observations by which clients are judged.
    pub fn set_observations(&mut self, observed: HealthObservations) {
        self.observed = observed;
    }

    /// A client's health and effective policy. None if it is permanently revoked, so that no backups are expected.
    pub fn health(
        &mut self,
        records: &RecordSet,
        ledger: &Ledger,
        enrollment: &Enrollment,
        now: UnixMillis,
    ) -> Option<(Health, Arc<HealthPolicy>)> {
        let client = &enrollment.client;
        if records.is_client_revoked(client) {
            return None;
        }
        let selection = SelectedPolicies::of(records, enrollment);
        let system = ledger.last_report(client).and_then(|reported| reported.report.system());
        let policy = self.effective_policy(selection.as_ref().ok(), system.unwrap_or_default());
        let mut machine = self.gather_facts(records, ledger, enrollment, &policy, now);
        let held = self.summaries.held_snapshots((records, ledger), client, &policy.jobs_with_holds);
        let mut jobs = machine.judge_jobs((records, ledger), &held);
        machine.is_late = jobs.is_all_late;
        machine.restorable.has_newer_incomplete |= jobs.has_newer_incomplete;

        let mut issues = std::mem::take(&mut jobs.issues);
        issues.extend(machine.damage_issue(records, ledger, client));
        issues.extend(machine.unfinished_lockout_issue(records));
        issues.extend(machine.too_many_jobs_issue());
        issues.extend(machine.outdated_issue());
        issues.extend(machine.nothing_scheduled_issue());
        issues.extend(machine.reported_issues(records));
        issues.extend(machine.check_issue(ledger));
        issues.extend(machine.missing_kit_issue(records, ledger));
        issues.extend(machine.left_escrow_issue(records, ledger));
        issues.extend(machine.cloned_issue(ledger));
        issues.extend(machine.read_by_kit_issue(ledger));
        issues.extend(machine.quota_issue(records, ledger));
        issues.extend(machine.owner_forgot_issue(ledger));
        if let Some(blocking_issue) = self.blocking_issue(&machine, records, &selection) {
            // It replaces what the client has reported of the same kind.
            issues.retain(|issue| issue.kind != blocking_issue.kind);
            issues.push(blocking_issue);
        }
        let silence = records.silence(client, now);
        if let Some(silence) = silence {
            issues.push(machines::silenced(&machine.command_argument(), silence.until, &silence.reason));
        }
        keep_worst_of_each_kind(&mut issues);
        advise_recovery_first(&mut issues);

        let report =
            machine.report.map(|report| ClientReport { answers: Vec::new(), runs: Vec::new(), ..report.clone() });
        let storages_with_copies = &self.observed.storages_with_copies;
        let copied = if storages_with_copies.is_empty() {
            None
        } else {
            let newest_copied = self.summaries.newest_copied(storages_with_copies, ledger, client);
            Some(newest_copied.map(|at| ledger.corrected_time(at)))
        };
        let has_failed_since = jobs.last_before_failures < jobs.leading.newest;
        let mut health = Health {
            tags: selection.map_or_else(|_| enrollment.tags.clone(), |selection| selection.attributes.tags),
            newest: jobs.leading.newest,
            is_present: jobs.leading.is_attested,
            lacking: machine.restorable.incomplete_count,
            overdue_secs: jobs.overdue.map(|overdue| overdue.as_secs()),
            issues,
            report: machine.reported_at.zip(report),
            silence: silence.cloned(),
            running: machine.running_backup,
            newest_copied: copied,
            before_change: held.last_good_at(ledger, |_| true),
            before_failures: has_failed_since.then_some(EarlierGood { at: jobs.last_before_failures }),
            is_awaited_since_rebuild: machine.is_awaited,
            is_locked_out: machine.is_locked_out,
            ..Health::default()
        };
        health.has_recovery_key = crate::escrow::has_recovery_key(records.domain(&enrollment.domain));
        Some((health.with_jobs(&jobs.named_jobs), policy))
    }

    fn gather_facts<'a>(
        &self,
        records: &'a RecordSet,
        ledger: &'a Ledger,
        enrollment: &'a Enrollment,
        policy: &'a HealthPolicy,
        now: UnixMillis,
    ) -> MachineFacts<'a> {
        let client = &enrollment.client;
        let reported = ledger.last_report(client);
        let is_running = ledger.open_leases_of(client).next().is_some();
        let has_next_run = reported.is_some_and(|StoredReport { report, .. }| {
            report.next_run.is_some() || report.jobs.iter().any(|job| job.next_run.is_some())
        });
        let is_locked_out = records.are_keys_revoked(client, enrollment.certificate_number);
        let newest_lease = ledger.newest_complete_backup(client).map(|snapshot| snapshot.commit.lease);
        let predates_rebuild =
            ledger.is_rebuilt() && newest_lease.is_some_and(|lease| lease.incarnation < ledger.incarnation());
        let is_awaited = reported.is_none() && predates_rebuild;
        MachineFacts {
            name: records.client_name(enrollment),
            enrollment,
            policy,
            restorable: ledger.restorable_summary(client),
            report: reported.map(|reported| &reported.report),
            reported_at: reported.map(|stored| ledger.corrected_time(stored.received_at)),
            totals: self.summaries.totals(ledger, client),
            summaries: self.summaries.clone(),
            is_late: false,
            has_next_run,
            is_awaited,
            is_report_lost: is_awaited && !is_locked_out,
            enrolled_at: ledger.corrected_time(enrollment.at),
            is_locked_out,
            running_backup: if is_running { self.observed.running_backups.get(client).copied() } else { None },
            now,
        }
    }

    /// The issue that prevents all backups of a client: its policy yields no storage, or that storage is blocked.
    fn blocking_issue(
        &self,
        machine: &MachineFacts<'_>,
        records: &RecordSet,
        selection: &Result<SelectedPolicies<'_>, Failure>,
    ) -> Option<HealthIssue> {
        let storage = selection.as_ref().map_err(Clone::clone).and_then(|selection| selection.storage(records));
        match storage {
            Ok(storage) => {
                machine.blocked_storage_issue(storage, self.observed.storages.get(&storage.repository).copied())
            }
            Err(failure) => Some(machines::unusable_policy(&failure.to_string())),
        }
    }

    /// The effective policy for these policy records and this system. Without a selection, it has the defaults.
    fn effective_policy(&mut self, selection: Option<&SelectedPolicies<'_>>, system: System) -> Arc<HealthPolicy> {
        let policies = selection.iter().flat_map(|selection| &selection.policies);
        let key = (system, policies.map(|(_, record, _)| *record.hash()).collect());
        let layers =
            || PolicyLayers { system, ..selection.map_or_else(PolicyLayers::default, SelectedPolicies::layers) };
        self.policy_cache.entry(key).or_insert_with(|| Arc::new(HealthPolicy::of(&layers()))).clone()
    }

    /// Clears the policy cache if it has grown too large.
    pub fn trim_cache(&mut self) {
        if self.policy_cache.len() > 4096 {
            self.policy_cache.clear();
        }
    }
}

impl MachineFacts<'_> {
    /// The client as an argument of a command.
    fn command_argument(&self) -> String {
        client_word(self.name, &self.enrollment.client)
    }

    /// The reason why nothing is scheduled, for a machine whose agent has announced no run.
    fn idle_reason(&self) -> IdleReason {
        if self.is_locked_out {
            return IdleReason::LockedOut;
        }
        IdleReason::Stopped(self.report.and_then(ClientReport::system).unwrap_or_default())
    }

    fn too_many_jobs_issue(&self) -> Option<HealthIssue> {
        let name = self.policy.surplus_job.as_ref()?;
        Some(machines::too_many_jobs(&self.command_argument(), name.as_str()))
    }

    /// The issue of a machine on which no backup is scheduled: `main` is its only job and is manual, or it has a
    /// scheduled job and no agent has announced a run. A machine without a snapshot is shown as new instead.
    fn nothing_scheduled_issue(&self) -> Option<HealthIssue> {
        self.restorable.newest?;
        let jobs = &self.policy.jobs;
        let is_manual = jobs.iter().all(JobHealthPolicy::is_manual);
        let idle = if is_manual && !self.policy.has_named_jobs() {
            None
        } else if !is_manual && !self.has_next_run && !self.is_report_lost {
            Some(self.idle_reason())
        } else {
            return None;
        };
        let is_never_late = is_manual && jobs.iter().all(|job| job.overdue.is_none());
        Some(machines::manual(&self.command_argument(), idle, is_never_late))
    }

    fn damage_issue(&self, records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Option<HealthIssue> {
        if self.restorable.incomplete_count == 0 {
            return None;
        }
        let rescue = Rescue::of_client(records, ledger, client);
        Some(machines::damaged(&self.command_argument(), self.restorable.has_newer_incomplete, &rescue))
    }

    /// The issue of a client that the orchestrators refuse, that is older than the policy's minimum version, or else
    /// than the version that it wants.
    fn outdated_issue(&self) -> Option<HealthIssue> {
        let agent = self.report.map(|report| report.agent.as_str());
        // A backup of named paths sends no report, but shows that the program may have been replaced.
        if let Some(version) = agent.and_then(overlap::refused_version)
            && self.totals.last_commit_at <= self.reported_at
        {
            return Some(machines::refused_program(&version));
        }

        let values = &self.policy.values;
        let is_older = |than: &&semver::Version| policy::is_older(agent, than);
        let least = values.least_version.as_ref().filter(is_older);
        let version = least.or(values.wanted_version.as_ref().filter(is_older))?;
        Some(machines::outdated(agent, version, least.is_some()))
    }
}

/// Replaces the advice to start a backup while a recovery is unfinished, because that backup would lack files.
fn advise_recovery_first(issues: &mut [HealthIssue]) {
    let Some(recovering) = issues.iter().find(|issue| issue.kind == IssueKind::Recovering) else { return };
    let advice = recovering.advice.clone();
    for issue in issues.iter_mut().filter(|issue| matches!(issue.kind, IssueKind::Late | IssueKind::Unscheduled)) {
        issue.advice.clone_from(&advice);
    }
}

/// Sorts issues by falling severity. A job and the whole machine can have the same kind of issue, but each kind has one
/// alert, so only the most severe one stays.
fn keep_worst_of_each_kind(issues: &mut Vec<HealthIssue>) {
    issues.sort_by_key(|issue| (std::cmp::Reverse(issue.severity), issue.kind.clone()));
    let mut kinds = BTreeSet::new();
    issues.retain(|issue| kinds.insert(issue.kind.clone()));
}
