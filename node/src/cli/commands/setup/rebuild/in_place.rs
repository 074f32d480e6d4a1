//! `setup --rebuild` on a server that was rolled back: replaces its orchestrator, and keeps everything else.
//!
//! Invariant: `setup.json` records the rebuild only once the old orchestrator's files are out of the way. Until then the
//! command starts anew, and from then on it continues like any other rebuild.

use std::{fs, io, path::Path};

use actors_operator::RecoveredCluster;
use node_admin::cluster::rebuild;
use node_host::human;
use node_session::{command, error::CliError, terminal::output::CommandOutput};

use super::plan::ServerRebuildPlan;
use crate::cli::commands::setup::{
    opening, server,
    state::{RebuildChoices, SetupStage, SetupState},
};

/// The start of the name of the subdirectory that gets the old orchestrator's files.
const RETIRED_PREFIX: &str = "before-rebuild-";
/// The file in the data directory by which the built-in storage recognises its disk.
const STORAGE_ID_FILE: &str = "storage-id";

/// The state in which a finished server begins its rebuild. Returns `None` if a rebuild is under way.
pub fn begin_again(home: &Path) -> Result<Option<SetupState>, CliError> {
    match SetupState::load(home)? {
        Some(state) if state.stage == SetupStage::Done && (state.directory.is_some() || state.bucket.is_some()) => {
            let directory = state.directory.as_ref().map(|directory| directory.display().to_string());
            let source = directory.or_else(|| state.bucket.clone()).unwrap_or_default();
            let rebuild = RebuildChoices { source, is_in_place: true, ..RebuildChoices::default() };
            Ok(Some(SetupState { stage: SetupStage::Begun, rebuild: Some(rebuild), ..state }))
        }
        Some(state) if state.rebuild.is_some() => Ok(None),
        _ => Err(CliError::invalid(format!("{} has no server that `setup` has made", home.display())).hint(format!(
            "Run the command on the server, as the user who set it up. If it was set up by hand, start its \
             orchestrator with an empty data directory, and run {}.",
            command!("nuthatch cluster rebuild")
        ))),
    }
}

/// Fails unless this server and its storage are all that the rebuild needs.
pub fn check_plan(plan: &ServerRebuildPlan) -> Result<(), CliError> {
    let remains = &plan.remains;
    let cause = if remains.keyset.1.orchestrators.len() > 1 {
        "the cluster has several orchestrators".to_owned()
    } else if remains.promoted_storage.is_some() {
        format!("{} is no longer the primary", plan.source.address)
    } else {
        return rebuild::refuse_stale(remains, "--from").map_err(|error| {
            error.hint(
                "To keep those snapshots, rebuild from that location, as \"A lost server\" in the manual describes. To \
                 go on without it, add --without and its name.",
            )
        });
    };
    Err(CliError::invalid(format!("nothing was rebuilt, because {cause}"))
        .hint("Follow \"Rebuild the cluster\" on the page \"A lost server\" of the manual."))
}

/// Names the copies that were not compared. They are newer than the storage if that was in the image too.
pub fn note_absent_copies(remains: &RecoveredCluster, output: CommandOutput) {
    for absent in remains.other_locations.iter().filter(|other| other.unreachable.is_some()) {
        output.note(&format!(
            "Note: The copy {:?} is not connected. If the backup disk went back in time too, connect that copy first, \
             because it may have the later backups.",
            absent.location.storage.name
        ));
    }
}

/// Stops the server, and moves its orchestrator's files into a subdirectory, so that it starts as a new node.
pub async fn retire_orchestrator(
    state: &mut SetupState,
    home: &Path,
    remains: &RecoveredCluster,
    output: CommandOutput,
) -> Result<(), CliError> {
    output.status("Stopping the server.");
    opening::stop_running_server(state, home).await?;
    let _lock = server::lock_stopped(state)?;
    let retired = state.data_dir.join(format!("{RETIRED_PREFIX}{}", remains.incarnation));
    let spared: Vec<&Path> = state.directory.as_deref().into_iter().chain([home]).collect();
    move_orchestrator_files(&state.data_dir, &retired, &spared)
        .map_err(|error| CliError::file("write to", &retired, &error))?;
    output.note(&format!("Note: The server's old state is in {}. Delete it once backups work.", retired.display()));
    Ok(())
}

/// Leaves the `spared` directories and any storage in place, because the user is told to delete what is moved.
fn move_orchestrator_files(data_dir: &Path, retired: &Path, spared: &[&Path]) -> io::Result<()> {
    fs::create_dir_all(retired)?;
    for entry in fs::read_dir(data_dir)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_kept = [STORAGE_ID_FILE, actors_client::state::NODE_LOCK.name].contains(&name.as_str());
        let path = entry.path();
        let has_user_data = path.join("buckets").exists() || spared.iter().any(|spared| spared.starts_with(&path));
        if !is_kept && !has_user_data && !name.starts_with(RETIRED_PREFIX) {
            fs::rename(path, retired.join(name))?;
        }
    }
    // The record of the rebuild must not outlive these moves in a power cut.
    node_host::sync_dir(data_dir)
}

/// Prints what the admin must repeat.
pub fn print_next_steps(remains: &RecoveredCluster, output: CommandOutput) {
    output.note(&format!(
        "Note: The storage has the cluster's settings as of {}. Repeat any later revocation or change of keys.",
        human::time(remains.backed_up_at)
    ));
    rebuild::print_client_steps(remains, output);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_inside_the_data_directory_stays_in_place() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = |name: &str| data_dir.path().join(name);
        for directory in ["objects/buckets", "disks/one", "tree-cache"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        move_orchestrator_files(data_dir.path(), &path("before-rebuild-1"), &[&path("disks/one")]).unwrap();
        assert_eq!(["objects", "disks", "tree-cache"].map(|name| path(name).exists()), [true, true, false]);
    }
}
