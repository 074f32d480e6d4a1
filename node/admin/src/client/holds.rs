//! The release of a client's holds, with its preview.
//!
//! A hold keeps a snapshot from expiring because later backups have lost or changed much of its data.

use control::retention::{HOLDS_FIELD, Reason};
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, LeaseId},
    wire::{ReviewedSnapshot, SnapshotReview},
};

use super::comparisons;

/// The consequence of a release, which every preview states.
pub const CONSEQUENCE: &str =
    "A released snapshot expires as soon as no rule keeps it, with the files that only it has.";

/// Whether a review gives a hold as a reason for keeping this snapshot.
pub fn is_held(snapshot: &ReviewedSnapshot) -> bool {
    let holds = [Reason::BeforeShrinking, Reason::BeforeMissingSource, Reason::BeforeChange, Reason::MostlyExcluded];
    holds.iter().any(|it| it.keeps(snapshot))
}

/// The number of holds in words, or `None` if there are none. Snapshots that are only watched for a loss count too,
/// because a release ends the watch. Otherwise only a later backup would, which a full disk may prevent.
pub fn counted(review: &SnapshotReview) -> Option<String> {
    let is_watched = |it: &ReviewedSnapshot| Reason::AtRisk.keeps(it) || Reason::BeforeExclusion.keeps(it);
    let count = review.snapshots.items.iter().filter(|it| is_held(it) || is_watched(it)).count();
    (count > 0).then(|| human::counted(count as u64, "hold"))
}

/// A client's snapshots, and what a release of its holds would do to them.
pub struct Preview {
    /// The review as it is without holds.
    pub review: SnapshotReview,
    /// The reason why the review may be incomplete.
    pub warning: Option<String>,
    /// `None` if no snapshot is held.
    pub release: Option<Release>,
}

/// A release that has been previewed.
pub struct Release {
    client: ClientId,
    /// The number of holds, in words.
    pub holds: String,
    /// The lease of the newest snapshot. A loss in a later one begins a new hold.
    pub through: LeaseId,
}

impl Preview {
    /// Reviews the client's snapshots. Nothing is changed.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, client: ClientId) -> Result<Self, CliError> {
        let current = comparisons::await_review(session, client).await?;
        let warning = comparisons::warning(&current);
        let newest = current.snapshots.items.iter().map(|it| it.record.commit.lease).max();
        let Some((holds, through)) = counted(&current).zip(newest) else {
            return Ok(Self { review: current, warning, release: None });
        };
        let without_holds = vec![(HOLDS_FIELD.into(), "false".into())];
        let review = session.operator.review_snapshots(client, Some(without_holds)).await?;
        Ok(Self { review, warning, release: Some(Release { client, holds, through }) })
    }
}

impl Release {
    /// Releases the holds, and returns the sentences that say so.
    #[env::boxed]
    pub async fn apply(&self, session: &OperatorSession) -> Result<String, CliError> {
        session.operator.release_holds(self.client, self.through).await?;
        Ok(format!("Released {}. An expired snapshot can be undeleted for seven days.", self.holds))
    }
}
