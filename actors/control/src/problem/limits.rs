//! The problems of a cluster that approaches a limit, or whose work does not keep up.

use std::time::Duration;

use protocol::{
    limits,
    replicated::{HealthIssue, IssueKind, Severity},
};

use super::ProblemText;
use crate::{advice::Cure, units::duration_text};

const DIVIDE_FLEET_ADVICE: &str = "divide the fleet between two clusters, as docs/fleet/cluster.md describes";

/// The issue of a ledger backup that approaches its limit of volumes. The first remedy that applies is the next step.
/// `unpruned` is a storage that is in use and never pruned.
pub fn ledger_backup(volumes: usize, unpruned: Option<&str>, severity: Severity) -> HealthIssue {
    let prune = unpruned.map(|storage| {
        format!("Run {}: a storage that is never pruned keeps a record of every backup.", Cure::EnablePrunes(storage))
    });
    let shrink = "If the number still grows, back up less often or keep fewer snapshots.".to_owned();
    let mut steps = prune.into_iter().chain([shrink]);
    let problem =
        ProblemText::new(format!("The ledger backup uses {volumes} of its {} volumes.", limits::LEDGER_VOLUMES_MAX))
            .cause("At the limit, the ledger is no longer backed up.")
            .step(steps.next().unwrap_or_default());
    steps
        .fold(problem, ProblemText::otherwise)
        .otherwise(format!(
            "A prune drops a record 15 days after it has purged the snapshot, once every copy has had a round. If \
             nothing helps, {DIVIDE_FLEET_ADVICE}."
        ))
        .into_issue_as(IssueKind::Limit, severity)
}

pub fn policies(count: usize, percent: usize) -> HealthIssue {
    ProblemText::new(format!("The {count} policies use {percent}% of the space in their index."))
        .cause("At the limit, no policy can be added.")
        .step("Move the settings that machines share into the policy of a tag or domain.")
        .otherwise(format!(
            "Run {export}, edit the files, and delete those that are no longer needed. Then run {apply}.",
            export = Cure::ExportPolicies,
            apply = Cure::ApplyPolicies
        ))
        .into_issue(IssueKind::Limit)
}

pub fn signed_records(count: usize) -> HealthIssue {
    ProblemText::new(format!("The cluster has {count} signed records."))
        .cause(format!("Commands cannot list more than {}.", limits::LIST_ITEMS_MAX))
        .step("Each token is a record, so enroll many machines with one token.")
        .otherwise(format!("Or {DIVIDE_FLEET_ADVICE}."))
        .into_issue(IssueKind::Limit)
}

pub fn alerts(count: usize) -> HealthIssue {
    ProblemText::new(format!("The cluster keeps {count} of at most {} alerts.", limits::ALERTS_MAX))
        .cause("At the limit, new ones are not sent.")
        .step(format!("Fix the issues that {} shows.", Cure::ListClients))
        .otherwise("Revoke the machines that are gone.")
        .into_issue(IssueKind::Limit)
}

/// The issue of a machine that approaches its limit of key replacements. The advice names it by `id`, because its new
/// enrollment usually has the same name.
pub fn key_certificates(name: &str, id: &str, count: usize) -> HealthIssue {
    let limit = limits::KEY_CERTIFICATES_MAX;
    ProblemText::new(format!("The machine {name:?} has had {count} of at most {limit} sets of keys."))
        .cause("At the limit, it cannot be recovered.")
        .step("Keep its recovery kit, and enroll it again with a new token and data directory.")
        .otherwise(format!("The kit opens its old snapshots. Once it has backed up, run {}.", Cure::RevokeClient(id)))
        .into_issue(IssueKind::Limit)
}

pub fn slow_prunes(about: &str, storage: &str) -> HealthIssue {
    ProblemText::new(format!("The scheduled prunes of {about} do not keep up: they delete one batch a day."))
        .step(format!("Run {} while no restore is running.", Cure::PruneNow(storage)))
        .otherwise("If this returns, back up less often, or enroll machines in another domain.")
        .into_issue(IssueKind::Limit)
}

pub fn segments(about: &str, count: usize) -> HealthIssue {
    ProblemText::new(format!("The index of {about} has {count} of at most {} segments.", limits::SHARED_SEGMENTS_MAX))
        .cause("At the limit, new backups are no longer published or attested.")
        .step("Keep fewer snapshots.")
        .otherwise("Or enroll machines in another domain.")
        .into_issue(IssueKind::Limit)
}

pub fn backlog(waited: Duration, unpublished: usize, unattested: usize) -> HealthIssue {
    ProblemText::new("The leader does not keep up with the backups, so damage is found late.")
        .explain(format!(
            "Machines whose backups have waited for over {}: {unpublished} for publishing, and {unattested} for \
             attestation.",
            duration_text(waited)
        ))
        .step("Read the leader's log for errors.")
        .otherwise(format!(
            "After a rebuild or a large import, this ends by itself. If the log has no errors, move the orchestrators \
             closer to the storage, back up less often, or {DIVIDE_FLEET_ADVICE}."
        ))
        .into_issue(IssueKind::Limit)
}
