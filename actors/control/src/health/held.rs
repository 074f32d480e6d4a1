//! The health issue of a client whose snapshots are held.

use protocol::{
    limits,
    replicated::{HealthIssue, IssueKind, Severity},
};

use super::{Case, summaries::Held, table::new_issue};
use crate::{Ledger, advice::Cure, retention::Reason};

impl Case<'_> {
    /// Names each hold with its date. Replaced data comes first and is critical, because ransomware may be at work.
    pub(super) fn held(&self, ledger: &Ledger, held: &[Held]) -> Option<HealthIssue> {
        let mut held: Vec<&Held> = held.iter().collect();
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

        if let Some(job) = self.terms.jobs.iter().find(|job| job.name.id() == first.job) {
            text = self.about_job(&job.name, &text);
        }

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
}
