//! The health issues of a client whose snapshots are held.

use protocol::{
    limits,
    replicated::{HealthIssue, IssueKind, Severity, cluster_version},
    time::UnixMillis,
};

use super::{
    Case,
    summaries::{Held, HeldSnapshots},
    table::new_issue,
};
use crate::{
    Ledger, RecordSet,
    advice::Cure,
    policy::{EXCLUSIONS_STATED_SINCE, excluding_revisions, is_older},
    retention::Reason,
};

impl HeldSnapshots {
    /// The snapshots that are held for a loss which the policy does not explain.
    fn for_losses(&self) -> impl Iterator<Item = &Held> {
        self.held.iter().filter(|snapshot| snapshot.reason != Reason::MostlyExcluded)
    }

    /// The time of the last good snapshot, if that is not the `newest` intact one.
    pub(super) fn last_good(&self, ledger: &Ledger, newest: Option<UnixMillis>) -> Option<UnixMillis> {
        let held = self.for_losses().min_by_key(|snapshot| snapshot.reason != Reason::BeforeChange);
        let passed_over = self.attacked.iter().find(|(attacked, _)| Some(ledger.corrected(*attacked)) >= newest);
        let at = held.map(|held| held.at).or(passed_over.map(|(_, good)| *good))?;
        Some(ledger.corrected(at))
    }
}

impl Case<'_> {
    /// Names each hold with its date. Replaced data comes first and is critical, because ransomware may be at work.
    pub(super) fn held(&self, (records, ledger): (&RecordSet, &Ledger), held: &HeldSnapshots) -> Option<HealthIssue> {
        let mut held: Vec<&Held> = held.for_losses().collect();
        held.sort_by_key(|snapshot| (snapshot.reason != Reason::BeforeChange, snapshot.is_damaged));
        let (first, others) = held.split_first()?;

        let date = |snapshot: &Held| ledger.corrected(snapshot.at).utc();
        let loss = match first.reason {
            Reason::BeforeChange => "have replaced or lost more files than is usual for this machine",
            Reason::BeforeMissingSource => "lack a source or disk that earlier ones have",
            _ => "have shrunk to less than half",
        };
        let id = first.id.short();
        let mut text =
            format!("The backups after {} {loss}. A hold keeps the data from expiring, in snapshot {id}.", date(first));
        if !others.is_empty() {
            let named = others.iter().take(limits::HOLDS_MAX);
            let named: Vec<String> = named.map(|other| format!("{} of {}", other.id.short(), date(other))).collect();
            text += &format!(" Also held: {}.", named.join(", "));
        }

        if let Some(revision) = self.unstated_exclusion((records, ledger), first) {
            text += &format!(" The likely cause is policy revision {revision}, which added exclusions at that time.");
        }
        let text = self.about_job_of(first, text);

        let is_replaced = first.reason == Reason::BeforeChange;
        let severity = if is_replaced { Severity::Critical } else { Severity::Warning };
        let check = if is_replaced {
            "Check the machine for ransomware and for deleted files."
        } else {
            "Check the machine's disks and exclusions."
        };
        let caveat =
            if first.is_damaged { " The held snapshot is damaged, so its restore may lack files." } else { "" };
        let advice = format!(
            "{check}{caveat} To get the files back, run {restore} on it. If the change is intended, run \
             {release_holds}.",
            restore = Cure::Restore(&id),
            release_holds = Cure::ReleaseHolds(&self.word())
        );
        Some(HealthIssue { severity, ..new_issue(IssueKind::Held, text, advice) })
    }

    /// Asks for a confirmation if a change of the policy has left almost nothing, because a mistyped pattern does that.
    pub(super) fn mostly_excluded(&self, ledger: &Ledger, held: &HeldSnapshots) -> Option<HealthIssue> {
        let first = held.held.iter().find(|snapshot| snapshot.reason == Reason::MostlyExcluded)?;
        let text = format!(
            "A change of the policy excludes more than nine tenths of the data in snapshot {} of {}. A hold keeps that \
             snapshot from expiring.",
            first.id.short(),
            ledger.corrected(first.at).utc()
        );
        let advice = format!(
            "If that is intended, run {}. Otherwise remove the exclusion, and the next backup ends the hold.",
            Cure::ReleaseHolds(&self.word())
        );
        Some(new_issue(IssueKind::MostlyExcluded, self.about_job_of(first, text), advice))
    }

    fn about_job_of(&self, snapshot: &Held, text: String) -> String {
        match self.terms.jobs.iter().find(|job| job.name.id() == snapshot.job) {
            Some(job) => self.about_job(&job.name, &text),
            None => text,
        }
    }

    /// The revision that added exclusions directly after a held snapshot, if a program is too old to account for them.
    fn unstated_exclusion(&self, (records, ledger): (&RecordSet, &Ledger), snapshot: &Held) -> Option<u64> {
        let agent = self.report.map(|report| report.agent.as_str());
        if !is_older(agent, &EXCLUSIONS_STATED_SINCE) && ledger.cluster_version() >= cluster_version::FINDINGS {
            return None;
        }
        let between = (ledger.corrected(snapshot.at), ledger.corrected(snapshot.plain_successor?));
        excluding_revisions((records, ledger), self.enrollment, snapshot.job, between).first().copied()
    }
}
