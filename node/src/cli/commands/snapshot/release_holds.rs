//! The part of `snapshot retention` that releases holds.

use control::retention::{HOLDS_FIELD, Reason};
use node_host::human;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    ids::ClientId,
    wire::{ReviewedSnapshot, SnapshotReview},
};

use super::comparisons;

/// Whether a review gives a hold as a reason for keeping this snapshot.
pub fn is_held(snapshot: &ReviewedSnapshot) -> bool {
    [Reason::BeforeShrinking, Reason::BeforeMissingSource, Reason::BeforeChange].iter().any(|it| it.keeps(snapshot))
}

/// The held snapshots of a review in words, if there are any. Those at risk count too, because a release ends their
/// watch. Otherwise only a later backup would, which a full disk may never take.
fn held(review: &SnapshotReview) -> Option<String> {
    let count = review.snapshots.items.iter().filter(|it| is_held(it) || Reason::AtRisk.keeps(it)).count();
    (count > 0).then(|| human::counted(count as u64, "hold"))
}

fn command(client: ClientId) -> String {
    format!("nuthatch snapshot retention {} --release-holds", client.short())
}

/// A line that says how to release the holds in a review, if there are any.
pub fn hint(review: &SnapshotReview, client: ClientId) -> Option<String> {
    let holds = held(review)?;
    let command = command(client);
    Some(format!("\nThis client has {holds}. If its backups are meant to lack that data, run: {command}"))
}

/// Fetches the review as it is without holds, and releases them if that is confirmed. Also returns the closing sentence.
pub async fn review(
    session: &OperatorSession,
    client: ClientId,
    is_confirmed: bool,
) -> Result<(SnapshotReview, String), CliError> {
    let current = comparisons::await_review(session, client).await?;
    let warning = comparisons::warning(&current).map(|warning| format!("Warning: {warning}\n")).unwrap_or_default();
    let newest = current.snapshots.items.iter().map(|it| it.record.commit.lease).max();
    let Some((holds, through)) = held(&current).zip(newest) else {
        return Ok((current, format!("{warning}No snapshot is held. This command changed nothing.")));
    };
    let preview = session.operator.review_snapshots(client, Some(vec![(HOLDS_FIELD.into(), "false".into())])).await?;
    if !is_confirmed {
        let next = format!(
            "A released snapshot expires as soon as no rule keeps it, with the files that only it has.\n\
             To release {holds}, run: {} --yes",
            command(client)
        );
        return Ok((preview, format!("{warning}This is a preview without holds, and changed nothing.\n{next}")));
    }
    session.operator.release_holds(client, through).await?;
    Ok((preview, format!("Released {holds}. An expired snapshot can be undeleted for seven days.")))
}
