//! The messages of `cluster rebuild` about the storage's other locations.
//!
//! Invariant: a rebuild goes ahead without snapshots that another location is known to have only if --without names
//! that location. It then leaves the cluster, so that no prune deletes those snapshots there.

use actors_operator::{OtherLocation, RecoveredCluster};
use node_host::{
    human,
    text::{escape_controls, shell_word},
};
use node_session::{error::CliError, storage::recovery};

/// Fails if another location has snapshots that the rebuilt cluster would lack. `flag` is the option with which
/// the running command takes a location. Only `--from` also takes a directory.
pub fn refuse_stale(remains: &RecoveredCluster, flag: &str) -> Result<(), CliError> {
    let newer = remains.other_locations.iter().filter(|other| other.newer_snapshots > 0);
    // A copy is preferred, because the old primary may be in an attacker's hands.
    let Some(newest) = newer.max_by_key(|other| (!other.was_primary, other.newer_snapshots)) else { return Ok(()) };
    let name = &newest.location.storage.name;
    let takes_directory = flag == "--from";
    let options = if let Some(address) = &newest.location.settings.remote
        && takes_directory
    {
        format!("--from {}", shell_word(address))
    } else if takes_directory && newest.location.settings.is_removable {
        "--from and its mount point".to_owned()
    } else {
        format!(
            "{} --credentials-file CREDENTIAL. A built-in storage has the files for these options in its directory \
             `access`",
            recovery::location_options(flag, &newest.location.storage).join(" ")
        )
    };

    let (message, first_step) = match &newest.unreachable {
        Some(reason) => (
            format!("{}, and it cannot be read now: {reason}", describe_newer_location(newest)),
            "Connect it, and rebuild",
        ),
        None if newest.was_primary => (describe_newer_location(newest), "Unless an attacker may control it, rebuild"),
        None => (describe_newer_location(newest), "Rebuild"),
    };
    Err(CliError::invalid(format!("nothing was rebuilt, because {message}")).hint(format!(
        "{first_step} from it: repeat this command with {options}. To go on without those snapshots, add --without \
         {}. {name:?} then leaves the cluster with all its objects, which --from-storage can read.",
        shell_word(name)
    )))
}

fn describe_newer_location(other: &OtherLocation) -> String {
    let role = if other.was_primary { "the old primary" } else { "the copy" };
    let snapshots = human::counted(other.newer_snapshots as u64, "snapshot");
    format!("{role} {:?} has {snapshots} that the given location lacks", other.location.storage.name)
}

/// The copies that could not be compared and may be newer. A rebuild from the primary has none, because no copy is
/// newer than its primary.
pub(super) fn uncompared_copies(remains: &RecoveredCluster) -> impl Iterator<Item = &OtherLocation> {
    let is_from_copy = remains.promoted_storage.is_some();
    remains
        .other_locations
        .iter()
        .filter(move |other| is_from_copy && !other.was_primary && other.unreachable.is_some())
}

/// The warnings about locations that are newer, or may be.
pub(super) fn staleness_warnings(remains: &RecoveredCluster) -> Vec<String> {
    let newer = remains.other_locations.iter().filter(|other| other.newer_snapshots > 0);
    let mut warnings: Vec<String> =
        newer.map(|other| format!("A real rebuild would stop, because {}.", describe_newer_location(other))).collect();
    for other in uncompared_copies(remains).filter(|other| other.newer_snapshots == 0) {
        // Only the lost server answered at the recorded address of a disk or a remote.
        let reason = match &other.location.settings.remote {
            Some(address) => format!("it is at {}", escape_controls(address)),
            None if other.location.settings.is_removable => "it is a disk that is not connected".to_owned(),
            None => other.unreachable.clone().unwrap_or_default(),
        };
        warnings.push(format!(
            "The copy {:?} cannot be read, so it was not compared: {reason}. If it still exists and was updated after {}, \
             rebuild from it instead. Otherwise only --from-storage can read its newer snapshots.",
            other.location.storage.name,
            human::time(remains.backed_up_at)
        ));
    }
    warnings
}
