//! `snapshot release-holds`, which is `snapshot retention` without the holds.

use node_admin::client::holds::{self, CONSEQUENCE, Preview};
use node_session::{advice::Command, command, error::CliError, session::OperatorSession, terminal::json_help};
use protocol::{ids::ClientId, wire::SnapshotReview};

use super::{retention::Report, review::ClientArgs};

/// Let retention expire the snapshots that are held.
///
/// A hold keeps a snapshot after the backups have lost data or a disk, which can mean ransomware. Release it if the change
/// was intended. Without --yes, this only shows what would expire.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch snapshot release-holds laptop
  nuthatch snapshot release-holds laptop --yes"))]
pub struct Args {
    /// The client, by name or id. Default: the client on this machine.
    #[arg(value_name = "CLIENT")]
    pub(super) name: Option<String>,
    /// Release the holds. Only an admin may. Expired snapshots can be undeleted for seven days.
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) whose: ClientArgs,
}

fn release_command(client: ClientId) -> Command {
    command!("nuthatch snapshot release-holds {}", client.short())
}

/// A line that says how to release the snapshots in a review that are held, or kept as a precaution, if there are any.
pub fn hint(review: &SnapshotReview, client: ClientId) -> Option<String> {
    let holds = holds::counted(review)?;
    let command = release_command(client).line();
    if !review.snapshots.items.iter().any(holds::is_held) {
        return Some(format!(
            "\nThe snapshot before a large exclusion or change stays for a time, as a precaution. To let it expire \
             sooner, run: {command}"
        ));
    }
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
            "{warning}This is a preview without holds, and changed nothing.\n{CONSEQUENCE}\nTo release {}, run: {}",
            release.holds,
            release_command(client).words("--yes").line()
        ),
    };
    Ok((review, closing))
}
