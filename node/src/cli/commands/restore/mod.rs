//! The `restore` command.

mod notes;

use std::sync::Arc;

use actors_client::{
    JobLimits, Reader, RestoreRequest,
    snapshots::{Parts, read_job_names},
};
use control::snapshots::{Caution, JobNames, SnapshotAddress, SnapshotRef, newest_of_other_series};
use env::Env;
use node_host::{
    human,
    text::{safe, safe_path},
};
use node_session::{
    command,
    error::{CliError, ErrorCode, Exit},
    options::{paths, patterns},
    reader::{ReadArgs, ReaderSession},
    render::{
        job_result::{JobFailure, stopped},
        json_lines::json_line,
    },
    restore::{
        delete::{Deletion, DeletionReport},
        device::{self, DeviceRequest},
        other_jobs::{self, RestoredPart},
        summary,
        summary::RestoreStats,
        target,
        target::OverwriteMode,
    },
    selection::{NextStep, address_parser, unreadable},
    terminal::{
        json_help,
        output::{Output, line},
        progress::{Shown, follow},
    },
};
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{
    CancellationToken, Kind, Listing, Overwrite, Progress, RestoreAction, RestoreOptions, RestoreOutcome, Selection,
};
use schemars::JsonSchema;
use serde::Serialize;

use self::notes::{note_absent_files, note_full_disk, warn_of_other_jobs, warn_of_running_system};

/// The most snapshots of other source paths that a restore of `latest` mentions.
const OTHERS_LISTED_MAX: usize = 5;

/// Restore a snapshot, or part of one.
///
/// A whole snapshot is restored below DEST with its absolute paths. With SNAPSHOT:PATH, the contents of a directory go
/// directly into DEST, and a file becomes DEST/NAME. If DEST is PATH, the file returns to its place. `latest:PATH` is
/// the newest complete snapshot that contains PATH, and so is `latest` with --path. Without a path or --job, `latest` is
/// that of the job `main`. A relative PATH starts at the current directory, and `~` is your home directory.
///
/// What that snapshot leaves out of PATH comes from the other jobs that back it up. With --delete, or an --overwrite
/// that replaces files, only the one snapshot is read.
///
/// If an earlier snapshot has much data that this one lacks, a warning names that snapshot. The exit code is 3 if
/// `latest` had to pass over a snapshot that cannot be read, if another job's part of PATH was not restored, or if
/// files of other accounts were left out.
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
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
pub struct Args {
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
    read: ReadArgs,
}

fn help() -> String {
    let help = json_help::with_keys::<Report<'_>>(
        "\
Examples:
  nuthatch restore latest /tmp/restored
  nuthatch restore latest /tmp/photos --job photos
  nuthatch restore latest:/home/ann/letters /tmp/letters
  nuthatch restore latest:~/Documents /tmp/documents
  nuthatch restore 3fa9:/dev/vg0/vm /dev/vg0/vm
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

#[derive(Serialize, JsonSchema)]
struct Report<'a> {
    snapshot: String,
    complete: bool,
    larger_snapshots: Vec<String>,
    layers: Vec<RestoredPart>,
    #[serde(flatten)]
    stats: RestoreStats,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletion: Option<&'a DeletionReport>,
    #[serde(flatten)]
    failure: Option<JobFailure>,
}

impl Report<'_> {
    fn new(session: &ReaderSession, snapshot: &SnapshotRecord, outcome: &RestoreOutcome, seconds: f64) -> Self {
        Self {
            snapshot: snapshot.id.to_string(),
            complete: snapshot.commit.complete && !outcome.has_withheld,
            larger_snapshots: session.cautions.larger_snapshots().iter().map(ToString::to_string).collect(),
            layers: Vec::new(),
            stats: summary::json(outcome, seconds),
            deletion: None,
            failure: failure(outcome),
        }
    }
}

/// One line of a dry run.
#[derive(Serialize, JsonSchema)]
struct PlannedAction {
    deed: &'static str,
    path: String,
}

/// Runs `restore`.
pub async fn run(mut args: Args, output: Output) -> Result<Exit, CliError> {
    let destination = args.destination.as_deref().or(args.target.as_deref());
    let target = paths::local(destination.ok_or_else(|| CliError::usage("give the directory to restore into"))?)?;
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
        return Err(node_session::local::needs_keys());
    }
    args.dry_run |= args.delete && !args.yes;
    if args.delete && !args.dry_run {
        super::self_test::allow_deletion(&args.read.data)?;
    }
    let start = args.source.path.clone().unwrap_or_else(|| "/".into());
    args.include = patterns::expand(&args.include, &[&target, &start])?;
    args.exclude = patterns::expand(&args.exclude, &[&target, &start])?;
    let mut session = args.read.open(output).await?;
    session.cautions.next_step = NextStep::RepeatElsewhere;
    let done = match args.source.path.as_deref().filter(|_| is_device) {
        Some(image) => Box::pin(restore_device(&session, &args, image, &target, output)).await,
        None => Box::pin(restore(&session, &args, &target, output)).await,
    };
    session.close(done).await
}

/// Refuses the options that do not apply to this kind of destination.
fn check_options(args: &Args, is_device: bool) -> Result<(), CliError> {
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

/// Resolves the snapshot with the help of the `--path` values, and prints its id and time.
async fn select(session: &ReaderSession, args: &Args, output: Output) -> Result<SnapshotRecord, CliError> {
    let snapshot = session.resolve(&args.source, &absolute_paths(args)).await?;

    let names = read_job_names(&mut **session.catalog.reader().await?, std::slice::from_ref(&snapshot)).await;
    output.status(&format!("Snapshot {}", described(&snapshot, &names)));
    // The restore itself reports a manifest that cannot be read.
    if let Ok(contents) = session.catalog.reader().await?.show(&snapshot).await {
        session.cautions.show_failed_dumps(&contents);
    }
    Ok(snapshot)
}

/// The values of --path as absolute paths in the snapshot.
fn absolute_paths(args: &Args) -> Vec<PathBuf> {
    let start = args.source.path.as_deref().unwrap_or(Path::new("/"));
    args.paths.iter().map(|path| start.join(below_start(path)).components().collect()).collect()
}

/// A value of --path, relative to the snapshot's root or to the path after the colon.
fn below_start(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

/// A snapshot's id and time, and its job unless that is `main`.
fn described(snapshot: &SnapshotRecord, names: &JobNames) -> String {
    let job = names.name(snapshot).filter(|job| !job.is_main()).map(|job| format!(" (job {job})"));
    format!("{} from {}{}", snapshot.id.short(), human::time(snapshot.taken_at()), job.unwrap_or_default())
}

async fn restore_device(
    session: &ReaderSession,
    args: &Args,
    image: &Path,
    device: &Path,
    output: Output,
) -> Result<Exit, CliError> {
    let snapshot = select(session, args, output).await?;
    let trusts_directories = args.trust_directories;
    let request = DeviceRequest { image, device, is_dry_run: args.dry_run, is_confirmed: args.yes, trusts_directories };
    let started = session.env().clock.monotonic();
    let outcome = Box::pin(device::restore(session, &snapshot, &request, output)).await?;
    let seconds = (session.env().clock.monotonic() - started).as_secs_f64();

    output.result(Report::new(session, &snapshot, &outcome, seconds), || {
        let verb = if args.dry_run { "Would write" } else { "Wrote" };
        format!("{verb} the image of {} to the device {}", human::bytes(outcome.bytes), safe_path(device))
    });
    Ok(Exit::Success)
}

/// Restores files into a directory, applies or previews `--delete`, and prints the result.
async fn restore(session: &ReaderSession, args: &Args, target: &Path, output: Output) -> Result<Exit, CliError> {
    let snapshot = select(session, args, output).await?;
    let id = snapshot.id;
    let mut other_series = match args.source.snapshot {
        SnapshotRef::Latest => newest_of_other_series(session.catalog.records().await?.to_vec(), &snapshot),
        _ => Vec::new(),
    };

    let parts = Box::pin(find_parts(session, args, &snapshot)).await?;
    let no_parts = Parts::default();
    let added = if adds_parts(session, args) { &parts } else { &no_parts };
    for part in added.supplied() {
        output.status(&other_jobs::supplied(part).text);
        other_series.retain(|other| other.commit.series != part.snapshot.commit.series);
    }
    other_series.truncate(OTHERS_LISTED_MAX);

    let mut locked_reader = session.catalog.reader().await?;
    let reader = &mut **locked_reader;
    let job_names = read_job_names(reader, &other_series).await;
    warn_of_running_system(reader, args, &snapshot, target, output).await;
    // With --delete, the parent must not become the target, because the user has not named its other files.
    let target = if args.source.path.as_deref() == Some(target) && !args.delete {
        target::original_place(reader, &snapshot, target).await
    } else {
        target
    };
    let path = args.source.path.clone();
    let options = options(args, output);
    let request = RestoreRequest {
        snapshot: snapshot.clone(),
        path,
        target: target.into(),
        options,
        limits: JobLimits::default(),
    };

    let deletion = if args.delete { Some(Deletion::plan(reader, &request, output).await?) } else { None };
    let resume = resume_advice(id, args, added);
    let requests = added.requests(request);
    let done = run_job(session.env(), reader, args, requests, &resume, output).await;
    drop(locked_reader);
    // What --include has not found may be in another job.
    if done.is_err() && !args.include.is_empty() {
        warn_of_other_jobs(session, args, &parts, target);
    }
    let (mut outcome, seconds, progress) = done?;
    // The user may want only the deletions.
    outcome.has_excluded &= !args.delete;
    let deletion = match deletion {
        Some(deletion) if args.dry_run => Some(deletion.preview(&mut outcome, output)),
        Some(deletion) => Some(deletion.execute(&mut outcome, output).await?),
        None => None,
    };

    let layers = added.supplied().map(RestoredPart::of).collect();
    let report = Report { deletion: deletion.as_ref(), layers, ..Report::new(session, &snapshot, &outcome, seconds) };
    let has_failed = report.failure.is_some();
    output.result(report, || {
        let verdict = verdict(&outcome, target, args.dry_run);
        match &deletion {
            Some(deletion) => format!("{verdict}\n{}", deletion.text()),
            None => verdict,
        }
    });

    if outcome.has_withheld {
        session.cautions.show(&Caution::Withheld);
    }
    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", safe(&warning)));
    }
    summary::left(&outcome, output);
    note_absent_files(&outcome, &other_series, &job_names, output);
    let lacks_part = warn_of_other_jobs(session, args, &parts, target);
    let exit = summary::finish(&outcome, output);
    if outcome.no_room > 0 {
        note_full_disk(outcome.no_room, &resume, output);
    }
    let deletion_exit = deletion.map_or(Exit::Success, |deletion| deletion.finish(output));
    if args.delete && !args.yes {
        // The advice names the id, because `latest` may be another snapshot by then.
        output
            .note(&format!("Nothing was changed. To restore and delete, name snapshot {} and add --yes.", id.short()));
    }
    Ok(match exit {
        _ if has_failed => Exit::Failed,
        Exit::Success if lacks_part && deletion_exit == Exit::Success => Exit::FileErrors,
        Exit::Success => deletion_exit,
        exit => exit,
    })
}

/// The paths that the user has named, as absolute paths in the snapshot.
fn named_folders(args: &Args) -> Vec<PathBuf> {
    if args.paths.is_empty() { Vec::from_iter(args.source.path.clone()) } else { absolute_paths(args) }
}

/// Finds what other jobs hold of the named folders, or else of the snapshot's sources. An id means one snapshot.
async fn find_parts(session: &ReaderSession, args: &Args, snapshot: &SnapshotRecord) -> Result<Parts, CliError> {
    if matches!(args.source.snapshot, SnapshotRef::IdPrefix(_)) {
        return Ok(Parts::default());
    }
    let named = named_folders(args);
    let is_bare = named.is_empty();
    let folders = if is_bare { vec!["/".into()] } else { named };
    Ok(other_jobs::find(&session.catalog, snapshot, &folders, is_bare).await?)
}

/// Whether the parts of other jobs are restored too. They never replace live files, such as a database that `main`
/// leaves to its own job. An --include would have to match in each snapshot.
fn adds_parts(session: &ReaderSession, args: &Args) -> bool {
    let keeps_files = !args.delete && args.overwrite.is_none_or(|mode| mode == OverwriteMode::Never);
    let wants_whole = other_jobs::wants_whole_folders(&session.catalog, &args.source, &named_folders(args));
    wants_whole && keeps_files && args.include.is_empty()
}

fn verdict(outcome: &RestoreOutcome, target: &Path, is_dry_run: bool) -> String {
    if outcome.is_all_excluded() {
        return format!("Nothing was restored to {}, because --exclude rules out every file", safe_path(target));
    }
    if failure(outcome).is_some() {
        return format!("Nothing could be restored to {}", safe_path(target));
    }
    let verb = if is_dry_run { "Would restore" } else { "Restored" };
    format!("{verb} {}", summary::text_with_target(outcome, target))
}

/// Checks the target and runs the restore job. Returns its outcome, its duration in seconds and its final progress.
async fn run_job(
    env: &Env,
    reader: &mut dyn Reader,
    args: &Args,
    mut requests: Vec<RestoreRequest>,
    resume: &str,
    output: Output,
) -> Result<(RestoreOutcome, f64, Arc<Progress>), CliError> {
    let request = &requests[0];
    // The total size is known in advance only for a whole snapshot.
    let is_whole = args.source.path.is_none() && request.options.selection == Selection::default();
    let bytes_total = match reader.show(&request.snapshot).await {
        Ok(shown) => is_whole.then_some(shown.manifest.stats.bytes_source),
        Err(error) if matches!(error.kind, Kind::NotFound | Kind::Corrupt) => return Err(unreadable(error)),
        // The restore itself waits for a storage that is offline.
        Err(_) => None,
    };
    if args.overwrite.is_none() && target::is_occupied(env, &request.target).await {
        for request in &mut requests {
            target::refuse_collisions(env, reader, request.clone(), output).await?;
            request.options.overwrite = Overwrite::Never;
        }
    }
    let progress = Arc::new(Progress::default());
    let cancel = CancellationToken::new();
    let started = env.clock.monotonic();
    let shown = Shown { verb: if args.dry_run { "comparing" } else { "restoring" }, moved: "fetched", bytes_total };
    let job = Box::pin(reader.restore_all(requests, progress.clone(), cancel.clone()));
    let done = follow(output, env.clock.clone(), shown, &progress, &cancel, job).await?;
    let resume = format!("The files restored so far are kept. To resume, {resume}.");
    let outcome = done.map_err(|error| match error.kind {
        Kind::Corrupt => unreadable(error),
        _ => stopped("restore", resume)(error),
    })?;
    Ok((outcome, (env.clock.monotonic() - started).as_secs_f64(), progress))
}

/// The steps that resume a restore. They name the id, because `latest` may be another snapshot by then.
fn resume_advice(id: SnapshotId, args: &Args, added: &Parts) -> String {
    // Another --overwrite than the user's would replace or keep the wrong files.
    let options = if args.overwrite.is_some() { "the same options" } else { "--overwrite if-changed" };
    let mut advice = format!("restore {} again with {options}", id.short());
    if added.supplied().next().is_some() {
        advice += ", and then repeat this command with --overwrite never for the files of the other jobs";
    }
    advice
}

fn options(args: &Args, output: Output) -> RestoreOptions {
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: Selection {
            paths: args.paths.iter().map(|path| below_start(path).to_path_buf()).collect(),
            include: args.include.clone(),
            exclude: args.exclude.clone(),
            ..Selection::default()
        },
        numeric_owners: args.numeric_owners,
        data_dirs: target::data_dirs(&args.read.data),
        trust_directories: args.trust_directories,
        open_target: false,
        dry_run: args.dry_run.then(|| Listing::new(move |action, path| print_planned(action, path, output))),
    }
}

fn print_planned(action: RestoreAction, path: &Path, output: Output) {
    let (name, sign) = match action {
        RestoreAction::Made => ("make", '+'),
        RestoreAction::Replaced => ("replace", 'M'),
        RestoreAction::Adjusted => ("adjust", 'U'),
        RestoreAction::Kept => ("keep", '='),
    };
    // A failed write is reported when the command ends.
    let _ = if output.is_json() {
        json_line(PlannedAction { deed: name, path: path.to_string_lossy().into_owned() })
    } else {
        line(&format!("{sign} {}", safe_path(path)))
    };
}

/// The failure to report if there was something to restore and none of it was restored.
fn failure(outcome: &RestoreOutcome) -> Option<JobFailure> {
    if outcome.is_all_excluded() {
        return Some(JobFailure::new(ErrorCode::NotFound, "nothing was restored: --exclude rules out every file"));
    }
    let has_failed = outcome.is_empty() && (outcome.problems.count > 0 || !outcome.skipped_data_dirs.is_empty());
    let code = match (outcome.no_room, outcome.problems.count) {
        (1.., _) => ErrorCode::NoRoom,
        (_, 1..) => ErrorCode::Corrupt,
        _ => ErrorCode::Invalid,
    };
    has_failed.then(|| JobFailure::new(code, "none of the requested files could be restored"))
}
