//! Forgets snapshots, with the preview that `snapshot forget` and the fleet page both show.

use std::time::Duration;

use control::snapshots::{
    ForgetSelection, JobNames, MarkedSnapshot, RewrittenSnapshot, has_expired_snapshots, is_of_job,
    leaves_no_complete_snapshot, rewritten_snapshots,
};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    failure::Failure,
    ids::SnapshotId,
    job::JobName,
    replicated::{Disposition, DispositionAction, Enrollment, SnapshotRecord},
    wire::{ClientStatus, ReviewedSnapshot, SnapshotReview},
};

use super::{comparisons, dispositions::find_snapshot, holds::is_held, leavers::legal_hold_warning};

/// Finding the holds needs the storage. Forgetting does not, so it goes on without them after this time.
const HOLDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The snapshots that a person asks to forget.
#[derive(Default)]
pub struct ForgetRequest<'a> {
    /// The prefixes of their ids.
    pub id_prefixes: &'a [String],
    /// Selects every snapshot that is not pinned.
    pub all: bool,
    /// Selects the snapshots that retention does not keep.
    pub expired: bool,
    /// Selects the snapshots that are already forgotten.
    pub forgotten: bool,
    /// Limits the selection to this job.
    pub job: Option<&'a JobName>,
    /// Whether the grace period is waived.
    pub skips_grace: bool,
}

/// The snapshots of one client that are to be forgotten.
pub struct ForgetPlan {
    /// The client.
    pub client: Enrollment,
    /// The jobs that its policy has.
    jobs: Vec<JobName>,
    /// The names of those, and of the job that the user has named.
    pub job_names: JobNames,
    /// All its snapshots.
    pub review: SnapshotReview,
    /// The selected ones, oldest first.
    pub chosen: Vec<SnapshotRecord>,
    /// The warnings that come from applying the retention policy, or from the failure to do so.
    retention_warnings: Vec<String>,
}

impl ForgetPlan {
    /// Finds the snapshots that a request selects. Nothing is changed.
    #[env::boxed]
    pub async fn fetch(
        session: &OperatorSession,
        status: ClientStatus,
        request: &ForgetRequest<'_>,
    ) -> Result<Self, CliError> {
        let health = status.health.clone().unwrap_or_default();
        let jobs: Vec<JobName> = health.jobs().into_iter().map(|job| job.name).collect();
        let names = jobs.iter().chain(request.job).cloned().collect();
        let client = status.enrollment;

        let mut review = if request.expired {
            comparisons::await_review(session, client.client).await?
        } else {
            session.operator.review_snapshots(client.client, None).await?
        };
        // Only a review that applies the retention policy shows whether a snapshot is held, or an expired one is kept
        // again.
        let purges_expired = request.forgotten && has_expired_snapshots(&review.snapshots.items);
        let mut retention_warnings = Vec::new();
        if !request.expired && purges_expired {
            let evaluated = session.operator.review_snapshots(client.client, Some(Vec::new())).await;
            review = evaluated.map_err(|failure| unchecked_expiry_error(&client, failure))?;
        } else if !request.expired && (request.all || !request.id_prefixes.is_empty()) {
            let evaluated = session.operator.review_snapshots(client.client, Some(Vec::new()));
            if let Ok(Ok(evaluated)) = tokio::time::timeout(HOLDS_TIMEOUT, evaluated).await {
                review = SnapshotReview { hold: None, ..evaluated };
            } else {
                let name = &client.name;
                retention_warnings
                    .push(format!("Retention could not be checked for {name:?}, so holds are not shown."));
            }
        }
        let chosen = select_snapshots(request, &client, &review)?;
        let chosen_ids = chosen.iter().map(|snapshot| snapshot.id).collect();
        retention_warnings.extend(legal_hold_warning(session, &client, &review, &chosen_ids).await);
        Ok(Self { client, jobs, job_names: names, review, chosen, retention_warnings })
    }

    /// Forgets the chosen snapshots.
    #[env::boxed]
    pub async fn apply(&self, session: &OperatorSession, request: &ForgetRequest<'_>) -> Result<(), CliError> {
        let action = if request.skips_grace { DispositionAction::ForgetNow } else { DispositionAction::Forget };
        let ids: Vec<SnapshotId> = self.chosen.iter().map(|snapshot| snapshot.id).collect();
        let seen = (self.client.client, &self.review);
        if request.all {
            session.operator.give_up_backups(seen, request.job, action, &ids).await?;
        } else {
            session.operator.change_dispositions(seen, action, &ids).await?;
        }
        Ok(())
    }

    /// The consequences that a person may not expect.
    pub fn warnings(&self, request: &ForgetRequest<'_>) -> Vec<String> {
        let name = &self.client.name;
        let mut warnings = self.retention_warnings.clone();
        if let Some(hold) = &self.review.hold {
            warnings.push(format!("Nothing of {name:?} expires at present: {hold}."));
        }
        if request.expired
            && let Some(warning) = comparisons::uncompared_warning(&self.review)
        {
            warnings.push(format!("{name:?}: {warning}"));
        }
        let pinned = self.count_pinned(request.job);
        if request.all && pinned > 0 {
            warnings.push(format!("{name:?} keeps {}.", human::counted(pinned, "pinned snapshot")));
        }
        if !self.chosen.is_empty() {
            warnings.extend(self.warnings_about_losses());
            warnings.extend(self.warnings_about_originals());
            warnings.extend(self.warnings_about_readers(request));
        }
        warnings
    }

    /// The number of pinned snapshots of one job, or of all jobs.
    fn count_pinned(&self, job: Option<&JobName>) -> u64 {
        let snapshots = &self.review.snapshots.items;
        let in_job = snapshots.iter().filter(|snapshot| job.is_none_or(|job| is_of_job(&snapshot.record, job)));
        in_job.filter(|snapshot| snapshot.disposition == Some(Disposition::Pinned)).count() as u64
    }

    /// Warns of held snapshots, and of a client or a job that would have no complete snapshot left.
    fn warnings_about_losses(&self) -> Vec<String> {
        let name = &self.client.name;
        let snapshots = &self.review.snapshots.items;
        let mut warnings = Vec::new();
        for snapshot in snapshots {
            if is_held(snapshot) && self.chosen.contains(&snapshot.record) {
                let id = snapshot.record.id.short();
                warnings.push(format!("Snapshot {id} is held: it has files that later backups lack."));
            }
        }
        if leaves_no_complete_snapshot(snapshots, &self.chosen) {
            warnings.push(format!("No complete snapshot of {name:?} is left after this."));
            return warnings;
        }
        for job in self.jobs.iter().filter(|job| self.takes_last_complete_snapshot(job)) {
            warnings
                .push(format!("{name:?} still has the job {job}, and no complete snapshot of it is left after this."));
        }
        warnings
    }

    /// Warns of forgotten originals. One may stay only because its replacement is damaged or missing in a copy.
    fn warnings_about_originals(&self) -> Vec<String> {
        let history: Vec<MarkedSnapshot<'_>> = self.review.snapshots.items.iter().map(MarkedSnapshot::from).collect();
        let mut warnings = Vec::new();
        for RewrittenSnapshot { original, replacement } in rewritten_snapshots(&history) {
            let awaits_purge = !original.is_listed() && original.purged_at().is_none();
            let loses_replacement = replacement.is_listed() && self.chosen.contains(replacement.record);
            if awaits_purge && loses_replacement && !self.chosen.contains(original.record) {
                let original = original.record.id.short();
                let undelete =
                    command!("nuthatch snapshot undelete --client {} {}", self.client.client.short(), original);
                warnings.push(format!(
                    "Snapshot {} replaces {original}, which is forgotten too, and can then be purged. To keep it, run \
                     {undelete}.",
                    replacement.record.id.short()
                ));
            }
        }
        warnings
    }

    /// Whether some of a job's snapshots are chosen, and no complete one of it would remain.
    fn takes_last_complete_snapshot(&self, job: &JobName) -> bool {
        let snapshots = &self.review.snapshots.items;
        let of_job: Vec<ReviewedSnapshot> =
            snapshots.iter().filter(|snapshot| is_of_job(&snapshot.record, job)).cloned().collect();
        let is_affected = self.chosen.iter().any(|snapshot| is_of_job(snapshot, job));
        is_affected && leaves_no_complete_snapshot(&of_job, &self.chosen)
    }

    /// Warns of the shares and the separated machines that may still read the chosen snapshots.
    fn warnings_about_readers(&self, request: &ForgetRequest<'_>) -> Vec<String> {
        let name = &self.client.name;
        let review = &self.review;
        let mut warnings = Vec::new();
        if review.shares > 0 && !request.expired {
            let shares = human::counted(review.shares, "open share");
            warnings
                .push(format!("{name:?} has {shares}. A share of a forgotten snapshot stops working after the prune."));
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

/// The error of `--forgotten` if retention cannot confirm that a client's snapshots are still expired.
fn unchecked_expiry_error(client: &Enrollment, failure: Failure) -> CliError {
    let message = format!("retention could not be checked for {:?}: {}", client.name, failure.message);
    CliError::new(failure.code.into(), message).hint(format!(
        "Nothing was changed. To skip the check, name the snapshots by their ids instead of --forgotten. {} on the \
         machine shows them.",
        command!("nuthatch snapshot list --forgotten").as_written()
    ))
}

/// The snapshots that the request selects and whose mark would change, oldest first.
fn select_snapshots(
    request: &ForgetRequest<'_>,
    client: &Enrollment,
    review: &SnapshotReview,
) -> Result<Vec<SnapshotRecord>, CliError> {
    let mut named = Vec::new();
    for prefix in request.id_prefixes {
        let ReviewedSnapshot { record, disposition, .. } = find_snapshot(review, client, prefix)?;
        if *disposition == Some(Disposition::Pinned) {
            let id = record.id.short();
            let client = client.client.short();
            return Err(CliError::invalid(format!("snapshot {id} is pinned")).hint(format!(
                "Remove the pin first: {}",
                command!("nuthatch snapshot unpin --client {} {}", client, id).line()
            )));
        }
        if let Some(job) = request.job.filter(|job| !is_of_job(record, job)) {
            return Err(CliError::invalid(format!("snapshot {} does not belong to the job {job}", record.id.short()))
                .hint("Leave out that snapshot, or --job."));
        }
        named.push(record);
    }
    let ForgetRequest { all, expired, forgotten, job, skips_grace: now, .. } = *request;
    let selection = ForgetSelection { named, all, expired, forgotten, spares_expired: false, job, skips_grace: now };
    Ok(selection.apply(&review.snapshots.items))
}

#[cfg(test)]
mod tests {
    use control::retention::KeepReason;
    use protocol::ids::SeriesId;

    use super::*;
    use crate::testing::{FORGOTTEN, LISTED, PINNED, client, id, in_series, kept_for, review_of, snapshot};

    fn job() -> JobName {
        "db".parse().unwrap()
    }

    /// Plans a request for a client with the snapshots 1 to 4 of the job main, and 5 and 6 of the job db.
    fn plan(named: &[u8], request: ForgetRequest<'_>) -> Result<(Vec<u8>, String), String> {
        let db_series = SeriesId([2; 16]).in_job(&job());
        let review = review_of(vec![
            snapshot(1, FORGOTTEN),
            kept_for(KeepReason::BeforeDeletion, snapshot(2, LISTED)),
            snapshot(3, PINNED),
            ReviewedSnapshot { keep: Some(Vec::new()), ..snapshot(4, LISTED) },
            in_series(db_series, snapshot(5, LISTED)),
            in_series(db_series, snapshot(6, LISTED)),
        ]);
        let id_prefixes: Vec<String> = named.iter().map(|number| id(*number).short()).collect();
        let request = ForgetRequest { id_prefixes: &id_prefixes, ..request };
        let client = client(1, "nas").enrollment;
        let chosen = select_snapshots(&request, &client, &review).map_err(|error| error.message)?;
        let jobs = vec![JobName::main(), job()];
        let plan =
            ForgetPlan { client, jobs, job_names: JobNames::default(), review, chosen, retention_warnings: Vec::new() };
        Ok((plan.chosen.iter().map(|record| record.id.0[0]).collect(), plan.warnings(&request).join("\n")))
    }

    #[test]
    fn a_request_selects_only_what_it_names() {
        let job = job();
        let chosen = |named: &[u8], request| plan(named, request).unwrap().0;
        assert_eq!(chosen(&[2, 5], ForgetRequest::default()), [2, 5]);
        assert_eq!(chosen(&[], ForgetRequest { all: true, ..Default::default() }), [2, 4, 5, 6]);
        assert_eq!(chosen(&[], ForgetRequest { all: true, job: Some(&job), ..Default::default() }), [5, 6]);
        assert_eq!(chosen(&[], ForgetRequest { expired: true, ..Default::default() }), [4]);
        assert_eq!(chosen(&[], ForgetRequest { forgotten: true, skips_grace: true, ..Default::default() }), [1]);
        assert!(chosen(&[1], ForgetRequest::default()).is_empty());
    }

    #[test]
    fn one_pinned_unknown_or_foreign_snapshot_refuses_the_whole_request() {
        let job = job();
        let in_job = ForgetRequest { job: Some(&job), ..Default::default() };
        assert!(plan(&[2, 3], ForgetRequest::default()).unwrap_err().contains("is pinned"));
        assert!(plan(&[2, 7], ForgetRequest::default()).unwrap_err().contains("has no snapshot"));
        assert!(plan(&[5, 4], in_job).unwrap_err().contains("does not belong to the job db"));
    }

    #[test]
    fn the_preview_names_the_original_that_goes_with_its_replacement() {
        for (original, is_named) in [(FORGOTTEN, true), (LISTED, false), (crate::testing::PURGED, false)] {
            let mut replacement = snapshot(2, LISTED);
            replacement.record = replacement.record.with_imported(Some(snapshot(1, LISTED).record.at));
            let plan = ForgetPlan {
                client: client(1, "nas").enrollment,
                jobs: Vec::new(),
                job_names: JobNames::default(),
                chosen: vec![replacement.record.clone()],
                review: review_of(vec![snapshot(1, original), replacement, snapshot(3, LISTED)]),
                retention_warnings: Vec::new(),
            };
            let warnings = plan.warnings(&ForgetRequest::default()).join(" ");
            assert_eq!(warnings.contains("02020202 replaces 01010101"), is_named, "{original:?}: {warnings}");
        }
    }

    #[test]
    fn the_preview_warns_of_a_held_snapshot_and_of_the_last_one_of_a_job() {
        let warnings = |named: &[u8]| plan(named, ForgetRequest::default()).unwrap().1;
        assert_eq!(warnings(&[4, 5]), "");
        assert!(warnings(&[2, 4]).contains("02020202 is held"));
        assert!(warnings(&[4, 5, 6]).contains("still has the job db"));
    }
}
