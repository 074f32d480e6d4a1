//! `nuthatch recover`: takes over the client of a lost machine with its kit or a token, and restores its files.

mod agent;
mod cautions;
mod destination;
mod files;
mod guided;
mod job;
mod listing;
mod losses;
mod new_system;
mod plan;
mod resume;
mod secret;
mod takeover;

use std::collections::BTreeSet;

use actors_client::{Client, RecoveryJob};
use control::escrow::Consent;
use env::Env;
use node_host::text::safe_path;
use node_session::{
    command,
    error::{CliError, Exit},
    keys::{custody::Owner, new_keys, new_keys::NewKeysReport},
    lookup::choose,
    options::{
        args::DataArgs,
        paths, patterns,
        value_parsers::{address_or_url, job_name},
    },
    restore::{target, target::OverwriteMode},
    selection::{Reporter, require_job},
    session::{ClientSession, client_env},
    terminal::{json_help, output::Output},
};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    path::{Path, PathBuf},
};
use repo::{RestoreOptions, Selection};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    destination::Destination,
    files::{Files, RestoredSnapshot},
    job::StoredJob,
    plan::{Layer, Plan, PlannedSnapshot},
    resume::Resume,
    secret::Secret,
    takeover::{Takeover, take_over},
};

/// Replace a lost machine, using its kit, a recovery key or escrow.
///
/// Without arguments, a terminal asks for the line from the page's "Replace this machine", for a folder and for the
/// fifteen words of the recovery key. It restores the files there, and starts the agent once you have moved them.
///
/// This machine takes over the lost machine's client, with its name, tags and snapshots, and the old keys stop working.
/// You need no token and no admin, only the kit and the address of an orchestrator, which is printed on the kit's page.
///
/// Without the kit, give an admin's recovery token with --token-file. Then type the recovery key, or give the file from
/// `escrow recover` with --kit-file. The machine gets a new recovery kit.
///
/// With --to, the command also restores the machine's last state: each path from the newest snapshot that covered it.
/// Files keep their absolute paths below that directory, and the paths given with --first are restored before the rest.
/// A job that has `wait_for`, or that the policy no longer has, is only listed unless you name it with --with-job.
///
/// Unless you give --yes, the command asks before it takes over the client, and again after it has listed the snapshots
/// that it will restore.
///
/// If it is interrupted or cannot restore everything, run it again. It continues with the same snapshots, compares the
/// files that it has written, and keeps those that were edited since. Until it has finished or you give --abandon, the
/// machine has a health issue and those snapshots do not expire.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::Preview<Report>>("\
Examples:
  nuthatch recover
  nuthatch recover --orchestrator one.example.org:7300 --to /srv/back
  nuthatch recover --orchestrator one.example.org:7300 --kit-file kit \\
    --to / --overwrite if-changed --exclude /etc --exclude /var \\
    --first /home/ann/thesis --yes
  nuthatch recover --token-file token --to /srv/back

If no orchestrator is left: nuthatch restore --kit-file - --from-storage"))]
pub struct Args {
    /// The address of an orchestrator. May be given several times.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", value_parser = address_or_url)]
    orchestrators: Vec<String>,
    /// Read the recovery kit, or with a token the keys from escrow, from this file instead of the terminal or standard
    /// input.
    #[arg(long, value_name = "FILE", default_value = "-", hide_default_value = true)]
    kit_file: std::path::PathBuf,
    /// Use the recovery token in this file, together with a recovery key or keys from escrow.
    #[arg(long, value_name = "FILE")]
    token_file: Option<std::path::PathBuf>,
    /// Restore below this directory. It is created if it does not exist. With /, files return to their original
    /// locations, also on Windows.
    #[arg(long, value_name = "DEST")]
    to: Option<std::path::PathBuf>,
    /// Restore this absolute path of the old machine first. May be given several times.
    #[arg(long, value_name = "PATH", value_parser = paths::parser(), requires = "to")]
    first: Vec<PathBuf>,
    /// Also restore this job, although it has `wait_for` or is no longer in the policy. May be given several times.
    #[arg(long = "with-job", value_name = "NAME", requires = "to", value_parser = job_name)]
    with_jobs: Vec<JobName>,
    /// When to overwrite files that already exist in DEST.
    #[arg(long, value_name = "WHEN", value_enum, ignore_case = true, requires = "to")]
    overwrite: Option<OverwriteMode>,
    /// Skip files that match this gitignore pattern. May be given several times.
    #[arg(long, value_name = "PATTERN", requires = "to")]
    exclude: Vec<String>,
    /// Restore owners by numeric user and group id instead of by name. A restore that includes /etc/passwd always does
    /// this.
    #[arg(long, requires = "to")]
    numeric_owners: bool,
    /// As root, restore into directories whose owner or permissions differ from the snapshot, even where another
    /// user could have swapped them. Use it only if nobody else is working in DEST.
    #[arg(long, requires = "to")]
    trust_directories: bool,
    /// DEST is the root directory of a Linux system that will boot: also put the client's keys into it.
    #[arg(long, requires = "overwrite")]
    new_system: bool,
    /// Also create a new recovery kit. Use this if someone else may have the current one.
    #[arg(long)]
    new_kit: bool,
    /// The owner of this machine. Default: personal, which uses no escrow key until you consent here. The replacement
    /// of a company machine has no default, and a terminal asks.
    #[arg(long, value_enum, ignore_case = true)]
    owner: Option<Owner>,
    /// End an unfinished recovery without restoring the remaining files. This needs no kit, and changes no restored
    /// file.
    #[arg(long, conflicts_with_all = ["to", "token_file", "new_kit", "owner"])]
    abandon: bool,
    /// Recover without asking.
    #[arg(long)]
    yes: bool,
    /// Whether a terminal has asked for the token and the destination.
    #[arg(skip)]
    is_guided: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Report {
    /// The preview of a recovery.
    Preview { name: String, client: String, snapshots: u64 },
    /// The preview of a repeated run, in which only the restore remains.
    RestorePreview { planned: Vec<PlannedSnapshot> },
    /// The result of `--abandon`, which says whether a recovery was unfinished.
    Abandoned { abandoned: bool },
    /// A recovery without `--to`.
    Recovered(NewKeysReport),
    /// A recovery with `--to`.
    Restored {
        #[serde(flatten)]
        keys: NewKeysReport,
        first_seconds: Option<f64>,
        seconds: f64,
        planned: Vec<PlannedSnapshot>,
        restored: Vec<RestoredSnapshot>,
    },
}

/// Runs `recover`.
pub async fn run(mut args: Args, output: Output) -> Result<Exit, CliError> {
    if args.abandon {
        return Box::pin(job::abandon(&args.data, output)).await;
    }
    let data = args.data.path()?;
    let asked_secret = Box::pin(guided::ask(&mut args, &data, output)).await?;
    let target = args.to.as_deref().map(paths::local).transpose()?;
    if let Some(path) = args.first.iter().find(|path| !path.is_absolute()) {
        return Err(CliError::usage(format!(
            "{} is not absolute: give the full path that it had on the old machine",
            safe_path(path)
        )));
    }
    if let Some(target) = &target {
        args.exclude = patterns::expand(&args.exclude, &[target, Path::new("/")])?;
    }
    let secret = asked_secret.map_or_else(|| Secret::read(&args), Ok)?;
    args.new_kit |= matches!(secret, Secret::Token(_));
    let real_env = client_env(&data).await?;
    let began = real_env.env().clock.monotonic();
    let takeover = match Box::pin(take_over(real_env.env(), &mut args, &secret, target.as_deref(), output)).await {
        stopped @ (Ok(Takeover::Declined) | Err(_)) => {
            real_env.close().await;
            return stopped.map(|_| Exit::Success);
        }
        Ok(takeover) => takeover,
    };
    // The user has chosen the folder, so a second question would add nothing.
    args.yes |= args.is_guided;

    let mut session = ClientSession::of(real_env)?;
    let env = session.env().clone();
    let client = &mut session.client;
    let done = async {
        // A later run does not ask for the owner again, so nothing that can fail comes before this.
        if takeover == Takeover::Done {
            record_owner(client, &args).await?;
        }
        let Some(target) = &target else {
            let keys = finish_takeover(client, &args, output).await?;
            let news = taken_over(&keys);
            output.result(Report::Recovered(keys), || {
                format!(
                    "{news}\nNext: {snapshot_list}, then {restore}",
                    snapshot_list = command!("nuthatch snapshot list").line(),
                    restore = command!("nuthatch restore").line()
                )
            });
            return Ok(Some(Exit::Success));
        };
        let seconds = || (env.clock.monotonic() - began).as_secs_f64();
        restore(&env, client, &args, target, takeover, seconds, output).await
    };
    let done = Box::pin(done).await;
    let is_recovered = matches!(done, Ok(Some(_)));
    let next = (is_recovered && !args.new_system).then(|| agent::prepare(&env, &data));
    let Some(exit) = session.close(done).await? else { return Ok(Exit::Success) };
    if args.is_guided && exit == Exit::Success && Box::pin(guided::start_agent(&data)).await? {
        output.status("The agent is running, and backs up this machine from now on.");
    } else if let Some(next) = next {
        output.note(&next);
    }
    Ok(exit)
}

/// Previews the restore of the last state and, if confirmed, runs it. Returns `None` if it was only previewed.
async fn restore(
    env: &Env,
    client: &mut Client,
    args: &Args,
    target: &Path,
    takeover: Takeover,
    seconds: impl Fn() -> f64,
    output: Output,
) -> Result<Option<Exit>, CliError> {
    // A preview of a repeated run changes nothing, not even the owner.
    let mut keys = None;
    let mut new_recovery = None;
    if takeover == Takeover::Done || args.yes {
        new_system::save_new_kit(args, client)?;
        if takeover == Takeover::Done && RecoveryJob::load(env).is_none() {
            // Its failure must not keep the user from seeing a new kit.
            new_recovery = Some(job::begin(client, env.clock.now()).await);
        }
        let new_keys = finish_takeover(client, args, output).await?;
        output.note(&taken_over(&new_keys));
        keys = Some(new_keys);
    }

    let reporter = Reporter::new(output, String::new());
    let unfinished = new_recovery.transpose()?.or_else(|| RecoveryJob::load(env));
    for job in &args.with_jobs {
        require_job(client, Some(job)).await?;
    }
    let mut plan = Box::pin(Plan::of(client, unfinished.as_ref(), &args.with_jobs)).await?;
    new_system::check(args, &plan.layers)?;
    let larger_snapshots = losses::warn(client, &plan.layers, &reporter).await?;
    for caution in plan.notes.iter().chain(&plan.unreadable) {
        reporter.show_worded(caution.clone());
    }

    let is_all_drives = args.to.as_deref().is_some_and(target::is_all_drives);
    let destination = Destination::new(target, is_all_drives, &plan.layers);
    let restored_before = skip_restored(env, args, &destination, &mut plan, output).await;
    if super::running_system::is_at_risk(target, args.overwrite, &args.exclude) {
        super::running_system::warn(|file| plan.layers.iter().any(|layer| layer.region.contains(file)), output);
    }
    if !confirm_restore(&plan, &destination, args, output) {
        if takeover == Takeover::Done {
            output.note("This machine keeps the client that it has taken over. Run this again to restore its files.");
        }
        return Ok(None);
    }
    // A repeated run without --yes finishes the takeover only now that the restore is confirmed.
    let keys = match keys {
        Some(keys) => keys,
        None => finish_takeover(client, args, output).await?,
    };

    let options = restore_options(args);
    let mut stored_recovery = StoredJob::new(unfinished, &plan, env.clock.now());
    let mut files = Box::pin(Files::prepare(env, client, &plan, &destination, options, (output, &reporter))).await?;
    stored_recovery.save(files.client(), &plan.layers).await;
    Box::pin(files.supersede(stored_recovery.used())).await?;
    // The paths of --first are restored now, so the main pass leaves them out.
    let mut excluded = files.first(&args.first).await?;
    let images = leave_out_images(&plan, args, target, &reporter);
    excluded.extend_from_slice(&images);
    let first_seconds = (!args.first.is_empty()).then(&seconds);
    let (restored, exit) = Box::pin(files.all(&excluded, &mut stored_recovery)).await?;
    let exit = if images.is_empty() { exit } else { Exit::FileErrors };

    job::conclude(client, exit, output).await;
    if exit == Exit::Success && !plan.jobs_left_out.is_empty() {
        let jobs = restored_before.into_iter().chain(plan.layers.iter().map(Layer::job_name));
        Resume::save_restored(env, &destination, jobs).await;
    }
    new_system::install_keys(args, client, output)?;

    let caveat = caveat(&larger_snapshots, &plan);
    let planned = plan.layers.iter().map(Layer::json).collect();
    output.result(Report::Restored { keys, first_seconds, seconds: seconds(), planned, restored }, || match exit {
        Exit::Success => format!("Restored its files to {}.{caveat}", destination.text()),
        _ => format!("Some of its files could not be restored to {}.{caveat}", destination.text()),
    });
    Ok(Some(exit))
}

fn restore_options(args: &Args) -> RestoreOptions {
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: Selection { exclude: args.exclude.clone(), ..Selection::default() },
        numeric_owners: args.numeric_owners,
        data_dirs: target::data_dirs(&args.data),
        trust_directories: args.trust_directories,
        open_target: true,
        dry_run: None,
    }
}

/// Leaves out the jobs that an earlier recovery has restored, if this run only adds others. Returns their names.
async fn skip_restored(
    env: &Env,
    args: &Args,
    destination: &Destination,
    plan: &mut Plan,
    output: Output,
) -> BTreeSet<String> {
    if args.with_jobs.is_empty() || args.overwrite.is_some() {
        return BTreeSet::new();
    }
    let skipped = Resume::skip_restored(env, destination, &mut plan.layers).await;
    for job in &skipped {
        output.note(&format!("The job {job} was restored by an earlier run, so its files stay as they are."));
    }
    skipped
}

/// Recalls the cautions about missing files, which may have scrolled away during the restore.
fn caveat(larger_snapshots: &[SnapshotId], plan: &Plan) -> String {
    let mut text = String::new();
    if !larger_snapshots.is_empty() {
        let ids: Vec<String> = larger_snapshots.iter().map(|id| id.short().to_string()).collect();
        text += &format!(" Files may be missing: see the warning above about snapshot {}.", ids.join(", "));
    }
    if !plan.jobs_left_out.is_empty() {
        let jobs: Vec<&str> = plan.jobs_left_out.iter().map(String::as_str).collect();
        text += &format!(" These jobs are not restored, as explained above: {}.", jobs.join(", "));
    }
    text
}

/// Warns of the block device images and returns their paths, if the destination is a system, whose `/dev` is no place
/// for them. Images that `--exclude` already covers are not returned.
fn leave_out_images(plan: &Plan, args: &Args, target: &Path, reporter: &Reporter) -> Vec<PathBuf> {
    let is_system = args.new_system || target.parent().is_none();
    if !is_system {
        return Vec::new();
    }

    let mut images = Vec::new();
    for (record, path) in plan.device_images() {
        if !args.exclude.iter().any(|pattern| path.starts_with(pattern.as_str())) {
            reporter.show_worded(cautions::device_image(record.id, &path));
            images.push(path);
        }
    }
    images
}

/// Lists the snapshots that will be restored, and returns whether to go on.
fn confirm_restore(plan: &Plan, destination: &Destination, args: &Args, output: Output) -> bool {
    if args.yes {
        for layer in &plan.layers {
            output.note(&format!("Restoring {}.", layer.text()));
        }
    }
    let mut would: Vec<String> = plan.layers.iter().map(|layer| format!("restore {}", layer.text())).collect();
    would.push(format!("write those files to {}{}", destination.text(), overwriting(args)));
    let preview = Report::RestorePreview { planned: plan.layers.iter().map(Layer::json).collect() };
    choose::confirmed(output, args.yes, &would, preview)
}

fn overwriting(args: &Args) -> &'static str {
    match args.overwrite {
        None | Some(OverwriteMode::Never) => "",
        Some(_) => ", over existing files",
    }
}

/// Records the machine's owner, and deposits its new keys.
async fn finish_takeover(client: &mut Client, args: &Args, output: Output) -> Result<NewKeysReport, CliError> {
    record_owner(client, args).await?;
    let has_token = args.token_file.is_some() || args.is_guided;
    let uses_recovery_key = has_token && client.profile().consent.escrow.is_some();
    Ok(new_keys::finish(client, uses_recovery_key, output).await)
}

async fn record_owner(client: &mut Client, args: &Args) -> Result<(), CliError> {
    if let Some(owner) = args.owner {
        client.consent(Consent { ownership: owner.into(), ..client.profile().consent }).await?;
    }
    Ok(())
}

fn taken_over(keys: &NewKeysReport) -> String {
    format!("This machine is now {:?}. The old machine's keys no longer work.", keys.name)
}
