//! `storage copy run`, which asks the leader for a round and follows its progress.
//!
//! In a round, the leader sends a copy the objects that it lacks, and returns those that the primary lacks.

use std::time::Duration;

use control::{copies::is_incomplete, snapshots::returned};
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    options::args::HomeArgs,
    remote::adopt_command,
    render::trash::amount,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    failure::Code,
    record::{Location, LocationSettings},
    replicated::{CopyProgress, CopyRequest, LocationState},
    time::UnixMillis,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    list::{LocationStateJson, omission_text, progress_text},
    local_disk::LocalCopyDisk,
};
use crate::storage::{
    damage::{DamageWatch, advice_after_round},
    locks,
};

/// The interval between two lines about the same phase.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Bring a copy up to date now, and wait until it is.
///
/// The leader also does this by itself, within an hour of each backup. When this command succeeds, the copy has every
/// snapshot that existed when it started, and a disk can be unmounted. An interrupted round loses no work.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<CopyRunReport>("\
Examples:
  nuthatch storage copy run usb --prune && umount /mnt/usb
  nuthatch storage copy run b2 --read"))]
pub struct CopyRunArgs {
    /// The name of the copy. With --read, it may be that of the primary.
    name: String,
    /// Also check the copy's snapshots, and delete the pruned data whose delay has passed. This works even if the copy
    /// is full or weekly pruning is off.
    #[arg(long)]
    prune: bool,
    /// Also read and verify every object, and repair the damaged ones. Providers charge for these downloads.
    #[arg(long)]
    read: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct CopyRunReport {
    name: String,
    #[serde(flatten)]
    state: LocationStateJson,
}

pub async fn run(args: CopyRunArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| run_and_report(session, &args, output).await).await
}

async fn run_and_report(session: &OperatorSession, args: &CopyRunArgs, output: CommandOutput) -> Result<(), CliError> {
    let name = &args.name;
    let (storage, location) = super::fetch_location(session, name).await?;
    let is_primary = location.slot == storage.primary().slot;
    if is_primary && (args.prune || !args.read) {
        return Err(CliError::invalid(format!("{name:?} is the primary, so only --read applies"))
            .hint(format!("{} lists the copies.", command!("nuthatch storage copy list"))));
    }

    let before = session.operator.location_state(storage.repository, location.slot).await?;
    let damage = if args.read { Some(DamageWatch::begin(session, storage.repository).await?) } else { None };
    let mut disk = LocalCopyDisk::find(session, &args.home.path()?, &location).await?;
    let request = CopyRequest { prune: args.prune, read: args.read };
    let round = disk.serve(session, Box::pin(follow_round(session, &location, request, output))).await;
    let has_no_service = location.settings.is_removable && !is_primary && disk.config().is_none();
    let state = match round {
        Err(error) if has_no_service => return Err(advise_adoption(error, &location)),
        round => round?,
    };

    let mut lines = Vec::new();
    if !is_primary {
        lines.push(round_text(name, &state));
    }
    if args.prune {
        lines.extend(sweep_text(name, &state)?);
        lines.extend(deleted_objects_note(&location.settings, &state, session.env().clock.now()));
    }
    if let Some(damage) = damage {
        if let Some(error) = damage.remaining_damage(session, &location).await? {
            return Err(error);
        }
        let repaired = repair_count(&state).saturating_sub(repair_count(&before));
        lines.push(format!("Read all objects of {name:?}, and repaired {}.", human::counted(repaired, "object")));
    }
    if !is_primary && let Some(line) = disk.unmount_hint() {
        lines.push(line.to_owned());
    }

    disk.warn_of_write_cache(output);
    let report = CopyRunReport { name: name.clone(), state: LocationStateJson::new(&state, &location.settings) };
    output.result(report, || lines.join("\n"));
    Ok(())
}

/// Describes the copy's last sweep, if it has had one. It is an error if that sweep found a problem.
fn sweep_text(name: &str, state: &LocationState) -> Result<Option<String>, CliError> {
    let Some(sweep) = &state.sweep else { return Ok(None) };
    if let Some(problem) = &sweep.problem {
        return Err(CliError::corrupt(format!("the copy {name:?} failed its check: {problem}")));
    }
    let checked = human::counted(sweep.snapshots, "snapshot");
    let deleted = amount(sweep.objects, sweep.bytes);
    Ok(Some(format!("Checked {checked}, and deleted {deleted} of pruned data.")))
}

/// Says where the objects that the last sweep has deleted are still stored, because a delete does not erase them.
fn deleted_objects_note(settings: &LocationSettings, state: &LocationState, now: UnixMillis) -> Option<String> {
    if state.sweep.as_ref()?.objects == 0 {
        return None;
    }
    if let Some(status) = state.locks {
        let until = human::time(locks::unlocked_by(&status, now));
        return Some(format!(
            "The bucket keeps them as old versions until they are removed there. Their locks prevent that until \
             {until} at the latest."
        ));
    }
    let text = if settings.is_removable {
        "They stay in the copy's trash until they expire or you empty it."
    } else {
        "A versioned bucket keeps them as old versions, at least until any Object Lock ends. A built-in storage keeps \
         them in its trash."
    };
    Some(text.to_owned())
}

fn repair_count(state: &LocationState) -> u64 {
    state.repairs.map_or(0, |repairs| repairs.total)
}

/// Explains the failed round of a disk for which this machine has no service.
fn advise_adoption(error: CliError, copy: &Location) -> CliError {
    let name = &copy.storage.name;
    if error.code != ErrorCode::Retry {
        return error;
    }
    if let Some(address) = &copy.settings.remote {
        return error.hint(format!(
            "This machine has no login for that remote, so run this command on the one that has. If this machine has \
             replaced it, run {}.",
            adopt_command(name, address)
        ));
    }
    error.hint(format!(
        "This machine is not set up to serve that disk, so run this command on the one that is. If this machine has \
         replaced it, run {} with the disk's mount point.",
        command!("nuthatch storage copy add {} --dir DIR --adopt", name)
    ))
}

/// Runs a round and prints its progress. It is an error if the copy cannot restore a snapshot afterwards.
pub(in crate::storage) async fn follow_round(
    session: &OperatorSession,
    location: &Location,
    request: CopyRequest,
    output: CommandOutput,
) -> Result<LocationState, CliError> {
    let name = &location.storage.name;
    let clock = session.env().clock.clone();
    let mut printed_phase = None;
    let mut printed_at = clock.monotonic();
    let print = |progress: Option<&CopyProgress>| {
        let phase = progress.map(|progress| progress.phase);
        let now = clock.monotonic();
        let is_new_phase = phase.is_some() && phase != printed_phase;
        if is_new_phase || now.saturating_sub(printed_at) >= REPEAT_INTERVAL {
            let text = progress.map_or_else(|| "waiting for the storages to answer the leader".into(), progress_text);
            output.status(&format!("{name}: {text}"));
            printed_phase = phase;
            printed_at = now;
        }
    };
    // This orchestrator may not have the record of a new copy yet.
    let before = session.operator.location_state(location.storage.repository, location.slot).await.unwrap_or_default();
    let state = session.operator.run_copy(location.storage.repository, location.slot, request, print).await;
    let state = state.map_err(|failure| match failure.code {
        Code::Unavailable => CliError::retry(format!("the run of {name:?} failed: {}", failure.message))
            .hint("The work so far is kept. Fix the cause, and run this command again."),
        _ => failure.into(),
    })?;
    // The leader starts the first round of a new copy by itself, so it may have ended before this request.
    let is_new = |at: UnixMillis| before.round.is_none_or(|round| round.began <= at);
    if let Some(backups) = state.returned_backups.as_ref().filter(|backups| is_new(backups.at)) {
        let text = returned::text(name, backups);
        output.note(&format!("Warning: {} {} {}", escape_controls(&text), returned::CAUSE, returned::ADVICE));
    }
    let (storage, _) = super::fetch_location(session, name).await?;
    if location.slot == storage.primary().slot || !is_incomplete(&state) {
        return Ok(state);
    }
    let error = CliError::corrupt(format!("{name:?} has received everything except {}", omission_text(&state)));
    Err(error.hint(advice_after_round(session, location).await?))
}

/// Describes a copy after a complete round.
pub(super) fn round_text(name: &str, state: &LocationState) -> String {
    let round = state.round.unwrap_or_default();
    if round.stored == 0 {
        return format!("The copy {name:?} is ready, and is empty because there is no backup yet.");
    }
    let mut text = format!("The copy {name:?} is up to date, and holds {}.", human::bytes(round.stored));
    if round.returned > 0 {
        text += &format!(" It returned {} that the primary lacked.", human::counted(round.returned, "object"));
    }
    text
}

#[cfg(test)]
mod tests {
    use protocol::{replicated::CopySweep, wire::LockStatus};

    use super::*;

    #[test]
    fn a_sweep_says_where_deleted_objects_remain_and_until_when_they_are_locked() {
        let now = UnixMillis::of_day(100);
        let swept = |objects: u64| LocationState {
            sweep: Some(CopySweep { objects, ..CopySweep::default() }),
            ..LocationState::default()
        };
        let bucket = LocationSettings::default();
        assert_eq!(deleted_objects_note(&bucket, &swept(0), now), None);
        assert!(deleted_objects_note(&bucket, &swept(3), now).unwrap().contains("old versions"));
        assert!(
            deleted_objects_note(&LocationSettings::removable(), &swept(3), now).unwrap().contains("the copy's trash")
        );

        let mut locked = swept(3);
        locked.locks = Some(LockStatus { period_days: 30, until: Some(UnixMillis::of_day(121)) });
        let text = deleted_objects_note(&bucket, &locked, now).unwrap();
        assert!(text.contains(&human::time(UnixMillis::of_day(130))), "{text}");
    }

    #[test]
    fn a_sweep_with_a_problem_fails_the_command() {
        let swept = |problem: Option<String>| LocationState {
            sweep: Some(CopySweep { problem, ..CopySweep::default() }),
            ..LocationState::default()
        };
        assert!(sweep_text("usb", &swept(None)).unwrap().is_some());
        assert_eq!(sweep_text("usb", &swept(Some("a pack is missing".into()))).unwrap_err().code, ErrorCode::Corrupt);
    }
}
