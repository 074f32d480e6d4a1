//! Waits until the orchestrators have compared a client's snapshots, for the commands that act on a review.
//!
//! A snapshot expires or is held only after it has been compared with the next one. A client's first retention rule
//! starts that for its whole history, which takes longer than one review.

use control::retention::KeepReason;
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{ids::ClientId, wire::SnapshotReview};

/// Reviews in a row without progress, after which the wait ends.
const STALLED_REVIEWS_MAX: usize = 3;

/// Applies the retention policy, and repeats that while the comparisons make progress.
pub async fn await_review(session: &OperatorSession, client: ClientId) -> Result<SnapshotReview, CliError> {
    let mut fewest_uncompared = u64::MAX;
    let mut stalled_reviews = 0;
    loop {
        let review = session.operator.review_snapshots(client, Some(Vec::new())).await?;
        let uncompared = count_uncompared(&review);
        stalled_reviews = if uncompared < fewest_uncompared { 0 } else { stalled_reviews + 1 };
        fewest_uncompared = fewest_uncompared.min(uncompared);
        if uncompared == 0 || stalled_reviews == STALLED_REVIEWS_MAX {
            return Ok(review);
        }
    }
}

/// A warning about the snapshots that are still not compared, if there are any.
pub fn uncompared_warning(review: &SnapshotReview) -> Option<String> {
    let uncompared = count_uncompared(review);
    (uncompared > 0).then(|| {
        format!(
            "The orchestrators have not yet compared {} with the next backup, so more may expire or be held. Run this \
             command again in a few minutes. If the number stays the same, the leader's log says why.",
            human::counted(uncompared, "snapshot")
        )
    })
}

/// The number of snapshots that stay only because they have not been compared.
fn count_uncompared(review: &SnapshotReview) -> u64 {
    review.snapshots.items.iter().filter(|snapshot| KeepReason::Unmeasured.keeps(snapshot)).count() as u64
}
