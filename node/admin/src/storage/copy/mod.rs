//! `nuthatch storage copy`: further locations of a storage, which the leader keeps complete.
//!
//! In a round, the leader sends a copy the objects that it lacks. A sweep checks the copy's snapshots, and deletes
//! pruned data whose delay has passed.

mod add;
#[cfg(target_os = "linux")]
mod add_mounted;
#[cfg(target_os = "linux")]
mod disk;
#[cfg(target_os = "linux")]
mod disk_identity;
#[cfg(target_os = "linux")]
mod disk_service;
#[cfg(target_os = "linux")]
mod disk_unit;
mod free;
mod list;
pub(super) mod local_disk;
mod promote;
#[cfg(target_os = "linux")]
mod reattach;
pub(super) mod refill;
#[cfg(target_os = "linux")]
mod remote;
mod remove;
pub(super) mod run;
mod set;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;

use clap::Subcommand;
use node_session::{
    command, error::CliError, remote::adopt_command, session::OperatorSession, storage::storages,
    terminal::output::CommandOutput,
};
use protocol::record::{Location, LocationSettings, Storage};

pub use self::add::{CopyTarget, DiskArgs, NewCopy};
#[cfg(target_os = "linux")]
pub use self::{
    disk::{CopyDisk, SUBDIRECTORY},
    reattach::{AdoptingServer, reattach},
};

/// The directory in which this machine expects the disk of a copy. `home` is the operator's directory.
#[cfg(target_os = "linux")]
pub fn served_directory(home: &std::path::Path, copy: &Location) -> Option<std::path::PathBuf> {
    disk_service::DiskService::find(home, copy).map(|service| service.directory().into())
}

/// The time after which the waiver of an interrupted command ends. Each run renews it.
const WAIVER_SECS: u64 = 86_400;

/// The note that follows each change of a storage's locations.
fn outdated_sheets_note(session: &OperatorSession) -> &'static str {
    if session.home.is_household() {
        return "Note: The recovery sheet does not show this change. Write a new copy's address and login on it. Then \
            run `nuthatch sheet`, and follow its last paragraph.";
    }
    "Note: Printed recovery kits and sheets do not show this change; the kits' words stay valid. Print them again with \
     `nuthatch sheet` here, and `nuthatch key export` on each machine."
}

/// Keep copies of a storage in other buckets, on disks or on SFTP servers.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "the help is the documentation of each variant's arguments")]
pub enum CopyCommand {
    #[command(alias = "create")]
    Add(Box<add::CopyAddArgs>),
    Set(set::CopySetArgs),
    #[command(aliases = ["ls", "status"])]
    List(list::CopyListArgs),
    #[command(alias = "sync")]
    Run(run::CopyRunArgs),
    Free(free::CopyFreeArgs),
    Promote(promote::CopyPromoteArgs),
    #[command(alias = "rm")]
    Remove(remove::CopyRemoveArgs),
}

/// Runs a `storage copy` subcommand.
pub async fn run(command: CopyCommand, output: CommandOutput) -> Result<(), CliError> {
    match command {
        CopyCommand::Add(args) => Box::pin(add::run(*args, output)).await,
        CopyCommand::Set(args) => Box::pin(set::run(args, output)).await,
        CopyCommand::List(args) => Box::pin(list::run(args, output)).await,
        CopyCommand::Run(args) => Box::pin(run::run(args, output)).await,
        CopyCommand::Free(args) => Box::pin(free::run(args, output)).await,
        CopyCommand::Promote(args) => Box::pin(promote::run(args, output)).await,
        CopyCommand::Remove(args) => Box::pin(remove::run(args, output)).await,
    }
}

/// Returns the copy or the primary with this name, and its storage.
pub(super) fn find_location(storages: &[Storage], name: &str) -> Option<(Storage, Location)> {
    storages.iter().find_map(|storage| {
        let location = storage.locations().into_iter().find(|location| location.storage.name == name)?;
        Some((storage.clone(), location))
    })
}

/// Fetches the cluster's storages, and returns the copy or the primary with this name, with its storage.
async fn fetch_location(session: &OperatorSession, name: &str) -> Result<(Storage, Location), CliError> {
    find_location(&storages(session).await?, name).ok_or_else(|| no_such_copy(name))
}

/// Signs a change of a copy's settings.
pub(super) async fn change_settings(
    session: &OperatorSession,
    copy: &Location,
    change: impl FnOnce(LocationSettings) -> LocationSettings,
) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let (storage, current) = fetch_location(session, &copy.storage.name).await?;
    Ok(session.operator.set_location_settings(storage.repository, copy.slot, change(current.settings)).await?)
}

/// Lets a copy give up at once what the primary has pruned. The caller withdraws the waiver.
pub(super) async fn waive_delay(session: &OperatorSession, copy: &Location) -> Result<(), CliError> {
    let until = session.env().clock.now().plus_secs(WAIVER_SECS);
    change_settings(session, copy, |settings| LocationSettings { waived_until: Some(until), ..settings }).await
}

/// The advice for a disk or a remote whose server has been replaced.
pub(crate) fn adoption_note(copy: &Location) -> String {
    let name = &copy.storage.name;
    if let Some(address) = &copy.settings.remote {
        return format!(
            "The copy {name:?} gets no backups until the new server has a login for it. Run {} there, and revoke the \
             lost server's login.",
            adopt_command(name, address)
        );
    }
    format!(
        "If the lost server had the disk of the copy {name:?}, mount it on the new one, and run {} there with its \
         mount point.",
        command!("nuthatch storage copy add {} --dir DIR --adopt", name)
    )
}

/// The warning that accompanies every result about a copy on a mount with a write cache.
fn write_cache_warning(name: &str) -> String {
    format!(
        "The copy {name:?} is on a mount with a write cache, so backups that it has confirmed may not have reached \
         the remote. Mount it with `rclone mount --vfs-cache-mode off`, and run {}.",
        command!("nuthatch storage copy run {}", name)
    )
}

fn no_such_copy(name: &str) -> CliError {
    CliError::not_found(format!("there is no copy {name:?}"))
        .hint(format!("{} lists the copies.", command!("nuthatch storage copy list")))
}
