//! The release of a client's holds, with its preview.
//!
//! A hold keeps a snapshot from expiring because later backups have lost or changed much of its data.

use std::collections::BTreeMap;

use control::{
    retention::{HOLDS_FIELD, KeepReason, RELEASE_SERIES},
    snapshots::JobNames,
};
use node_host::human;
use node_session::{command, error::CliError, lookup::choose::choose, session::OperatorSession};
use protocol::{
    ids::{ClientId, LeaseId, SeriesId},
    replicated::{LossKind, SnapshotRecord},
    wire::{ReviewedSnapshot, SnapshotReview},
};

use super::comparisons;

/// The consequence of a release, which every preview states.
pub const RELEASE_CONSEQUENCE: &str =
    "A released snapshot expires as soon as no rule keeps it, with the files that only it has.";

/// Whether a review gives a hold as a reason for keeping this snapshot.
pub fn is_held(snapshot: &ReviewedSnapshot) -> bool {
    KeepReason::HOLDS.iter().any(|reason| reason.keeps(snapshot))
}

/// Whether a release affects this snapshot. One that is only watched for a loss counts too, because a release ends the
/// watch. Otherwise only a later backup would, which a full disk may prevent.
pub fn is_releasable(snapshot: &ReviewedSnapshot) -> bool {
    let precautions = [KeepReason::AtRisk, KeepReason::BeforeExclusion, KeepReason::AfterAlarm];
    is_held(snapshot) || precautions.iter().any(|reason| reason.keeps(snapshot))
}

/// Whether a hold names this snapshot as the last of its series before a loss.
pub fn is_before_loss(snapshot: &ReviewedSnapshot) -> bool {
    KeepReason::HOLDS
        .iter()
        .any(|reason| !matches!(reason, KeepReason::Alarm | KeepReason::Lockout) && reason.keeps(snapshot))
}

/// A client's snapshots, and what a release of its holds would do to them.
pub struct HoldReleasePreview {
    /// The review as it is after the release.
    pub review: SnapshotReview,
    /// The reason why the review may be incomplete.
    pub warning: Option<String>,
    /// `None` if no snapshot is held.
    pub release: Option<HoldRelease>,
}

/// A release that has been previewed.
pub struct HoldRelease {
    client: ClientId,
    /// The series, or `None` for all.
    series: Option<SeriesId>,
    /// The first held snapshot of each series whose holds it ends.
    held: Vec<SnapshotRecord>,
    /// Whether it ends an alarm that may be about ransomware.
    ends_attack: bool,
    /// The number of holds, in words.
    pub count_text: String,
    /// The lease of the newest snapshot. A loss in a later one begins a new hold.
    pub through_lease: LeaseId,
}

impl HoldReleasePreview {
    /// Previews a release in the series of `snapshot`, which is an id or its first digits, or else in all series.
    /// Nothing is changed.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, client: ClientId, snapshot: Option<&str>) -> Result<Self, CliError> {
        let review = comparisons::await_review(session, client).await?;
        let warning = comparisons::uncompared_warning(&review);
        let series = snapshot.map(|prefix| series_of_snapshot(&review, client, prefix)).transpose()?;
        require_replacement(session, client, &review).await?;
        let mut listed = session.operator.snapshots(client).await?;
        listed.retain(|snapshot| series.is_none_or(|series| snapshot.commit.series == series));
        let open_alarms = listed.iter().filter_map(SnapshotRecord::alarm).filter(|alarm| alarm.is_open);
        let alarms: BTreeMap<_, _> = open_alarms.map(|alarm| (alarm.good_until, alarm.kind)).collect();
        let release = match series {
            Some(series) => (RELEASE_SERIES.into(), series.to_string()),
            None => (HOLDS_FIELD.into(), "false".into()),
        };
        let released = session.operator.review_snapshots(client, Some(vec![release])).await?;
        let ends_attack = alarms.values().any(|kind| *kind > LossKind::Deleted);
        let release = HoldRelease::between(&review, &released, client, series)
            .map(|release| HoldRelease { ends_attack, ..release });
        // The admin may be following advice from before the second alarm, which would keep the same snapshots.
        if series.is_some() && alarms.len() > usize::from(release.is_some()) {
            let release_all = command!("nuthatch snapshot release-holds {}", client.short());
            let refusal = CliError::invalid("nothing was released, because the machine has another open alarm");
            return Err(refusal.hint(format!(
                "Check the machine first. If every change is intended, run {release_all}, which ends all its alarms."
            )));
        }
        Ok(Self { review: released, warning, release })
    }
}

/// Refuses a release during a lockout, which would make the newest files the last good ones and free no snapshot.
async fn require_replacement(
    session: &OperatorSession,
    client: ClientId,
    review: &SnapshotReview,
) -> Result<(), CliError> {
    let Some(lockout) = session.operator.lockout(client).await? else { return Ok(()) };
    let mut commits = review.snapshots.items.iter().map(|reviewed| &reviewed.record.commit);
    if commits.any(|commit| commit.complete && Some(commit.lease) > lockout.through) {
        return Ok(());
    }
    Err(CliError::invalid(
        "nothing was released, because the hold of a lockout lasts until a replacement has backed up",
    )
    .hint("If the newest snapshots are good, repeat the lockout with the time `now`."))
}

fn is_in_series(snapshot: &ReviewedSnapshot, series: Option<SeriesId>) -> bool {
    series.is_none_or(|series| snapshot.record.commit.series == series)
}

fn series_of_snapshot(review: &SnapshotReview, client: ClientId, id_prefix: &str) -> Result<SeriesId, CliError> {
    let list_command = format!("nuthatch snapshot retention {}", client.short());
    // Snapshots have no names, so a line break stands in for one and only the id is matched.
    let snapshot = choose(
        &review.snapshots.items,
        id_prefix,
        "snapshot",
        &list_command,
        |_| "\n",
        |reviewed| reviewed.record.id.to_string(),
    )?;
    Ok(snapshot.record.commit.series)
}

impl HoldRelease {
    /// The release in one series, or else in all, given the reviews before and after it. Returns `None` if it would
    /// affect no snapshot.
    fn between(
        review: &SnapshotReview,
        released: &SnapshotReview,
        client: ClientId,
        series: Option<SeriesId>,
    ) -> Option<Self> {
        let reasons_after: BTreeMap<_, _> =
            released.snapshots.items.iter().map(|reviewed| (reviewed.record.id, &reviewed.keep)).collect();
        let is_changed = |reviewed: &&ReviewedSnapshot| reasons_after.get(&reviewed.record.id) != Some(&&reviewed.keep);
        let ended: Vec<_> =
            review.snapshots.items.iter().filter(|reviewed| is_releasable(reviewed)).filter(is_changed).collect();
        if ended.is_empty() {
            return None;
        }

        let mut held: Vec<SnapshotRecord> = Vec::new();
        for reviewed in ended.iter().filter(|reviewed| is_before_loss(reviewed) && is_in_series(reviewed, series)) {
            if held.iter().all(|first| first.commit.series != reviewed.record.commit.series) {
                held.push(reviewed.record.clone());
            }
        }
        let selected: Vec<_> =
            review.snapshots.items.iter().filter(|reviewed| is_in_series(reviewed, series)).collect();
        let through_lease = selected.iter().map(|reviewed| reviewed.record.commit.lease).max()?;
        let count_text = human::counted(ended.len() as u64, "hold");
        Some(Self { client, series, held, ends_attack: false, count_text, through_lease })
    }

    /// The sentence that names each job whose hold it ends. Returns `None` if it ends only precautions.
    pub fn jobs_not_back(&self, names: &JobNames) -> Option<String> {
        if self.held.is_empty() {
            return None;
        }
        let describe = |held: &SnapshotRecord| format!("job {} (snapshot {})", names.label(held), held.id.short());
        let jobs: Vec<String> = self.held.iter().map(describe).collect();
        let attack = if self.ends_attack {
            " Files that ransomware may have replaced count as good after the release."
        } else {
            ""
        };
        Some(format!("No backup shows that the data is back in {}.{attack}", jobs.join(", ")))
    }

    /// Releases the holds, and returns the sentences that say so.
    #[env::boxed]
    pub async fn apply(&self, session: &OperatorSession, names: &JobNames) -> Result<String, CliError> {
        session.operator.release_holds(self.client, self.series, self.through_lease).await?;
        let jobs = self.jobs_not_back(names).map(|sentence| format!(" {sentence}")).unwrap_or_default();
        Ok(format!("Released {}.{jobs} An expired snapshot can be undeleted for seven days.", self.count_text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{LISTED, in_series, kept_for, lease, review_of, snapshot};

    const FIRST: SeriesId = SeriesId([1; 16]);
    const SECOND: SeriesId = SeriesId([2; 16]);

    /// The release for a client whose first series has a hold, and whose second has a snapshot that is kept for `reason`.
    fn release_in(series: Option<SeriesId>, reason: KeepReason) -> Option<HoldRelease> {
        let review = review_of(vec![
            kept_for(KeepReason::BeforeDeletion, snapshot(1, LISTED)),
            snapshot(2, LISTED),
            in_series(SECOND, kept_for(reason, snapshot(3, LISTED))),
            in_series(SECOND, snapshot(4, LISTED)),
        ]);
        let mut released = review.clone();
        for reviewed in released.snapshots.items.iter_mut().filter(|reviewed| is_in_series(reviewed, series)) {
            reviewed.keep = Some(Vec::new());
        }
        HoldRelease::between(&review, &released, ClientId([1; 16]), series)
    }

    #[test]
    fn a_release_covers_only_its_series_up_to_the_newest_snapshot() {
        let extent =
            |series, reason| release_in(series, reason).map(|release| (release.count_text, release.through_lease));
        assert_eq!(extent(Some(FIRST), KeepReason::BeforeChange), Some(("1 hold".into(), lease(2))));
        assert_eq!(extent(Some(SECOND), KeepReason::Daily), None);
        for reason in [KeepReason::BeforeChange, KeepReason::AtRisk, KeepReason::BeforeExclusion] {
            assert_eq!(extent(None, reason), Some(("2 holds".into(), lease(4))), "{reason:?}");
        }
    }

    #[test]
    fn a_release_names_each_job_whose_hold_it_ends() {
        for (series, reason, expected) in [
            (None, KeepReason::BeforeChange, [true, true]),
            (Some(FIRST), KeepReason::BeforeChange, [true, false]),
            (Some(FIRST), KeepReason::BeforeMissingSource, [true, false]),
            (Some(SECOND), KeepReason::BeforeMissingSource, [false, true]),
            (None, KeepReason::AtRisk, [true, false]),
        ] {
            let text = release_in(series, reason).unwrap().jobs_not_back(&JobNames::default()).unwrap();
            let is_named =
                |number| text.contains(&format!("job main (snapshot {})", snapshot(number, LISTED).record.id.short()));
            assert_eq!([1, 3].map(is_named), expected, "{series:?} {reason:?}: {text}");
        }
    }
}
