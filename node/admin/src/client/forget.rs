//! Forgets snapshots, with the preview that `snapshot forget` and the fleet page both show.

use std::time::Duration;

use control::snapshots::{ForgetSelection, JobNames, is_of_job, leaves_no_complete_snapshot};
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    replicated::{Disposition, DispositionAction, Enrollment, SnapshotRecord},
    wire::{ClientStatus, ReviewedSnapshot, SnapshotReview},
};

use super::{comparisons, dispositions::find, holds::is_held};

/// Finding the holds needs the storage. Forgetting does not, so it goes on without them after this time.
const HOLDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The snapshots that a person asks to forget.
#[derive(Default)]
pub struct Request<'a> {
    /// The prefixes of their ids.
    pub snapshots: &'a [String],
    /// Selects every snapshot that is not pinned.
    pub all: bool,
    /// Selects the snapshots that retention does not keep.
    pub expired: bool,
    /// Selects the snapshots that are already forgotten.
    pub forgotten: bool,
    /// Limits the selection to this job.
    pub job: Option<&'a JobName>,
    /// Whether the grace period is waived.
    pub now: bool,
}

/// The snapshots of one client that are to be forgotten.
pub struct Choice {
    /// The client.
    pub client: Enrollment,
    /// The jobs that its policy has.
    jobs: Vec<JobName>,
    /// The names of those, and of the job that the user has named.
    pub names: JobNames,
    /// All its snapshots.
    pub review: SnapshotReview,
    /// The selected ones, oldest first.
    pub chosen: Vec<SnapshotRecord>,
}

impl Choice {
    /// Finds the snapshots that a request selects. Nothing is changed.
    pub async fn fetch(
        session: &OperatorSession,
        status: ClientStatus,
        request: &Request<'_>,
    ) -> Result<Self, CliError> {
        let health = status.health().unwrap_or_default();
        let jobs: Vec<JobName> = health.jobs().into_iter().map(|job| job.name).collect();
        let names = jobs.iter().chain(request.job).cloned().collect();
        let client = status.enrollment;

        let mut review = if request.expired {
            comparisons::await_review(session, client.client).await?
        } else {
            session.operator.review_snapshots(client.client, None).await?
        };
        if !request.expired && !request.snapshots.is_empty() {
            let evaluated = session.operator.review_snapshots(client.client, Some(Vec::new()));
            if let Ok(Ok(evaluated)) = tokio::time::timeout(HOLDS_TIMEOUT, evaluated).await {
                review = SnapshotReview { hold: None, ..evaluated };
            }
        }
        let chosen = choose(request, &client, &review)?;
        Ok(Self { client, jobs, names, review, chosen })
    }

    /// Forgets the chosen snapshots.
    pub async fn apply(&self, session: &OperatorSession, request: &Request<'_>) -> Result<(), CliError> {
        let action = if request.now { DispositionAction::ForgetNow } else { DispositionAction::Forget };
        let ids: Vec<SnapshotId> = self.chosen.iter().map(|snapshot| snapshot.id).collect();
        Ok(session.operator.change_dispositions((self.client.client, &self.review), action, &ids).await?)
    }

    /// The consequences that a person may not expect.
    pub fn warnings(&self, request: &Request<'_>) -> Vec<String> {
        let Self { client, jobs, review, chosen, .. } = self;
        let name = &client.name;
        let all = &review.snapshots.items;
        let mut warnings = Vec::new();
        warnings.extend(review.hold.iter().map(|hold| format!("Nothing of {name:?} expires at present: {hold}.")));
        if request.expired {
            warnings.extend(comparisons::warning(review).map(|warning| format!("{name:?}: {warning}")));
        }
        let in_job = all.iter().filter(|it| request.job.is_none_or(|job| is_of_job(&it.record, job)));
        let pinned = in_job.filter(|it| it.disposition == Some(Disposition::Pinned)).count() as u64;
        if request.all && pinned > 0 {
            warnings.push(format!("{name:?} keeps {}.", human::counted(pinned, "pinned snapshot")));
        }
        if chosen.is_empty() {
            return warnings;
        }
        for held in all.iter().filter(|it| is_held(it) && chosen.contains(&it.record)) {
            warnings
                .push(format!("Snapshot {} is held: it has files that later backups lack.", held.record.id.short()));
        }
        if leaves_no_complete_snapshot(all, chosen) {
            warnings.push(format!("No complete snapshot of {name:?} is left after this."));
        } else {
            for job in jobs.iter().filter(|job| chosen.iter().any(|snapshot| is_of_job(snapshot, job))) {
                let of_job: Vec<ReviewedSnapshot> =
                    all.iter().filter(|it| is_of_job(&it.record, job)).cloned().collect();
                if leaves_no_complete_snapshot(&of_job, chosen) {
                    warnings.push(format!(
                        "{name:?} still has the job {job}, and no complete snapshot of it is left after this."
                    ));
                }
            }
        }
        if review.shares > 0 && !request.expired {
            let shares = human::counted(review.shares, "open share");
            warnings
                .push(format!("{name:?} has {shares}. A share of a forgotten snapshot stops working after the prune."));
        }
        if review.shares > 0 && request.expired {
            warnings.push(format!(
                "{name:?} has open shares. One that version 0.1.0 made does not keep its snapshot from this command."
            ));
        }
        if !review.separated.is_empty() {
            warnings.push(format!(
                "These machines separated from {name:?} and still read its earlier snapshots: {:?}.",
                review.separated
            ));
        }
        warnings
    }
}

/// The snapshots that the request selects and whose mark would change, oldest first.
fn choose(
    request: &Request<'_>,
    client: &Enrollment,
    review: &SnapshotReview,
) -> Result<Vec<SnapshotRecord>, CliError> {
    let mut named = Vec::new();
    for wanted in request.snapshots {
        let ReviewedSnapshot { record, disposition, .. } = find(review, client, wanted)?;
        if *disposition == Some(Disposition::Pinned) {
            let id = record.id.short();
            let client = client.client.short();
            return Err(CliError::invalid(format!("snapshot {id} is pinned"))
                .hint(format!("Remove the pin first: nuthatch snapshot unpin --client {client} {id}")));
        }
        if let Some(job) = request.job.filter(|job| !is_of_job(record, job)) {
            return Err(CliError::invalid(format!("snapshot {} does not belong to the job {job}", record.id.short()))
                .hint("Leave out that snapshot, or --job."));
        }
        named.push(record);
    }
    let Request { all, expired, forgotten, job, now, .. } = *request;
    Ok(ForgetSelection { named, all, expired, forgotten, job, now }.apply(&review.snapshots.items))
}
