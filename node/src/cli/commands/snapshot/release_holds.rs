//! `snapshot release-holds`, which is `snapshot retention` without the holds.

use control::snapshots::JobNames;
use node_admin::client::holds::{self, HoldReleasePreview, RELEASE_CONSEQUENCE};
use node_session::{advice::AdvisedCommand, command, error::CliError, session::OperatorSession, terminal::json_help};
use protocol::{ids::ClientId, wire::SnapshotReview};

use super::{retention::SnapshotRetentionReport, review::SnapshotOwnerArgs};

/// Let retention expire the snapshots that are held.
///
/// A hold keeps snapshots after the backups have lost data or a disk, which can mean ransomware. Release it if the change
/// was intended. Without --yes, this only shows what would expire.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SnapshotRetentionReport>("\
Examples:
  nuthatch snapshot release-holds laptop --snapshot 3fa9c2d1
  nuthatch snapshot release-holds laptop --snapshot 3fa9c2d1 --yes"))]
pub struct ReleaseHoldsArgs {
    /// The client, by name or id. Default: the client on this machine.
    #[arg(value_name = "CLIENT")]
    pub(super) name: Option<String>,
    /// Release only the holds in the series of this snapshot. Default: those of all series and jobs.
    #[arg(long, value_name = "ID")]
    pub(super) snapshot: Option<String>,
    /// Release the holds. Only an admin may. Expired snapshots can be undeleted for seven days.
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) whose: SnapshotOwnerArgs,
}

/// The command that previews a release in the series of a snapshot, or else in all series.
fn release_command(client: ClientId, snapshot: Option<&str>) -> AdvisedCommand {
    match snapshot {
        Some(id) => command!("nuthatch snapshot release-holds {} --snapshot {}", client.short(), id),
        None => command!("nuthatch snapshot release-holds {}", client.short()),
    }
}

/// The lines that say how to release the snapshots that are held or kept as a precaution.
pub fn hints(review: &SnapshotReview, client: ClientId) -> String {
    let snapshots = &review.snapshots.items;
    let mut text = String::new();
    for snapshot in snapshots.iter().filter(|snapshot| holds::is_before_loss(snapshot)) {
        let id = snapshot.record.id.short();
        let command = release_command(client, Some(&id)).line();
        text += &format!("\nSnapshot {id} is held. If the later backups are meant to lack its data, run: {command}");
    }
    if !snapshots.iter().any(holds::is_held) && snapshots.iter().any(holds::is_releasable) {
        text += &format!(
            "\nThe snapshots before a large exclusion, a large change or the end of an alarm stay for a time, as a \
             precaution. To let them expire sooner, run: {}",
            release_command(client, None).line()
        );
    }
    text
}

/// Fetches the review as it is without holds, and releases them if that is confirmed. Also returns the closing sentence.
pub async fn review(
    session: &OperatorSession,
    client: ClientId,
    names: &JobNames,
    snapshot: Option<&str>,
    is_confirmed: bool,
) -> Result<(SnapshotReview, String), CliError> {
    let HoldReleasePreview { review, warning, release } = HoldReleasePreview::fetch(session, client, snapshot).await?;
    let warning = warning.map(|warning| format!("Warning: {warning}\n")).unwrap_or_default();
    let closing = match release {
        None if snapshot.is_some() => {
            format!("{warning}No hold can be released in that series. This command changed nothing.")
        }
        None if review.snapshots.items.iter().any(holds::is_held) => {
            format!("{warning}No hold can be released. This command changed nothing.")
        }
        None => format!("{warning}No snapshot is held. This command changed nothing."),
        Some(release) if is_confirmed => release.apply(session, names).await?,
        Some(release) => format!(
            "{warning}This is a preview without holds, and changed nothing.\n{}{RELEASE_CONSEQUENCE}\nTo release {}, run: {}",
            release.jobs_not_back(names).map(|sentence| sentence + "\n").unwrap_or_default(),
            release.count_text,
            release_command(client, snapshot).words("--yes").line()
        ),
    };
    Ok((review, closing))
}
