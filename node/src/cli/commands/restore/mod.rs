//! The `restore` command: its arguments, and the choice between a directory and a block device as the destination.

mod files;
#[cfg(target_os = "linux")]
mod guest;
mod notes;
mod report;
mod selection;
#[cfg(test)]
mod tests;

use control::snapshots::SnapshotAddress;
use node_host::{human, text::safe_path};
use node_session::{
    command,
    error::{CliError, CommandExit},
    options::{download::DownloadArgs, paths, patterns},
    reader::{ReadArgs, ReaderSession},
    restore::{
        device::{self, DeviceRequest},
        target::{self, OverwriteMode},
    },
    selection::{NextStep, address_parser},
    terminal::{json_help, output::CommandOutput},
};
use protocol::path::{Path, PathBuf};

use self::{
    report::{PlannedAction, RestoreCommandReport},
    selection::select_state,
};

/// Restore a snapshot, or part of one.
///
/// A whole snapshot is restored below DEST with its absolute paths. With SNAPSHOT:PATH, the contents of a directory go
/// directly into DEST, and a file becomes DEST/NAME. If DEST is PATH, the file returns to its place. A relative PATH
/// starts at the current directory, and `~` is your home directory.
///
/// `latest` and --at mean all jobs together: each file comes from the newest snapshot that covered it. After
/// ransomware, `--at last-good` restores the last good files. An id, --job, --tag or --source means one snapshot, and so
/// does `latest` alone after a backup of named paths.
///
/// If an alarm says that the newest files were encrypted or lost, a terminal asks which ones you want. A script gets the
/// exit code 1 unless it gives an id, `--at last-good`, `--at now` or a time.
///
/// The exit code is 3 if a restored file changed while it was backed up, if no backup could read a file, if `latest` had
/// to pass over a snapshot that cannot be read, or if files of other accounts were left out.
///
/// DEST takes the owner and permissions of the restored directory if it was empty, or if its own path ends with PATH,
/// as /mnt/home/ann does for /home/ann. DEST may contain other files, and may be a symbolic link to a directory.
///
/// If a file to be restored already exists, nothing is restored unless you pass --overwrite. Then only the differences
/// are downloaded and written. Files that are not in the snapshot are kept, unless you pass --delete. To resume an
/// interrupted restore, repeat it with the same --overwrite, or else with --overwrite if-changed.
///
/// A file that can be restored only in part is named NAME.nuthatch-damaged. Owners, devices and attributes that you
/// lack the privileges to restore are skipped and reported. The data directory in use is never written to.
///
/// If DEST is a block device, the file at PATH is written to it as an image, after a question or with --yes. A device
/// that is mounted or too small is refused.
///
/// The PATH vm:NAME restores a virtual machine into DEST/NAME, and defines it in libvirt. vm:NAME/files/PATH takes a
/// file or directory out of its disks, for which guestfish must be installed.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
pub struct RestoreArgs {
    /// The snapshot (an id prefix, `latest` or `latest~N`), and optionally a path in it.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = address_parser())]
    source: SnapshotAddress,
    /// The directory to restore into, which is created if it does not exist, or a block device.
    #[arg(value_name = "DEST", required_unless_present = "target")]
    destination: Option<std::path::PathBuf>,
    /// Another way to give DEST, as in restic.
    #[arg(long, short, value_name = "DEST", conflicts_with = "destination")]
    target: Option<std::path::PathBuf>,
    /// When to replace files that already exist in DEST.
    #[arg(long, value_name = "WHEN", value_enum, ignore_case = true)]
    overwrite: Option<OverwriteMode>,
    /// Restore only this file or directory, relative to the snapshot's root or to the path after the colon. Can be
    /// repeated.
    #[arg(long = "path", value_name = "PATH", value_parser = paths::parser(), help_heading = "Selection")]
    paths: Vec<PathBuf>,
    /// Restore only files that match this gitignore pattern. Can be repeated.
    #[arg(long, value_name = "PATTERN", help_heading = "Selection")]
    include: Vec<String>,
    /// Skip files that match this gitignore pattern. Can be repeated.
    #[arg(long, value_name = "PATTERN", help_heading = "Selection")]
    exclude: Vec<String>,
    /// Restore owners by numeric user and group id instead of by name. Use this to restore one system from another,
    /// such as a rescue disk. A restore that includes /etc/passwd always does this.
    #[arg(long)]
    numeric_owners: bool,
    /// As root, restore into directories whose owner or permissions have changed since the backup, even where another
    /// user could have swapped them. Use it only if nobody else is working in DEST.
    #[arg(long)]
    trust_directories: bool,
    /// Restore although the files do not seem to fit, as on a disk that compresses them.
    #[arg(long)]
    ignore_space: bool,
    /// Restore a virtual machine as a copy with this name, a new UUID and new MAC addresses.
    #[cfg(target_os = "linux")]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// List what would be restored, without writing anything.
    #[arg(long)]
    dry_run: bool,
    /// Also delete what the snapshot lacks. Without --yes, this only previews the restore and the deletions.
    ///
    /// Paths that the backup excluded, would exclude or could not read are spared, as are other file systems, data
    /// directories, storages and everything outside the backed-up paths. Nothing is deleted if the restore has errors.
    #[arg(long)]
    delete: bool,
    /// With --delete, restore and delete instead of previewing. With a block device, overwrite it without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    download: DownloadArgs,
    #[command(flatten)]
    read: ReadArgs,
}

fn help() -> String {
    let help = json_help::with_keys::<RestoreCommandReport<'_>>(
        "\
Examples:
  nuthatch restore latest /tmp/restored
  nuthatch restore latest /tmp/photos --job photos
  nuthatch restore latest:/home/ann/letters /tmp/letters
  nuthatch restore latest:~/Documents /tmp/documents
  nuthatch restore latest /tmp/good --at last-good
  nuthatch restore 3fa9:/dev/vg0/vm /dev/vg0/vm
  nuthatch restore latest:vm:web /var/lib/libvirt/images
  nuthatch restore latest:vm:web/files/etc/hosts . --at 7d
  nuthatch restore 3fa9:/etc /etc --overwrite if-changed --dry-run
  nuthatch restore 3fa9:/srv/www /srv/www --overwrite if-changed --delete
  nuthatch restore latest /tmp/some --include '/home/*/docs/' \\
    --exclude '*.iso'

Without orchestrators, using a copy of the keys or a typed recovery kit:
  nuthatch restore latest /tmp/restored --data-dir copy-of-keys \\
    --from-storage https://s3.example.org --bucket backups \\
    --credentials-file ~/.aws/credentials
  nuthatch restore latest /tmp/restored --kit-file - \\
    --from-storage https://s3.example.org --bucket backups \\
    --credentials-file credentials",
    );
    json_help::with_keys::<PlannedAction>(&format!(
        "{help}

--dry-run first prints one line for each path: + make, M replace, U adjust
(metadata only) or = keep. With --json, each line is an object, and `deed`
is one of these four words. A preview of --delete adds - delete and ! spare,
the latter with a `reason`."
    ))
}

/// Runs `restore`.
pub async fn run(mut args: RestoreArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let destination = args.destination.as_deref().or(args.target.as_deref());
    let target =
        paths::stored_local_path(destination.ok_or_else(|| CliError::usage("give the directory to restore into"))?)?;
    let is_device = device::is_block_device(&target)?;
    check_options(&args, is_device)?;
    if args.source.path.is_none() && destination.is_some_and(target::is_all_drives) {
        return Err(CliError::usage("Windows has no root directory above its drives, so nothing was restored").hint(
            format!(
                "To restore files to their original locations, name each drive twice: {}",
                command!("nuthatch restore latest:C:\\ C:\\ --overwrite if-changed").line()
            ),
        ));
    }
    if args.delete && args.read.is_through_agent() {
        return Err(node_session::local::needs_keys_error());
    }
    if args.download.limits().download.is_some() && args.read.is_through_agent() {
        return Err(CliError::usage("--limit-download cannot limit the agent, which downloads your files for you")
            .hint("Leave the option out, or ask an admin to run the restore."));
    }
    // Without --yes, --delete only previews the restore and the deletions.
    args.dry_run |= args.delete && !args.yes;
    if args.delete && !args.dry_run {
        super::self_test::require_pass_for_deletion(&args.read.data)?;
    }
    let start = args.source.path.clone().unwrap_or_else(|| "/".into());
    args.include = patterns::expand(&args.include, &[&target, &start])?;
    args.exclude = patterns::expand(&args.exclude, &[&target, &start])?;
    #[cfg(target_os = "linux")]
    let guest_part = guest::GuestPart::of(&args)?.filter(|_| !is_device);
    let mut session = args.read.open(output).await?;
    session.catalog.limit_downloads(args.download.limits().download);
    session.cautions.next_step = NextStep::RepeatElsewhere;
    #[cfg(target_os = "linux")]
    if let Some(part) = guest_part {
        let done = Box::pin(part.restore(&session, &args, &target, output)).await;
        return session.close(done).await;
    }
    let done = match args.source.path.as_deref() {
        Some(image) if is_device => Box::pin(restore_device(&session, &args, image, &target, output)).await,
        _ => Box::pin(files::restore(&session, &args, &target, output)).await,
    };
    session.close(done).await
}

/// Refuses the options that do not apply to this kind of destination.
fn check_options(args: &RestoreArgs, is_device: bool) -> Result<(), CliError> {
    let has_selection = !(args.paths.is_empty() && args.include.is_empty() && args.exclude.is_empty());
    let may_keep = matches!(args.overwrite, Some(OverwriteMode::Never | OverwriteMode::IfNewer));
    let refusal = if !is_device {
        (args.yes && !args.delete).then_some("--yes needs --delete, or a block device as the destination")
    } else if args.source.path.is_none() {
        Some("the destination is a block device: name the image for it, as SNAPSHOT:PATH")
    } else {
        (args.delete || has_selection || may_keep).then_some(
            "a block device is overwritten with one whole image: leave out --delete, --overwrite, --path, --include \
             and --exclude",
        )
    };
    refusal.map_or(Ok(()), |refusal| Err(CliError::usage(refusal)))
}

async fn restore_device(
    session: &ReaderSession,
    args: &RestoreArgs,
    image: &Path,
    device: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let snapshot = select_state(session, args, output).await?.snapshot().clone();
    let trusts_directories = args.trust_directories;
    let request = DeviceRequest { image, device, is_dry_run: args.dry_run, is_confirmed: args.yes, trusts_directories };
    let started = session.env().clock.monotonic();
    let outcome = Box::pin(device::restore(session, &snapshot, &request, output)).await?;
    let seconds = (session.env().clock.monotonic() - started).as_secs_f64();

    output.result(RestoreCommandReport::new(session, &snapshot, &outcome, seconds), || {
        let verb = if args.dry_run { "Would write" } else { "Wrote" };
        format!("{verb} the image of {} to the device {}", human::bytes(outcome.bytes), safe_path(device))
    });
    Ok(if outcome.flaws.count == 0 { CommandExit::Success } else { CommandExit::FileErrors })
}
