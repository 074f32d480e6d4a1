//! A restore whose destination is a block device: the confirmation, and the writing of the image.

use node_host::{human, text::safe_path};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::{CancellationToken, DeviceRestore, RepoErrorKind, RestoreOutcome, RunProgress};

use super::summary;
use crate::{
    error::CliError,
    reader::ReaderSession,
    terminal::{
        input,
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};

/// The image to write, and the options of the command.
pub struct DeviceRequest<'a> {
    /// The path of the image in the snapshot.
    pub image: &'a Path,
    /// The path of the device.
    pub device: &'a Path,
    /// Whether to check everything and write nothing.
    pub is_dry_run: bool,
    /// Whether the user has agreed in advance.
    pub is_confirmed: bool,
    /// As [`repo::RestoreOptions::trust_directories`].
    pub trusts_directories: bool,
}

/// Whether a path leads to a block device. This only chooses the kind of restore, which resolves the path safely.
/// Fails for a device that does not exist, because the restore would create a directory or a file in its place.
pub fn is_block_device(path: &Path) -> Result<bool, CliError> {
    let metadata = protocol::path::to_host(path).metadata();
    if metadata.is_err() && repo::is_device_path(path) {
        return Err(CliError::not_found(format!("there is no device {}", safe_path(path)))
            .hint("Create or activate it, or restore to a directory outside /dev."));
    }
    #[cfg(unix)]
    let is_device =
        |metadata: std::fs::Metadata| std::os::unix::fs::FileTypeExt::is_block_device(&metadata.file_type());
    #[cfg(not(unix))]
    let is_device = |_| false;
    Ok(metadata.is_ok_and(is_device))
}

/// Checks the device, asks unless the user has agreed already, and writes the image.
pub async fn restore(
    session: &ReaderSession,
    snapshot: &SnapshotRecord,
    request: &DeviceRequest<'_>,
    output: CommandOutput,
) -> Result<RestoreOutcome, CliError> {
    let view = session.catalog.view(snapshot).await?;
    let commit = snapshot.commit.object;
    let opening = DeviceRestore::open(view, commit, request.image, request.device, request.trusts_directories);
    let device_restore = Box::pin(opening).await?;
    // These may be a reason not to overwrite the device.
    summary::print_notes(device_restore.preview(), output);
    if request.is_dry_run {
        return Ok(device_restore.preview().clone());
    }

    let device = safe_path(request.device);
    let image_bytes = device_restore.preview().bytes;
    if !request.is_confirmed {
        let warning = format!(
            "{device} is a block device of {}. Writing the image {} ({}) to it destroys the data on it",
            human::bytes(device_restore.device_bytes()),
            safe_path(request.image),
            human::bytes(image_bytes)
        );
        confirm(&warning, snapshot, output)?;
    }

    let progress = RunProgress::default();
    let cancel = CancellationToken::new();
    let label = ProgressLabel { verb: "writing the device", transfer_verb: "fetched", bytes_total: Some(image_bytes) };
    let writing = Box::pin(device_restore.run(&progress, &cancel));
    let done = run_cancellable(output, session.env().clock.clone(), label, &progress, &cancel, writing).await?;
    done.map_err(|error| {
        let advice = match error.kind {
            RepoErrorKind::Corrupt | RepoErrorKind::NotFound => {
                "Use an older snapshot, or restore to a directory to get the intact parts"
            }
            _ => "Run the command again to write all of it",
        };
        CliError::from(error).hint(format!("{device} may now hold a part of the image. {advice}."))
    })
}

fn confirm(warning: &str, snapshot: &SnapshotRecord, output: CommandOutput) -> Result<(), CliError> {
    if !input::can_ask(output) {
        // The advice names the id, because `latest` may be another snapshot by then.
        let hint = format!("Nothing was written. To write it, name snapshot {} and add --yes.", snapshot.id.short());
        return Err(CliError::invalid(warning).hint(hint));
    }
    if input::ask_yes_no(&format!("{warning}. Stop any virtual machine that uses it. Overwrite the device?")) {
        Ok(())
    } else {
        Err(CliError::cancelled("nothing was written to the device"))
    }
}
