//! Adds a mounted disk or remote as a copy, behind a built-in storage of its own.

use std::path::Path;

use env::run_blocking;
use node_host::remote_fs;
use node_s3::server::test_large_upload;
use node_session::{
    command,
    error::CliError,
    remote::{RemoteLogin, RemoteMount},
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{
    record::{Location, LocationSettings, Storage},
    replicated::CopyRequest,
};

use super::{
    CopyDisk, NewCopy,
    add::AddedCopy,
    disk_service::DiskService,
    run::{follow_round, round_text},
};

/// The state of the cluster and of this machine that a new copy must fit into.
pub(super) struct CopySite<'a> {
    /// The storage to copy.
    pub storage: &'a Storage,
    /// All storages of the cluster.
    pub all_storages: &'a [Storage],
    /// The copy that is being adopted.
    pub adopted_copy: Option<Location>,
    /// The operator's directory.
    pub home: &'a Path,
}

impl NewCopy {
    /// Serves the disk, tests it and adds it. `mount` is its remote, if this command has mounted one.
    pub(super) async fn add_mounted(
        &self,
        session: &OperatorSession,
        site: CopySite<'_>,
        disk: CopyDisk,
        mount: Option<RemoteMount>,
        output: CommandOutput,
    ) -> Result<AddedCopy, CliError> {
        let CopySite { storage, all_storages, adopted_copy: earlier, home } = site;
        disk.check_contents(storage, &self.name)?;
        // An existing copy has shown that it works, and must be able to renew its login while it is full.
        if remote_fs::is_remote(&disk.mount_point) && disk.has_no_copy() {
            if earlier.is_some() {
                output.note(
                    "Warning: The remote shows no copy, so all backups will be uploaded again. If you did not empty it, \
                     repeat this command with the right login and, for an encrypted remote, the right password.",
                );
            }
            Box::pin(test_remote(session, &disk, output)).await?;
        }
        let old_service = earlier.as_ref().and_then(|earlier| DiskService::find(home, earlier));
        // On a new server, no service has the copy's own port, so it can keep that.
        let locations = all_storages.iter().flat_map(Storage::locations).map(|location| location.storage);
        let occupied = locations.filter(|location| old_service.is_some() || location.name != self.name);
        let used_endpoints: Vec<String> = occupied.map(|location| location.endpoint).collect();
        let mut service = Box::pin(DiskService::prepare(session, home, &disk, &used_endpoints, old_service)).await?;
        service.mount = mount;

        let added = async {
            let settings = settings_for(&disk, earlier)?;
            service.start(session).await?;
            self.test_and_submit(session, storage, service.location_and_credential(&self.name)?, settings, output).await
        };
        let added = Box::pin(added).await;
        let mut added = match added {
            Ok(added) => added,
            Err(error) => {
                service.roll_back(output).await;
                return Err(error);
            }
        };
        service.confirm(output).await;
        // A storage that systemd does not run ends with this command, which must therefore wait for the first round.
        if !service.is_child_process() {
            return Ok(added);
        }

        let run_command = command!("nuthatch storage copy run {}", self.name);
        let verb = if self.adopt { "Updated" } else { "Added" };
        output.status(&format!(
            "{verb} the copy {:?}. If you interrupt this round, {run_command} resumes it.",
            self.name
        ));
        let state = follow_round(session, &added.location, CopyRequest::default(), output).await;
        service.stop_child().await;
        let state = state.map_err(|error| error.hint(format!("The copy was added. Run {run_command} to fill it.")))?;
        let next_step = if disk.remote.is_some() {
            format!(
                "To update it, run {run_command}, or keep {} running.",
                command!("nuthatch node run --config {}", service.config().display()).as_written()
            )
        } else if added.location.settings.has_write_cache() {
            format!("Leave it mounted until its write cache is empty. To update the copy, run {run_command}.")
        } else {
            format!("You can unmount the disk. To update the copy, mount it and run {run_command}.")
        };
        added.summary = format!("{}\n{next_step}", round_text(&self.name, &state));
        Ok(added)
    }
}

/// Fails, with the remote's own reason, unless it can store a pack.
async fn test_remote(session: &OperatorSession, disk: &CopyDisk, output: CommandOutput) -> Result<(), CliError> {
    output.status("Testing the remote with an upload of the size of a pack.");
    let directory = disk.directory.parent().unwrap_or(&disk.mount_point).to_path_buf();
    let tested = run_blocking(&*session.env().blocking, move || test_large_upload(&directory)).await;
    tested.map_err(|error| {
        let why = disk.remote.as_ref().and_then(|remote| RemoteLogin(remote).mount_error());
        CliError::invalid(format!("the remote cannot store a pack: {}", why.unwrap_or_else(|| error.to_string())))
            .hint("It must have space, and accept files of 20 MiB with names of 110 bytes. Nothing was added.")
    })
}

/// The settings of a copy on this disk or remote. An adopted copy keeps its own if it stays of the same kind.
fn settings_for(disk: &CopyDisk, earlier: Option<Location>) -> Result<LocationSettings, CliError> {
    let earlier = earlier.map(|earlier| earlier.settings);
    if let Some(remote) = &disk.remote {
        // Unlike a disk, a remote is always there, and reading all of it may cost money.
        let as_bucket = LocationSettings { is_removable: true, ..LocationSettings::default() };
        let settings = earlier.filter(|settings| settings.remote.is_some()).unwrap_or(as_bucket);
        return Ok(LocationSettings { remote: Some(remote.address.to_string()), ..settings });
    }
    let has_write_cache = remote_fs::has_write_cache(&disk.directory);
    let has_write_cache = has_write_cache.map_err(|error| CliError::file("write to", &disk.directory, &error))?;
    let settings = earlier.filter(LocationSettings::is_disk).unwrap_or_else(LocationSettings::removable);
    Ok(LocationSettings { write_cache: has_write_cache.then_some(true), ..settings })
}
