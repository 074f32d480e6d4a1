//! Recognizes the disk at a copy's mount point. Each disk has a CA of its own, which the storage's record lists.

use std::path::Path;

use node_s3::server::{AccessFiles, trash};
use node_session::{advice::AdvisedCommand, command, error::CliError, remote, storage::read_ca_certificates};
use protocol::record::{Location, Storage};

use super::disk::is_mount_point;

/// Fails unless `directory` is on the disk of this copy.
///
/// A user who may not read the directory gets no verdict. The storage then checks its disk when it starts.
pub(super) fn check_disk(directory: &Path, copy: &Location, storages: &[Storage]) -> Result<(), CliError> {
    let name = &copy.storage.name;
    let mount_point = directory.parent().unwrap_or(directory);
    let shown = mount_point.display();
    let run = run_command(name);
    let adopt = adopt_command(name, mount_point);
    let mount_right_disk = format!("Mount the disk of {name:?} there, and run {run}.");

    let ca_file = AccessFiles::of(directory).ca_file();
    if matches!(ca_file.try_exists(), Ok(false)) {
        return Err(if is_mount_point(mount_point) || directory.exists() {
            CliError::not_found(format!("the disk at {shown} holds no copy")).hint(format!(
                "If it is the wrong disk, mount the right one and run {run}. If it was formatted, or replaces that \
                 disk, fill it with {adopt}."
            ))
        } else {
            CliError::not_found(format!("the disk of {name:?} is not mounted at {shown}")).hint(format!(
                "Mount it there, and run {run}. If it is lost, mount an empty disk there and run {adopt}."
            ))
        });
    }
    let Ok(ca_certificates) = read_ca_certificates(&ca_file) else { return Ok(()) };
    if ca_certificates == copy.storage.ca_certificates {
        return Ok(());
    }

    let mut locations = storages.iter().flat_map(Storage::locations);
    if let Some(actual) = locations.find(|location| location.storage.ca_certificates == ca_certificates) {
        let other = &actual.storage.name;
        return Err(CliError::invalid(format!("the disk at {shown} is the copy {other:?}, not {name:?}"))
            .hint(format!("{mount_right_disk} To update this disk instead, run {}.", run_command(other))));
    }
    Err(if trash::has_repository(directory, &copy.storage).unwrap_or(false) {
        CliError::invalid(format!("the disk at {shown} is a former copy, not {name:?}"))
            .hint(format!("{mount_right_disk} To use this disk in its place, run {adopt}."))
    } else {
        CliError::invalid(format!("the disk at {shown} holds other backups than the copy {name:?}"))
            .hint(mount_right_disk)
    })
}

/// Fails if the mounted `directory` of a remote has been emptied, or holds another copy than this one.
pub(super) fn check_remote(directory: &Path, copy: &Location, address: &str) -> Result<(), CliError> {
    let name = &copy.storage.name;
    let ca_file = AccessFiles::of(directory).ca_file();
    let is_emptied = matches!(ca_file.try_exists(), Ok(false));
    if is_emptied
        || read_ca_certificates(&ca_file).is_ok_and(|certificates| certificates != copy.storage.ca_certificates)
    {
        return Err(CliError::not_found(format!("{address} no longer holds the copy {name:?}")).hint(format!(
            "Bring its files back, for example from the provider's snapshots, or fill it again with {}.",
            remote::adopt_command(name, address)
        )));
    }
    Ok(())
}

fn run_command(name: &str) -> AdvisedCommand {
    command!("nuthatch storage copy run {}", name)
}

/// The command that makes the disk at this mount point the copy `name`, and fills it.
pub(super) fn adopt_command(name: &str, mount_point: &Path) -> String {
    command!("nuthatch storage copy add {} --dir {} --adopt", name, mount_point.display()).to_string()
}
