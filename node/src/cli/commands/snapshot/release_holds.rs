//! The part of `snapshot retention` that releases holds.

use node_admin::client::holds::{self, CONSEQUENCE, Preview};
use node_session::{error::CliError, session::OperatorSession};
use protocol::{ids::ClientId, wire::SnapshotReview};

fn command(client: ClientId) -> String {
    format!("nuthatch snapshot retention {} --release-holds", client.short())
}

/// A line that says how to release the holds in a review, if there are any.
pub fn hint(review: &SnapshotReview, client: ClientId) -> Option<String> {
    let holds = holds::counted(review)?;
    let command = command(client);
    Some(format!("\nThis client has {holds}. If its backups are meant to lack that data, run: {command}"))
}

/// Fetches the review as it is without holds, and releases them if that is confirmed. Also returns the closing sentence.
pub async fn review(
    session: &OperatorSession,
    client: ClientId,
    is_confirmed: bool,
) -> Result<(SnapshotReview, String), CliError> {
    let Preview { review, warning, release } = Preview::fetch(session, client).await?;
    let warning = warning.map(|warning| format!("Warning: {warning}\n")).unwrap_or_default();
    let closing = match release {
        None => format!("{warning}No snapshot is held. This command changed nothing."),
        Some(release) if is_confirmed => release.apply(session).await?,
        Some(release) => format!(
            "{warning}This is a preview without holds, and changed nothing.\n{CONSEQUENCE}\nTo release {}, run: {} --yes",
            release.holds,
            command(client)
        ),
    };
    Ok((review, closing))
}
