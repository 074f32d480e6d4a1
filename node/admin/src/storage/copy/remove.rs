//! `storage copy remove`, which makes the cluster stop using a copy.

use control::copies::CopyContents;
use node_host::human;
use node_session::{
    command,
    error::CliError,
    lookup::choose::{self, PreviewJson},
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

#[cfg(target_os = "linux")]
use super::disk_service::DiskService;

/// Remove a copy from the cluster.
///
/// No object is deleted, so recovery kits can still restore from the copy, and it can be added again. Without --yes,
/// this only shows what would happen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<CopyRemoveReport>>("\
Example:
  nuthatch storage copy remove usb --yes"))]
pub struct CopyRemoveArgs {
    /// The name of the copy.
    name: String,
    /// Remove the copy instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct CopyRemoveReport {
    acted: bool,
    name: String,
    url: String,
}

pub async fn run(args: CopyRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let name = &args.name;
        let _guard = session.home.lock()?;
        let (storage, copy) = super::fetch_location(session, name).await?;
        let primary = storage.primary();
        let url = copy.storage.url();
        if copy.slot == primary.slot {
            return Err(CliError::invalid(format!(
                "{name:?} is the primary, in which the machines store their backups"
            ))
            .hint(format!("Make a copy the primary first, with {}.", command!("nuthatch storage copy promote"))));
        }
        let mut would = vec![
            format!("stop updating the copy {name:?}"),
            format!("leave all objects at {}", copy.settings.remote.clone().unwrap_or_else(|| url.clone())),
        ];
        if storage.copies().len() == 1 {
            would.push(format!("leave the storage {:?} without a copy", storage.name));
        }
        // A promotion gives both locations the same date.
        let state = session.operator.location_state(storage.repository, copy.slot).await?;
        let was_primary = copy.since == primary.since;
        if was_primary && state.round.is_none_or(|round| round.ended < copy.since) {
            output.note(&format!(
                "Warning: No round has finished since {name:?} was the primary, so it may have backups that are \
                 nowhere else. While it is a copy, {} fetches them.",
                command!("nuthatch storage copy run {}", name)
            ));
        }
        let contents = CopyContents::of(&state);
        let mut rescuable = session.operator.damaged_snapshots(storage.repository).await?;
        rescuable.retain(|snapshot| contents.restorability(snapshot, snapshot.at).is_possible());
        if !rescuable.is_empty() {
            output.note(&format!(
                "Warning: The primary lacks data of {} that {name:?} may have whole. While it is a copy, {} repairs that.",
                human::counted(rescuable.len() as u64, "snapshot"),
                command!("nuthatch storage copy run {}", name)
            ));
        }
        let report = CopyRemoveReport { acted: true, name: name.clone(), url: url.clone() };
        if choose::proceed_or_preview(output, args.yes, &would, &report) {
            session.operator.remove_copy(storage.repository, copy.slot).await?;
            #[cfg(target_os = "linux")]
            if let Some(service) = DiskService::find(&args.home.path()?, &copy) {
                service.uninstall(output).await;
            }
            output.result(report, || {
                if let Some(address) = &copy.settings.remote {
                    format!("Removed the copy {name:?}. Its objects stay at {address}.")
                } else if copy.settings.is_removable {
                    format!("Removed the copy {name:?}. Its objects stay on the disk.")
                } else {
                    format!("Removed the copy {name:?}. Its objects stay at {url}. Disable its credential.")
                }
            });
            output.note(super::outdated_sheets_note(session));
        }
        Ok(())
    })
    .await
}
