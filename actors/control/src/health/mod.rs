//! Client health checks. They are evaluated only here, so that the command line, metrics and alerts agree.
//!
//! Invariant: lateness depends only on the ledger and the policy. A client's report can add a health issue or a reason,
//! but never remove one. A reported failure ends with the next snapshot that shows recovery.

mod causes;
mod checks;
mod from_ledger;
mod held;
pub mod issues;
mod observed;
mod recovery;
mod reported;
pub mod sighting;
pub mod storage_access;
mod summaries;
pub mod table;
#[cfg(test)]
mod tests;
pub mod verdict;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use protocol::{
    failure::Failure,
    ids::Hash,
    record::Silence,
    replicated::{Cause, ClientReport, Enrollment, HealthIssue, IssueKind, Severity},
    system::System,
    time::UnixMillis,
    wire::{Health, RunningBackup},
};

use self::table::new_issue;
pub use self::{
    causes::words,
    observed::{Observed, StorageState, is_of_storage},
    summaries::{Summaries, Totals},
};
use crate::{
    Ledger, RecordSet,
    advice::{Cure, client_word},
    damage::Rescue,
    ledger::Protection,
    policy::{self, FsSnapshot, Layers, Selection, Values},
    quota, retention,
    units::duration_text,
};

/// An agent repeats an unchanged report at this interval, as a heartbeat and in case orchestrators have lost it.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// A client's effective policy.
#[derive(Debug)]
pub struct Terms {
    /// All fields.
    pub values: Values,
    overdue: Option<Duration>,
    check_overdue: Option<Duration>,
    /// For each setting that a client may ignore, the first version that does not report it as not understood.
    central: Vec<semver::Version>,
}

/// Evaluates client health. Effective policies are cached, because most clients share theirs.
#[derive(Debug, Default)]
pub struct Judge {
    cache: BTreeMap<Vec<Hash>, Arc<Terms>>,
    observed: Observed,
    summaries: Summaries,
}

/// The inputs of one client's health checks.
struct Case<'a> {
    name: &'a str,
    enrollment: &'a Enrollment,
    terms: &'a Terms,
    protection: Protection,
    totals: Arc<Totals>,
    /// Its latest report.
    report: Option<&'a ClientReport>,
    /// The time of that report.
    reported_at: Option<UnixMillis>,
    /// The time of its last snapshot by policy, if several followed it. A single one may not be reported yet.
    by_policy: Option<UnixMillis>,
    /// Whether a snapshot made after the last reported backup shows that the reported failure is over.
    has_recovered: bool,
    /// The time since which its backups by policy have failed.
    failing: Option<UnixMillis>,
    joined: UnixMillis,
    /// Whether its keys are revoked, so that it cannot back up until it is recovered.
    is_locked_out: bool,
    is_at_work: bool,
    /// The progress that its running backup has reported.
    running: Option<RunningBackup>,
    now: UnixMillis,
}

impl Judge {
    /// A judge that shares these summaries with others.
    pub fn new(summaries: Summaries) -> Self {
        Self { summaries, ..Self::default() }
    }

    /// The summaries of the clients' records.
    pub fn summaries(&self) -> &Summaries {
        &self.summaries
    }

    /// Replaces the observations by which clients are judged.
    pub fn observe(&mut self, observed: Observed) {
        self.observed = observed;
    }

    /// A client's health and effective policy. None if it is permanently revoked, so that no backups are expected.
    pub fn health(
        &mut self,
        records: &RecordSet,
        ledger: &Ledger,
        enrollment: &Enrollment,
        now: UnixMillis,
    ) -> Option<(Health, Arc<Terms>)> {
        let client = &enrollment.client;
        if records.client_revoked(client) {
            return None;
        }
        let selection = Selection::of(records, enrollment);
        let terms = self.terms(selection.as_ref().ok());
        let case = self.case(records, ledger, enrollment, &terms, now);

        let mut issues = Vec::new();
        issues.extend(case.late().or_else(|| case.unscheduled()));
        issues.extend(case.damaged(records));
        issues.extend(case.outdated());
        issues.extend(case.manual());
        issues.extend(case.reported());
        issues.extend(case.checks(ledger));
        let held = retention::wants_holds(&terms.values).then(|| self.summaries.held((records, ledger), client));
        let held = held.as_deref().unwrap_or_default();
        issues.extend(case.held(ledger, held));
        issues.extend(case.without_kit(records, ledger));
        issues.extend(case.unfinished_recovery());
        issues.extend(case.cloned(ledger));
        issues.extend(case.read_by_kit(ledger));
        issues.extend(case.over_quota(records, ledger));
        issues.extend(case.forgotten_by_owner(ledger));
        if let Some(obstacle) = self.obstacle(&case, records, &selection) {
            // It replaces what the client has reported of the same kind.
            issues.retain(|issue| issue.kind != obstacle.kind);
            issues.push(obstacle);
        }
        let silence = records.silence(client, now);
        issues.extend(silence.map(|silence| case.silenced(silence)));
        issues.sort_by_key(|issue| (std::cmp::Reverse(issue.severity), issue.kind.clone()));

        let report = case.report.map(|report| ClientReport { answers: Vec::new(), ..report.clone() });
        let mut health = Health {
            tags: selection.map_or_else(|_| enrollment.tags.clone(), |selection| selection.member.tags),
            newest: case.protection.newest,
            is_present: case.protection.is_present,
            lacking: case.protection.lacking,
            overdue_secs: terms.overdue.map(|overdue| overdue.as_secs()),
            issues,
            report: case.reported_at.zip(report),
            more: Default::default(),
        };
        if let Some(last_good) = held.iter().min_by_key(|snapshot| snapshot.reason != retention::Reason::BeforeChange) {
            health.more.set(verdict::BEFORE_CHANGE, &ledger.corrected(last_good.at));
        }
        crate::escrow::mark_recovery_key(&mut health, records.domain(&enrollment.domain));
        let locations = &self.observed.copies;
        let copied = (!locations.is_empty())
            .then(|| self.summaries.newest_copied(locations, ledger, client).map(|at| ledger.corrected(at)));
        let health = health.with_silence(silence).with_running(case.running).with_newest_copied(copied);
        Some((health, terms))
    }

    /// Gathers the inputs of a client's health checks.
    fn case<'a>(
        &self,
        records: &'a RecordSet,
        ledger: &'a Ledger,
        enrollment: &'a Enrollment,
        terms: &'a Terms,
        now: UnixMillis,
    ) -> Case<'a> {
        let client = &enrollment.client;
        let reported = ledger.reported(client);
        let is_at_work = ledger.leases(client).next().is_some();
        let has_recovered = reported.is_some_and(|reported| {
            let has_later_snapshot = ledger.snapshot_newest(client).map(|newest| newest.id) != reported.newest;
            has_later_snapshot && !is_of_policy(&reported.report)
        });
        let totals = self.summaries.totals(ledger, client);
        Case {
            name: records.client_name(enrollment),
            enrollment,
            terms,
            protection: ledger.protection(client),
            report: reported.map(|reported| &reported.report),
            reported_at: reported.map(|it| ledger.corrected(it.at)),
            by_policy: totals.overtaken.map(|at| ledger.corrected(at)),
            totals,
            has_recovered,
            failing: reported.and_then(|it| it.failing).map(|since| ledger.corrected(since)),
            joined: ledger.corrected(enrollment.at),
            is_locked_out: records.keys_revoked(client, enrollment.certificate_number),
            is_at_work,
            running: self.observed.running.get(client).copied().filter(|_| is_at_work),
            now,
        }
    }

    /// The issue that prevents all backups of a client: its policy yields no storage, or that storage is blocked.
    fn obstacle(
        &self,
        case: &Case<'_>,
        records: &RecordSet,
        selection: &Result<Selection<'_>, Failure>,
    ) -> Option<HealthIssue> {
        let storage = selection.as_ref().map_err(Clone::clone).and_then(|selection| selection.storage(records));
        match storage {
            Ok(storage) => case.blocked(storage, self.observed.storages.get(&storage.repository).copied()),
            Err(failure) => Some(case.unusable_policy(&failure)),
        }
    }

    fn terms(&mut self, selection: Option<&Selection<'_>>) -> Arc<Terms> {
        let policies = selection.iter().flat_map(|selection| &selection.policies);
        let terms = self.cache.entry(policies.map(|(_, record, _)| *record.hash()).collect()).or_insert_with(|| {
            let values = selection.map_or_else(Layers::default, Selection::layers).resolve().values();
            let layers = selection.iter().flat_map(|selection| &selection.policies);
            let fields = layers.flat_map(|(_, _, layer)| layer.settings.keys());
            let is_snapshot_optional = values.fs_snapshot != FsSnapshot::Required;
            let central = fields.filter_map(|name| match name.as_str() {
                retention::HOLDS_FIELD => Some(semver::Version::new(0, 3, 0)),
                // An older client serves no local user, and its backups are the same.
                "local_users" => Some(semver::Version::new(0, 4, 0)),
                "fs_snapshot" => is_snapshot_optional.then(|| semver::Version::new(0, 3, 0)),
                _ => (retention::is_field(name) || quota::is_field(name)).then(|| semver::Version::new(0, 2, 0)),
            });
            let check_overdue = values.check_overdue_after();
            Arc::new(Terms { overdue: values.overdue_after(), check_overdue, values, central: central.collect() })
        });
        terms.clone()
    }

    /// Clears the policy cache if it has grown too large.
    pub fn tidy(&mut self) {
        if self.cache.len() > 4096 {
            self.cache.clear();
        }
    }
}

/// Whether a client that goes on trying has failed for something that a snapshot of other paths says nothing of.
fn is_of_policy(report: &ClientReport) -> bool {
    let own =
        [Cause::SOURCE_MISSING, Cause::FILE_ERRORS, Cause::BEFORE, Cause::AFTER, Cause::STALLED, Cause::FS_SNAPSHOT];
    let has_failed = |run: protocol::replicated::Run| {
        run.failed.map_or_else(
            || crate::run_outcome::is_mostly_unread(&run, report.torn_files().by_policy),
            |cause| own.contains(&cause),
        )
    };
    report.next_run.is_some() && report.backup.is_some_and(has_failed)
}

impl Case<'_> {
    /// The client as an argument of a command.
    fn word(&self) -> String {
        client_word(self.name, &self.enrollment.client)
    }

    /// The description of a cause, and the advice for this client.
    fn explain(&self, cause: Cause) -> (&'static str, String) {
        let (why, advise) = words(cause);
        (why, advise(&self.word()))
    }

    /// The advice that gets scheduled backups going.
    fn start_advice(&self) -> String {
        match self.report.and_then(ClientReport::system) {
            _ if self.is_locked_out => format!(
                "Run {recover} on the machine that replaces it. If there will be none, run {revoke_client}.",
                recover = Cure::Recover,
                revoke_client = Cure::RevokeClient(&self.word())
            ),
            Some(System::Linux) | None => format!(
                "Start the agent on the machine with `systemctl enable --now nuthatch-client`. Without \
                 systemd, {} there shows the command.",
                Cure::ScheduleStatus
            ),
            Some(_) => "Start the agent on the machine with `nuthatch node service install`.".into(),
        }
    }

    fn unusable_policy(&self, failure: &Failure) -> HealthIssue {
        let text = format!("The client cannot back up: {failure}.");
        let advice =
            format!("If this persists, find a working revision with {} and roll back to it.", Cure::PolicyHistory);
        HealthIssue { severity: Severity::Critical, ..new_issue(IssueKind::Policy, text, advice) }
    }

    fn late(&self) -> Option<HealthIssue> {
        let overdue = self.terms.overdue?;
        // An import does not show that the machine backs up, so it can make it late but cannot end that.
        let Protection { newest, newest_own, .. } = self.protection;
        let since = newest.unwrap_or(self.joined).min(newest_own.unwrap_or(self.joined));
        if self.now <= since.plus_secs(overdue.as_secs()) {
            return None;
        }
        let allowed = duration_text(overdue);
        let mut text = match newest_own.or(newest.filter(|imported| *imported == since)) {
            Some(newest) => format!("The last backup was at {}; the age limit is {allowed}.", newest.utc()),
            None => format!("The client enrolled at {} and has made no backup within {allowed}.", self.joined.utc()),
        };
        if newest > Some(since) {
            text += " Later snapshots were imported, and do not count.";
        }
        let failed = self.report.and_then(|report| report.backup?.failed).filter(|_| !self.has_recovered);
        let is_scheduled = self.report.is_some_and(|report| report.next_run.is_some());
        let silent =
            self.reported_at.filter(|at| is_scheduled && at.plus_secs(2 * REPORT_INTERVAL.as_secs()) < self.now);
        let (reason, advice) = match (silent, self.report.and_then(|report| report.waits), failed) {
            _ if self.is_locked_out => (" Its keys are revoked.".to_owned(), self.start_advice()),
            _ if self.is_at_work => match self.waits_for().map(|cause| self.explain(cause)) {
                Some((why, advice)) => (format!(" The running backup is waiting because {why}."), advice),
                None => (" A backup is running now.".into(), "Wait for it to finish.".into()),
            },
            (Some(at), ..) => (
                format!(" The client last reported at {}.", at.utc()),
                format!(
                    "Check whether the machine is off or offline. If it is gone for good, run {}.",
                    Cure::RevokeClient(&self.word())
                ),
            ),
            (_, Some(cause), _) => {
                let (why, advice) = self.explain(cause);
                (format!(" The next backup is waiting because {why}."), advice)
            }
            (.., Some(cause)) => {
                let (why, advice) = self.explain(cause);
                (format!(" The last attempt failed: {why}."), advice)
            }
            _ if !is_scheduled => (" No backup is scheduled on the machine.".into(), self.start_advice()),
            _ => (
                String::new(),
                format!(
                    "Check whether the machine is off or offline, or its agent has stopped. Once the agent is \
                     connected, {} shows why it does not back up.",
                    Cure::Diagnose(&self.word())
                ),
            ),
        };
        Some(new_issue(IssueKind::Late, text + &reason, advice))
    }

    /// Detects overdue scheduled backups, which manual snapshots of any path would hide from the lateness check.
    fn unscheduled(&self) -> Option<HealthIssue> {
        let overdue = self.terms.overdue.filter(|_| !self.terms.values.schedule.is_manual())?;
        let at = self.by_policy.filter(|at| at.plus_secs(overdue.as_secs()) < self.now)?;
        let text = format!(
            "No backup has followed the policy since {}. Later snapshots were made by hand, and may cover other paths.",
            at.utc()
        );
        let advice = format!(
            "Check that the agent is running on the machine. If the machine should back up only by hand, \
             run {}.",
            Cure::SetForClient(&self.word(), "schedule=manual")
        );
        Some(new_issue(IssueKind::Unscheduled, text, advice))
    }

    /// A machine without a snapshot is shown as new instead.
    fn manual(&self) -> Option<HealthIssue> {
        self.protection.newest?;
        let advice = if self.terms.values.schedule.is_manual() {
            format!("If that is not intended, run {}.", Cure::SetForClient(&self.word(), "schedule=daily"))
        } else if self.report.is_none_or(|report| report.next_run.is_none()) {
            self.start_advice()
        } else {
            return None;
        };
        let text = "Nothing is scheduled on the machine. It is backed up only when somebody starts a backup.";
        Some(new_issue(IssueKind::Manual, text, advice))
    }

    fn silenced(&self, silence: &Silence) -> HealthIssue {
        let reason = if silence.reason.is_empty() { String::new() } else { format!(" ({})", silence.reason) };
        let text = format!("Alerts are silenced until {}{reason}.", silence.until.utc());
        new_issue(IssueKind::Silenced, text, format!("To end the silence, run {}.", Cure::Unsilence(&self.word())))
    }

    fn damaged(&self, records: &RecordSet) -> Option<HealthIssue> {
        let (severity, which) = match self.protection {
            Protection { lacking: 0, .. } => return None,
            Protection { is_behind: true, .. } => (Severity::Critical, "The newest snapshot"),
            _ => (Severity::Warning, "An earlier snapshot"),
        };
        let text =
            format!("{which} cannot be fully restored, because some of its data is missing, damaged or archived.");
        // The judge of alerts does not observe the copies, so their names come from the records.
        let copies = records.storages().flat_map(|storage| storage.copies());
        let rescue = Rescue::Copies(copies.map(|copy| copy.storage.name).collect());
        let advice = format!(
            "{rescue} Otherwise run {back_up} to upload again the data that the machine still has. Restore \
             what you need from the snapshots that stay damaged, and give them up with {forget_now}.",
            back_up = Cure::BackUp(&self.word()),
            forget_now = Cure::ForgetNow(&self.word())
        );
        Some(HealthIssue { severity, ..new_issue(IssueKind::Damaged, text, advice) })
    }

    fn outdated(&self) -> Option<HealthIssue> {
        let agent = self.report.map(|report| report.agent.as_str());
        let values = &self.terms.values;
        let has = agent.map_or_else(
            || "The client has never reported its version".into(),
            |agent| format!("The client runs {agent}"),
        );
        let is_older = |than: &&semver::Version| policy::is_older(agent, than);
        let (kind, text) =
            match (values.least_version.as_ref().filter(is_older), values.wanted_version.as_ref().filter(is_older)) {
                (Some(least), _) => {
                    (IssueKind::Outdated, format!("{has}; the policy requires {least} or later for backups."))
                }
                (_, Some(wanted)) => (IssueKind::Behind, format!("{has}; the policy recommends {wanted} or later.")),
                _ => return None,
            };
        Some(new_issue(kind, text, "Upgrade nuthatch on the machine."))
    }
}
