//! `node empty-trash` and `node restore-trash`, which work directly on the built-in storage's directory.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use env::Clock as _;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use node_admin::storage::check_roster_needs_no_trash;
use node_host::{SystemClock, human, remote_fs};
use node_s3::server::{
    trash,
    trash::{TrashRestoreStats, TrashStats},
};
use node_session::{
    command,
    error::CliError,
    lookup::choose,
    options::{args::HomeArgs, since::SinceArgs},
    render::trash::{amount, reindex_advice},
    session::OperatorSession,
    settings::NodeSettings,
    systemd::STORAGE_CONFIG,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// The time for which the cluster is asked about damage. A full disk may be the reason why it does not answer.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
const UNASKED_WARNING: &str = "Warning: The cluster could not be asked from here. If its status reports missing objects, \
    the trash may have the only copy of them.";

/// Permanently remove the objects in the built-in storage's trash.
///
/// The built-in storage keeps deleted objects for 14 days of running time. This command
/// frees their space at once, after which earlier prunes can no longer be undone.
/// Run it on the storage's machine, as root or as the storage's
/// user. The storage can keep running. With an admin's key on this machine, it first asks the cluster, and stops if
/// objects are missing that the trash may hold.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<EmptyTrashReport>>("\
Example:
  nuthatch node empty-trash --config /etc/nuthatch/storage.toml --yes"))]
pub struct EmptyTrashArgs {
    /// The storage node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Remove only the objects of the repository at this location. Default: those of all repositories.
    #[arg(long, value_name = "BUCKET/PREFIX")]
    only: Option<String>,
    /// Do not ask the cluster whether objects are missing that the trash may hold.
    #[arg(long)]
    irreversible: bool,
    /// Empty the trash instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

/// Restore objects from the built-in storage's trash.
///
/// Restores the objects that were deleted since TIME, in all buckets and repositories. Run
/// it on the storage's machine, as root or as the storage's user. The storage can keep
/// running.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<RestoreTrashReport>>("\
Example:
  nuthatch node restore-trash --config /etc/nuthatch/storage.toml \\
    --since 3d --yes"))]
pub struct RestoreTrashArgs {
    /// The storage node's configuration, in TOML.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    since: SinceArgs,
    /// Restore the objects instead of showing a preview.
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize, JsonSchema)]
struct EmptyTrashReport {
    acted: bool,
    objects: u64,
    bytes: u64,
    locations: Vec<TrashLocationReport>,
}

/// The share of one repository.
#[derive(Serialize, JsonSchema)]
struct TrashLocationReport {
    location: String,
    objects: u64,
    bytes: u64,
}

#[derive(Serialize, JsonSchema)]
struct RestoreTrashReport {
    acted: bool,
    since_ms: u64,
    objects: u64,
    bytes: u64,
    present: u64,
}

/// `node empty-trash`.
pub async fn empty(args: &EmptyTrashArgs, output: CommandOutput) -> Result<(), CliError> {
    // Entering the storage gives up the right to read the admin's key, so the cluster is asked first.
    let verdict = if args.irreversible { Some(Ok(())) } else { ask_cluster(&args.home).await };
    let directory = enter_storage(&args.config)?;
    let data = trash::measure_backup_data(Path::new("."), args.only.as_deref())
        .map_err(|error| storage_error("read the trash in", &directory, &error))?;
    if data.objects > 0 {
        match verdict {
            Some(verdict) => verdict?,
            None => output.note(UNASKED_WARNING),
        }
    }

    let emptied = trash::empty_locations(Path::new("."), args.only.as_deref(), !args.yes)
        .map_err(|error| storage_error("empty the trash in", &directory, &error))?;
    let TrashStats { objects, bytes } = emptied.values().copied().sum();
    let locations = emptied
        .into_iter()
        .map(|(location, TrashStats { objects, bytes })| TrashLocationReport { location, objects, bytes })
        .collect();
    let report = EmptyTrashReport { acted: args.yes, objects, bytes, locations };
    let describe = |trashed: &TrashLocationReport| {
        format!(
            "permanently remove {} of {} from the trash, so that no earlier prune there can be undone",
            amount(trashed.objects, trashed.bytes),
            trashed.location
        )
    };
    let would: Vec<String> = report.locations.iter().map(describe).collect();
    if objects > 0 && !args.yes {
        output.note(&contents_note(data));
    }
    if objects == 0 {
        output.result(report, || match &args.only {
            Some(only) => format!("The trash has no objects of {only:?}."),
            None => "The trash is empty.".into(),
        });
    } else if choose::proceed_or_preview(output, args.yes, &would, &report) {
        output.result(report, || format!("Removed {} from the trash.", amount(objects, bytes)));
    }
    Ok(())
}

/// Whether the cluster can do without deleted objects. None if there is no admin's key here, or no answer.
async fn ask_cluster(home: &HomeArgs) -> Option<Result<(), CliError>> {
    let asked = OperatorSession::with(home, async |session| {
        Ok(tokio::time::timeout(CLUSTER_TIMEOUT, session.operator.roster()).await)
    });
    let roster = asked.await.ok()?.ok()?.ok()?;
    Some(check_roster_needs_no_trash(&roster, true))
}

/// Confirms an erasure, or refutes it. The trash alone cannot, because replaced ledger backups keep arriving in it.
fn contents_note(data: TrashStats) -> String {
    if data.objects == 0 {
        return "Note: These objects hold no backup data, only the cluster's records, such as old ledger backups."
            .into();
    }
    format!("Note: The trash has {} of backup data.", amount(data.objects, data.bytes))
}

/// `node restore-trash`.
pub fn restore(args: &RestoreTrashArgs, output: CommandOutput) -> Result<(), CliError> {
    let since = args.since.time.resolve(SystemClock::new().now())?;
    let directory = enter_storage(&args.config)?;
    let TrashRestoreStats { restored: TrashStats { objects, bytes }, already_present: present } =
        trash::restore(Path::new("."), since, !args.yes)
            .map_err(|error| storage_error("restore from the trash in", &directory, &error))?;
    let report = RestoreTrashReport { acted: args.yes, since_ms: since.0, objects, bytes, present };
    let restored = format!("{} deleted since {}", amount(objects, bytes), human::time(since));
    if present > 0 {
        output.note(&format!("Skipping {} that the storage has again.", human::counted(present, "deleted object")));
    }
    if choose::proceed_or_preview(output, args.yes, &[format!("restore {restored}")], &report) {
        output.result(report, || format!("Restored {restored}.\n{}", reindex_advice("NAME")));
    }
    Ok(())
}

/// Makes the storage's directory the working directory, and returns its configured path.
///
/// Root continues as the directory's owner. New directories then belong to the storage, and no link that the
/// storage's user planted is followed with root's rights. That user may be unable to reach the directory by its path,
/// as with systemd's `DynamicUser`, so all further paths are relative.
fn enter_storage(config: &Path) -> Result<PathBuf, CliError> {
    let Some(storage) = NodeSettings::load(config)?.storage else {
        return Err(CliError::usage(format!("{} does not configure the storage role", config.display()))
            .hint("Give the configuration of the node that runs the built-in storage."));
    };
    if storage.remote.is_some() && !storage.dir.parent().is_some_and(remote_fs::is_mounted) {
        return Err(unmounted_remote(config, storage.listen.port()));
    }
    let enter = || {
        std::env::set_current_dir(&storage.dir)?;
        let owner = fs::metadata(".")?;
        if Uid::effective().is_root() && owner.uid() != 0 {
            setgroups(&[])?;
            setgid(Gid::from_raw(owner.gid()))?;
            setuid(Uid::from_raw(owner.uid()))?;
        }
        trash::is_storage(Path::new("."))
    };
    match enter() {
        Ok(true) => Ok(storage.dir),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(storage_error("open", &storage.dir, &error)),
        _ => Err(CliError::not_found(format!("{} holds no storage", storage.dir.display()))
            .hint("Run this on the storage's machine, and check that its disk is mounted.")),
    }
}

/// The error for a copy on a remote, which is mounted only while its node or its service runs.
fn unmounted_remote(config: &Path, port: u16) -> CliError {
    let is_service = config.canonicalize().is_ok_and(|config| config.parent() == Path::new(STORAGE_CONFIG).parent());
    let start = if is_service {
        format!("Run `systemctl start nuthatch-remote@{port}`")
    } else {
        format!("Start {} in another terminal", command!("nuthatch node run --config {}", config.display()))
    };
    CliError::not_found("the copy's remote is not mounted").hint(format!("{start}, and run this command again."))
}

fn storage_error(verb: &str, directory: &Path, error: &io::Error) -> CliError {
    CliError::file(verb, directory, error).hint(match error.kind() {
        io::ErrorKind::PermissionDenied => "Run this as root or as the storage's user.",
        _ => "Check the disk, and then repeat the command to continue.",
    })
}
