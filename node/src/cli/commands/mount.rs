//! The `mount` command.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use node_host::{human, text::safe_path};
use node_mount::{MountLayout, SnapshotMount};
use node_session::{
    command,
    error::{CliError, CommandExit},
    reader::{ReadArgs, ReaderSession},
    terminal::{json_help, output, output::CommandOutput, signals::StopSignals},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Browse all snapshots as a read-only file system.
///
/// DIR gets the directories `ids` and `snapshots`, which hold the snapshots by id and by time, and a link `latest` to the
/// newest files of all jobs. Data is downloaded when it is read. The command runs until Ctrl-C, SIGTERM or
/// `fusermount3 -u DIR`. The exit code is 3 if any read failed or gave a torn file, if a listed directory lacks a file
/// that no backup could read, or if a snapshot that `latest` needs cannot be read.
///
/// New snapshots appear by themselves. With --from-storage, mount again to see them.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<MountReport>("\
Examples:
  nuthatch mount /mnt/snapshots
  nuthatch mount /mnt/snapshots --tag nightly
  nuthatch mount /mnt/snapshots --from-storage /mnt/backup --kit-file kit.txt

With --json, one object is printed as soon as the mount is ready."))]
pub struct MountArgs {
    /// An empty directory on which to mount.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Let other users read the files that the stored owners, modes and ACLs allow them to.
    ///
    /// By default, only you have access. Users other than root need `user_allow_other` in /etc/fuse.conf for this.
    #[arg(long)]
    allow_other: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct MountReport {
    directory: String,
    snapshots: usize,
}

/// Runs `mount`.
pub async fn run(args: MountArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let directory = node_mount::check_mount_point(&args.directory)?;
    let session = Arc::new(Box::pin(args.read.open_without_disk_cache(output)).await?);
    let served = Box::pin(serve(&session, &directory, args.allow_other, output)).await;
    session.close(served).await
}

async fn serve(
    session: &Arc<ReaderSession>,
    directory: &Path,
    allow_other: bool,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let layout = MountLayout::open(session.clone()).await?;
    let mut signals = StopSignals::listen()?;
    let mut mount = SnapshotMount::new(layout, directory, allow_other)?;
    announce_mount(directory, session, output);
    tokio::select! {
        () = signals.next() => {}
        ended = mount.ended() => ended?,
    }
    let unmounted = mount.unmount().await?;
    output.status(&format!("Unmounted {}.", safe_path(directory)));
    if unmounted.was_busy {
        output.note("Note: the mount was still in use. Files that programs had open there can no longer be read.");
    }
    if unmounted.failed_requests == 0 {
        return Ok(CommandExit::Success);
    }
    output.note(&format!(
        "Some reads failed or were incomplete; see the warnings above. {} lists damaged files.",
        command!("nuthatch verify --read-data")
    ));
    Ok(CommandExit::FileErrors)
}

fn announce_mount(directory: &Path, session: &ReaderSession, output: CommandOutput) {
    let snapshots = session.catalog.snapshots().len();
    if output.is_json() {
        // `CommandOutput` would hold the object back until the command ends.
        let mut object =
            serde_json::json!(MountReport { directory: directory.to_string_lossy().into_owned(), snapshots });
        object["ok"] = true.into();
        object["cautions"] = session.cautions.json();
        output::print_line(&object.to_string());
        return;
    }
    output::print_line(&format!(
        "Mounted {} on {}.",
        human::counted(snapshots as u64, "snapshot"),
        safe_path(directory)
    ));
    output.status("Browse it from another terminal. Press Ctrl-C to unmount.");
}
