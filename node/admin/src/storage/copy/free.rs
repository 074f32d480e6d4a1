//! `storage copy free`, which brings a full copy back to what the primary keeps.
//!
//! A round sends the copy what it lacks, and a sweep deletes pruned data from it. A waiver lets a sweep do that before
//! the copy's delay has passed.

use std::path::PathBuf;

use control::advice::sentences::is_copy_full;
use node_host::human;
use node_session::{
    advice::AdvisedCommand,
    command,
    error::CliError,
    lookup::choose::{self, PreviewJson},
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    record::{Location, LocationSettings},
    replicated::{CopyRequest, LocationState, PruneOptions},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    change_settings,
    local_disk::LocalCopyDisk,
    run::{follow_round, round_text},
    waive_delay,
};
use crate::storage::free::{PRUNE_RUNS_MAX, TrashUnneeded, measure_safely, sum_over_domains, trash::LocalTrash};

const TRASH_ELSEWHERE_NOTE: &str = "Deleted objects may still take their space. For a built-in storage, add --config FILE, \
    or run `nuthatch node empty-trash --config FILE` on its machine. For a versioned bucket, remove the old versions at \
    the provider.";

/// Make space in a copy, and bring it up to date.
///
/// The first step empties the copy's trash, and deletes the pruned data whose delay has passed. If that is not enough,
/// the second step deletes everything that the primary has pruned. The copy never gives up a snapshot that the primary
/// still has. Without --yes, this only shows what would happen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<CopyFreeReport>>("\
Example:
  nuthatch storage copy free usb --yes"))]
pub struct CopyFreeArgs {
    /// The name of the copy.
    name: String,
    /// The configuration file of the built-in storage that holds the copy. A disk of this machine needs none.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Go on although the primary is missing objects that the copy's pruned data or its trash may hold.
    #[arg(long)]
    irreversible: bool,
    /// Take the steps instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct CopyFreeReport {
    acted: bool,
    name: String,
    /// The size of the repository in the primary.
    bytes_needed: u64,
    /// The most that the copy's disk can hold, if that is known.
    bytes_capacity: Option<u64>,
    bytes_freed: u64,
}

pub async fn run(args: CopyFreeArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| Box::pin(free_copy(session, &args, output)).await).await
}

async fn free_copy(session: &OperatorSession, args: &CopyFreeArgs, output: CommandOutput) -> Result<(), CliError> {
    let name = &args.name;
    let (storage, copy) = super::fetch_location(session, name).await?;
    let free_primary = command!("nuthatch storage free {}", storage.name);
    if copy.slot == storage.primary().slot {
        return Err(CliError::invalid(format!("{name:?} is the primary")).hint(format!("Run {free_primary}.")));
    }
    let home = args.home.path()?;
    let mut disk = LocalCopyDisk::find(session, &home, &copy).await?;
    let trash = LocalTrash::find(&copy, args.config.as_deref().or(disk.config()), &home)?;
    let options = PruneOptions::default();
    let stops_at_damage = !args.irreversible;
    let (measured, trash_unneeded) =
        measure_safely(session, storage.repository, options, stops_at_damage, output).await?;
    let bytes_needed = sum_over_domains(&measured, |usage| usage.stored);
    let capacity = trash.as_ref().map(LocalTrash::disk_capacity).transpose()?.flatten();

    // A copy that cannot become complete keeps the snapshots that it has.
    let too_small = match capacity {
        Some(capacity) if capacity < bytes_needed => {
            Some(too_small_error(name, &disk, bytes_needed, capacity, &free_primary))
        }
        _ => None,
    };
    let may_waive_delay = too_small.is_none();
    let mut report =
        CopyFreeReport { acted: true, name: name.clone(), bytes_needed, bytes_capacity: capacity, bytes_freed: 0 };
    let would = describe_steps(name, trash.as_ref(), may_waive_delay, bytes_needed).await?;
    if !choose::proceed_or_preview(output, args.yes, &would, &report) {
        if let Some(error) = &too_small {
            output.note(&format!("Warning: This will not be enough, because {error}"));
        }
        if trash.is_none() {
            output.note(&format!("Note: {TRASH_ELSEWHERE_NOTE}"));
        }
        return Ok(());
    }

    let mut freeing =
        CopyCleanup { session, copy: &copy, trash: trash.as_ref(), trash_unneeded, output, bytes_freed: 0 };
    let steps = freeing.take_steps(may_waive_delay);
    let Some(state) = disk.serve(session, Box::pin(steps)).await? else {
        return Err(too_small.unwrap_or_else(|| still_full_error(name, &disk, trash.is_some())));
    };
    report.bytes_freed = freeing.bytes_freed;
    disk.warn_of_write_cache(output);
    output.result_with_advice(report, || {
        let verb = if trash.is_some() { "Freed" } else { "Deleted" };
        let unmount = disk.unmount_hint().map(|line| format!("\n{line}")).unwrap_or_default();
        format!("{verb} {}.\n{}{unmount}", human::bytes(freeing.bytes_freed), round_text(name, &state))
    });
    Ok(())
}

/// The preview. `needed` is the size of the repository in the primary.
async fn describe_steps(
    name: &str,
    trash: Option<&LocalTrash>,
    may_waive_delay: bool,
    needed: u64,
) -> Result<Vec<String>, CliError> {
    let mut would = vec![format!("delete the pruned data whose delay has passed from {name:?}")];
    if let Some(trash) = trash {
        let size = human::bytes(trash.contents().await?.own_bytes);
        would.push(format!("empty its trash, which holds {size}, so that no deletion there can be undone"));
    }
    if may_waive_delay {
        would.push(format!(
            "if that is not enough, give up the snapshots and the data that the primary has pruned, without any delay; \
             a machine may then have no snapshot in the copy until it holds the primary's {}",
            human::bytes(needed)
        ));
    }
    would.push("bring the copy up to date".into());
    Ok(would)
}

fn too_small_error(
    name: &str,
    disk: &LocalCopyDisk,
    needed: u64,
    capacity: u64,
    free_primary: &AdvisedCommand,
) -> CliError {
    let sizes = format!("the primary keeps {}, and the disk can hold {}", human::bytes(needed), human::bytes(capacity));
    let enlarge = match disk.adopt_command(name) {
        Some(adopt) => format!("mount a larger disk and run {adopt}"),
        None => "enlarge the disk".into(),
    };
    CliError::invalid(format!("the copy {name:?} is too small: {sizes}"))
        .hint(format!("Remove other files from the disk, keep less with {free_primary}, or {enlarge}."))
}

fn still_full_error(name: &str, disk: &LocalCopyDisk, has_trash: bool) -> CliError {
    let hint = match disk.adopt_command(name) {
        Some(adopt) => format!("Remove other files from the disk, or format it and fill it again with {adopt}."),
        None if has_trash => "Remove other files from its disk, or enlarge it. Then run this command again.".into(),
        None => format!("{TRASH_ELSEWHERE_NOTE} Or enlarge the copy. Then run this command again."),
    };
    CliError::invalid(format!("the copy {name:?} is still full")).hint(hint)
}

/// The time for which a copy keeps the data that the primary has pruned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeletionDelay {
    Kept,
    Waived,
}

/// Whether to go on without the copy's delay, after the sweeps that kept it have freed `bytes_freed`.
fn waives_delay(is_complete: bool, may_waive_delay: bool, has_local_trash: bool, bytes_freed: u64) -> bool {
    // Deleted objects keep their space in a trash that is out of reach, so deleting more may be needless.
    let awaits_trash = !has_local_trash && bytes_freed > 0;
    !is_complete && !awaits_trash && may_waive_delay
}

/// The work on a copy whose storage is running.
struct CopyCleanup<'a> {
    session: &'a OperatorSession,
    copy: &'a Location,
    trash: Option<&'a LocalTrash>,
    trash_unneeded: TrashUnneeded,
    output: CommandOutput,
    /// The bytes that have left the trash or, without one, that were deleted.
    bytes_freed: u64,
}

impl CopyCleanup<'_> {
    /// Empties the trash and sweeps, first with the copy's delay and then, if necessary and allowed, without it.
    /// Returns the state of the complete copy, or `None` if it is still full.
    async fn take_steps(&mut self, may_waive_delay: bool) -> Result<Option<LocationState>, CliError> {
        if let Some(trash) = self.trash {
            self.bytes_freed += trash.empty(self.trash_unneeded).await?;
        }
        let state = self.sweep_until_complete(DeletionDelay::Kept).await?;
        if !waives_delay(state.is_some(), may_waive_delay, self.trash.is_some(), self.bytes_freed) {
            return Ok(state);
        }

        // The waiver is withdrawn even if the sweeps fail.
        let state = self.sweep_until_complete(DeletionDelay::Waived).await;
        let withdrawn =
            change_settings(self.session, self.copy, |settings| LocationSettings { waived_until: None, ..settings })
                .await;
        let state = state?;
        withdrawn?;
        Ok(state)
    }

    /// Sweeps and empties the trash in turn, because each round brings repacked data, after which more old packs can
    /// go. Returns the state of the complete copy, or `None` if it stays full.
    async fn sweep_until_complete(&mut self, delay: DeletionDelay) -> Result<Option<LocationState>, CliError> {
        for _ in 0..PRUNE_RUNS_MAX {
            if delay == DeletionDelay::Waived {
                waive_delay(self.session, self.copy).await?;
            }
            let previous_sweep = self.location_state().await?.sweep;
            let round =
                follow_round(self.session, self.copy, CopyRequest { prune: true, read: false }, self.output).await;
            let after = self.location_state().await?;
            let is_full = after.answer.is_some_and(|error| is_copy_full(&self.copy.storage.name, &error));
            // A full copy fails its round, but its sweep may still have made space for the next one.
            let complete_state = if is_full { round.ok() } else { Some(round?) };

            let new_sweep = after.sweep.filter(|sweep| Some(sweep) != previous_sweep.as_ref());
            let bytes_deleted = new_sweep.map_or(0, |sweep| sweep.bytes);
            self.bytes_freed += match self.trash {
                Some(trash) => trash.empty(self.trash_unneeded).await?,
                None => bytes_deleted,
            };
            if complete_state.is_some() || bytes_deleted == 0 {
                return Ok(complete_state);
            }
        }
        Ok(None)
    }

    async fn location_state(&self) -> Result<LocationState, CliError> {
        Ok(self.session.operator.location_state(self.copy.storage.repository, self.copy.slot).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_waived_only_if_nothing_milder_can_complete_the_copy() {
        for (is_complete, may_waive_delay, has_local_trash, bytes_freed, expected) in [
            (false, true, true, 1, true),
            (false, true, false, 0, true),
            (true, true, true, 0, false),
            (false, false, true, 0, false),
            (false, true, false, 1, false),
        ] {
            let case = format!("{is_complete} {may_waive_delay} {has_local_trash} {bytes_freed}");
            assert_eq!(waives_delay(is_complete, may_waive_delay, has_local_trash, bytes_freed), expected, "{case}");
        }
    }
}
