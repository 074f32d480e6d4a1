//! The part of `snapshot retention` that lets the retention policy apply to imported snapshots.

use control::retention::{ACCEPT_IMPORTS, KeepReason};
use node_host::human;
use node_session::{command, error::CliError, session::OperatorSession};
use protocol::{
    ids::{ClientId, SnapshotId},
    replicated::{DispositionAction, SnapshotRecord},
    wire::SnapshotReview,
};

/// The reason that the preview gives for an import which the acceptance pins.
const PINNED_BEFORE: &str = "pinned in the old program";

/// The options that accept imported snapshots.
#[derive(Debug, clap::Args)]
pub struct AcceptImportsArgs {
    /// Preview retention for the imported snapshots too, by their original times. They never expire until this is
    /// confirmed with --yes, and later imports have to be accepted again. Those that Kopia had pinned are then pinned.
    #[arg(long, group = "decision")]
    pub accept_imports: bool,
    /// Apply --accept-imports. Only an admin may. Expired snapshots can be undeleted for seven days.
    #[arg(short, long, requires = "decision")]
    pub yes: bool,
}

impl AcceptImportsArgs {
    /// Fetches the review with these policy overrides, and accepts the imports in it if that was confirmed. Also returns
    /// the sentence that says what was changed, or what the next step is.
    pub async fn review(
        &self,
        session: &OperatorSession,
        client: ClientId,
        mut overrides: Vec<(String, String)>,
    ) -> Result<(SnapshotReview, String), CliError> {
        if self.yes && !overrides.is_empty() {
            return Err(CliError::usage("--yes accepts imports under the current policy, so it takes no FIELD=VALUE")
                .hint(format!("Change the policy first, with {}.", command!("nuthatch policy set"))));
        }
        let current = session.operator.review_snapshots(client, Some(overrides.clone())).await?;
        let waiting = current.snapshots.items.iter().filter(|snapshot| KeepReason::Imported.keeps(snapshot));
        let leases: Vec<_> = waiting.map(|snapshot| snapshot.record.commit.lease).collect();
        let imports = human::counted(leases.len() as u64, "imported snapshot");
        let command = command!("nuthatch snapshot retention {} --accept-imports", client.short());
        let Some(through) = leases.into_iter().max() else {
            let none = if self.accept_imports { "No imported snapshot is waiting to be accepted. " } else { "" };
            return Ok((current, format!("{none}This command changed nothing.")));
        };
        if !self.accept_imports {
            let next = format!("Retention does not apply to {imports} yet. For a preview, run: {}", command.line());
            return Ok((current, format!("This command changed nothing.\n{next}")));
        }
        overrides.push((ACCEPT_IMPORTS.into(), "true".into()));
        let mut preview = session.operator.review_snapshots(client, Some(overrides)).await?;
        let pins = keep_requested_pins(&mut preview);
        let pinned = if pins.is_empty() { String::new() } else { format!(", with a pin on {} of them", pins.len()) };
        if !self.yes {
            let next = format!("To let retention apply to {imports}{pinned}, run: {}", command.words("--yes").line());
            return Ok((preview, format!("This command changed nothing.\n{next}")));
        }

        // An owner may pin too, and must not be left with half of an acceptance.
        session.require_admin("accept imports").await?;
        // The pins come first, because the acceptance lets snapshots expire at once.
        if !pins.is_empty() {
            session.operator.change_dispositions((client, &preview), DispositionAction::Pin, &pins).await?;
        }
        session.operator.accept_imports(client, through).await?;
        Ok((preview, format!("It now applies to {imports} as well{pinned}.")))
    }
}

/// Shows the imports whose originals were pinned as kept, and returns them.
fn keep_requested_pins(preview: &mut SnapshotReview) -> Vec<SnapshotId> {
    let mut pins = Vec::new();
    for snapshot in &mut preview.snapshots.items {
        if snapshot.record.more.get(SnapshotRecord::PIN_REQUESTED).is_some() && snapshot.disposition.is_none() {
            snapshot.keep.get_or_insert_default().insert(0, PINNED_BEFORE.into());
            pins.push(snapshot.record.id);
        }
    }
    pins
}

#[cfg(test)]
mod tests {
    use protocol::{
        replicated::{Disposition, Forgotten, ForgottenBy},
        time::UnixMillis,
    };

    use super::*;
    use crate::cli::commands::testing::{id, review};

    #[test]
    fn every_import_that_asks_for_a_pin_gets_one_unless_it_is_pinned_or_forgotten() {
        let forgotten = Disposition::Forgotten(Forgotten { at: UnixMillis(0), by: ForgottenBy::Admin, purged: None });
        let mut preview = review(&[None, None, Some(Disposition::Pinned), Some(forgotten), None]);
        for snapshot in &mut preview.snapshots.items[1..] {
            snapshot.record.more.set(SnapshotRecord::PIN_REQUESTED, &());
        }
        assert_eq!(keep_requested_pins(&mut preview), [id(2), id(5)]);
        let kept: Vec<bool> = preview.snapshots.items.iter().map(|snapshot| snapshot.keep.is_some()).collect();
        assert_eq!(kept, [false, true, false, false, true]);
    }
}
