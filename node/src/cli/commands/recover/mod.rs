//! `nuthatch recover`: takes over the client of a lost machine with its kit or a token, and restores its files.

mod agent;
mod args;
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

use actors_client::{Client, SnapshotReader as _, UnfinishedRecovery};
use control::escrow::EscrowConsent;
use env::Env;
use node_host::text::safe_path;
use node_session::{
    command,
    error::{CliError, CommandExit},
    keys::{new_keys, new_keys::NewKeysReport},
    lookup::choose,
    options::{paths, patterns},
    restore::{other_jobs::RestoredPart, target, target::OverwriteMode},
    selection::{CautionReporter, moment::TypedMoment, require_job},
    session::{ClientSession, client_env},
    terminal::{input, output::CommandOutput},
};
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
};
use repo::{RestoreOptions, RestoreSelection};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::args::RecoverArgs;
use self::{
    destination::RecoveryDestination,
    files::{RecoveryRestore, RestoredSnapshot},
    job::StoredRecovery,
    plan::RecoveryPlan,
    resume::RecoveryProgress,
    secret::TakeoverSecret,
    takeover::{TakeoverOutcome, take_over},
};

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum RecoverReport {
    /// The preview of a recovery.
    Preview { name: String, client: String, snapshots: u64 },
    /// The preview of a repeated run, in which only the restore remains.
    RestorePreview { planned: Vec<RestoredPart> },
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
        planned: Vec<RestoredPart>,
        restored: Vec<RestoredSnapshot>,
    },
}

/// Runs `recover`.
pub async fn run(mut args: RecoverArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if args.abandon {
        return Box::pin(job::abandon(&args.data, output)).await;
    }
    let data = args.data.path()?;
    let asked_secret = Box::pin(guided::ask(&mut args, &data, output)).await?;
    if args.at.is_some() && args.to.is_none() {
        return Err(CliError::usage("--at chooses the files to restore: add --to DEST"));
    }
    args.moment = args.at.map(TypedMoment::resolve).transpose()?;
    let target = args.to.as_deref().map(paths::stored_local_path).transpose()?;
    if let Some(path) = args.first.iter().find(|path| !path.is_absolute()) {
        return Err(CliError::usage(format!(
            "{} is not absolute: give the full path that it had on the old machine",
            safe_path(path)
        )));
    }
    if let Some(target) = &target {
        args.exclude = patterns::expand(&args.exclude, &[target, Path::new("/")])?;
    }
    let secret = asked_secret.map_or_else(|| TakeoverSecret::read(&args), Ok)?;
    args.new_kit |= matches!(secret, TakeoverSecret::Token(_));
    let real_env = client_env(&data).await?;
    let began = real_env.env().clock.monotonic();
    let takeover = match Box::pin(take_over(real_env.env(), &mut args, &secret, target.as_deref(), output)).await {
        stopped @ (Ok(TakeoverOutcome::Declined) | Err(_)) => {
            real_env.close().await;
            return stopped.map(|_| CommandExit::Success);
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
        if takeover == TakeoverOutcome::Done {
            record_owner(client, &args).await?;
        }
        let Some(target) = &target else {
            let keys = finish_takeover(client, &args, output).await?;
            let news = takeover_text(&keys);
            output.result(RecoverReport::Recovered(keys), || {
                format!(
                    "{news}\nNext: {snapshot_list}, then {restore}",
                    snapshot_list = command!("nuthatch snapshot list").line(),
                    restore = command!("nuthatch restore").line()
                )
            });
            return Ok(Some(CommandExit::Success));
        };
        let seconds = || (env.clock.monotonic() - began).as_secs_f64();
        restore_last_state(&env, client, &args, target, takeover, seconds, output).await
    };
    let done = Box::pin(done).await;
    let is_recovered = matches!(done, Ok(Some(_)));
    let next = (is_recovered && !args.new_system).then(|| agent::prepare(&env, &data));
    let Some(exit) = session.close(done).await? else { return Ok(CommandExit::Success) };
    if args.is_guided && exit == CommandExit::Success && Box::pin(guided::start_agent(&data)).await? {
        output.status("The agent is running, and backs up this machine from now on.");
    } else if let Some(next) = next {
        output.note(&next);
    }
    Ok(exit)
}

/// Previews the restore of the last state and, if confirmed, runs it. Returns `None` if it was only previewed.
async fn restore_last_state(
    env: &Env,
    client: &mut Client,
    args: &RecoverArgs,
    target: &Path,
    takeover: TakeoverOutcome,
    seconds: impl Fn() -> f64,
    output: CommandOutput,
) -> Result<Option<CommandExit>, CliError> {
    // A preview of a repeated run changes nothing, not even the owner.
    let mut keys = None;
    let mut new_recovery = None;
    if takeover == TakeoverOutcome::Done || args.yes {
        new_system::save_new_kit(args, client)?;
        if takeover == TakeoverOutcome::Done && UnfinishedRecovery::load(env).is_none() {
            // Its failure must not keep the user from seeing a new kit.
            new_recovery = Some(job::begin(client, env.clock.now()).await);
        }
        let new_keys = finish_takeover(client, args, output).await?;
        output.note(&takeover_text(&new_keys));
        keys = Some(new_keys);
    }

    let reporter = CautionReporter::new(output, String::new());
    let unfinished = new_recovery.transpose()?.or_else(|| UnfinishedRecovery::load(env));
    for job in &args.with_jobs {
        require_job(client, Some(job)).await?;
    }
    let all = client.snapshots().await?;
    let has_written = unfinished.as_ref().is_some_and(|recovery| !recovery.used.is_empty());
    let may_propose = !has_written && (args.is_guided || !args.yes) && input::can_ask(output);
    let moment = args.moment.or_else(|| may_propose.then(|| guided::propose_last_good(&all)).flatten());
    reporter.set_moment(&all, moment.unwrap_or_default());
    let mut stored_recovery = StoredRecovery::new(client, &all, unfinished, moment, env.clock.now())?;
    let mut plan = Box::pin(RecoveryPlan::of(client, &stored_recovery.0, moment, &args.with_jobs)).await?;
    new_system::require_whole_system(args, &plan.state.layers)?;
    let larger_snapshots = losses::show_cautions(client, &plan.state.layers, &reporter).await?;
    for caution in plan.notes.iter().chain(&plan.unreadable) {
        reporter.show_worded(caution.clone());
    }

    let is_all_drives = args.to.as_deref().is_some_and(target::is_all_drives);
    let destination = RecoveryDestination::new(target, is_all_drives, &plan.state.layers);
    let restored_before = skip_restored(env, args, &destination, &mut plan, output).await;
    if super::running_system::is_at_risk(target, args.overwrite, &args.exclude) {
        super::running_system::warn(|file| plan.state.layers.iter().any(|layer| layer.region.contains(file)), output);
    }
    if !confirm_restore(&plan, &destination, args, output) {
        if takeover == TakeoverOutcome::Done {
            output.note("This machine keeps the client that it has taken over. Run this again to restore its files.");
        }
        return Ok(None);
    }
    // A repeated run without --yes finishes the takeover only now that the restore is confirmed.
    let keys = match keys {
        Some(keys) => keys,
        None => finish_takeover(client, args, output).await?,
    };

    let options = restore_options(args, target);
    let mut files =
        Box::pin(RecoveryRestore::prepare(env, client, &plan, &destination, options, (output, &reporter))).await?;
    stored_recovery.save(files.client(), &plan.state.layers).await;
    Box::pin(files.supersede_older_files(stored_recovery.used_snapshots())).await?;
    // The paths of --first are restored now, so the main pass leaves them out.
    let mut excluded = files.restore_first(&args.first).await?;
    let images = leave_out_images(&plan, args, target, &reporter);
    excluded.extend_from_slice(&images);
    let first_seconds = (!args.first.is_empty()).then(&seconds);
    let (restored, exit) = Box::pin(files.restore_rest(&excluded, &mut stored_recovery)).await?;
    let exit = if images.is_empty() { exit } else { CommandExit::FileErrors };

    job::conclude(client, exit, output).await;
    if exit == CommandExit::Success && !plan.jobs_left_out.is_empty() {
        let jobs = restored_before.into_iter().chain(plan.state.layers.iter().map(plan::job_name));
        RecoveryProgress::save_restored(env, &destination, jobs).await;
    }
    new_system::install_keys(args, client, output)?;

    let caveat = missing_files_caveat(&larger_snapshots, &plan);
    let planned = plan.state.layers.iter().map(RestoredPart::of).collect();
    output.result(
        RecoverReport::Restored { keys, first_seconds, seconds: seconds(), planned, restored },
        || match exit {
            CommandExit::Success => format!("Restored its files to {}.{caveat}", destination.text()),
            _ => format!("Some of its files could not be restored to {}.{caveat}", destination.text()),
        },
    );
    Ok(Some(exit))
}

fn restore_options(args: &RecoverArgs, target: &Path) -> RestoreOptions {
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: RestoreSelection { exclude: args.exclude.clone(), ..RestoreSelection::default() },
        numeric_owners: args.numeric_owners,
        // A guided recovery is on a new installation, whose accounts may have other numbers.
        keeps_local_accounts: args.is_guided && target.parent().is_some(),
        data_dirs: target::data_dirs(&args.data),
        trust_directories: args.trust_directories,
        lets_all_enter_target: true,
        dry_run: None,
    }
}

/// Leaves out the jobs that an earlier recovery has restored, if this run only adds others. Returns their names.
async fn skip_restored(
    env: &Env,
    args: &RecoverArgs,
    destination: &RecoveryDestination,
    plan: &mut RecoveryPlan,
    output: CommandOutput,
) -> BTreeSet<String> {
    if args.with_jobs.is_empty() || args.overwrite.is_some() {
        return BTreeSet::new();
    }
    let skipped = RecoveryProgress::skip_restored(env, destination, &mut plan.state.layers).await;
    for job in &skipped {
        output.note(&format!("The job {job} was restored by an earlier run, so its files stay as they are."));
    }
    skipped
}

/// Recalls the cautions about missing files, which may have scrolled away during the restore.
fn missing_files_caveat(larger_snapshots: &[SnapshotId], plan: &RecoveryPlan) -> String {
    let mut text = String::new();
    if !larger_snapshots.is_empty() {
        let ids: Vec<String> = larger_snapshots.iter().map(|id| id.short().to_string()).collect();
        text += &format!(" Files may be missing or replaced: see the warning above about snapshot {}.", ids.join(", "));
    }
    if !plan.jobs_left_out.is_empty() {
        let jobs: Vec<&str> = plan.jobs_left_out.iter().map(String::as_str).collect();
        text += &format!(" These jobs are not restored, as explained above: {}.", jobs.join(", "));
    }
    text
}

/// Warns of the block device images and returns their paths, if the destination is a system, whose `/dev` is no place
/// for them. Images that `--exclude` already covers are not returned.
fn leave_out_images(
    plan: &RecoveryPlan,
    args: &RecoverArgs,
    target: &Path,
    reporter: &CautionReporter,
) -> Vec<PathBuf> {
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
fn confirm_restore(
    plan: &RecoveryPlan,
    destination: &RecoveryDestination,
    args: &RecoverArgs,
    output: CommandOutput,
) -> bool {
    if args.yes {
        for layer in &plan.state.layers {
            output.note(&format!("Restoring {}.", plan::layer_text(layer)));
        }
    }
    let mut would: Vec<String> =
        plan.state.layers.iter().map(|layer| format!("restore {}", plan::layer_text(layer))).collect();
    would.push(format!("write those files to {}{}", destination.text(), overwrite_phrase(args)));
    let preview = RecoverReport::RestorePreview { planned: plan.state.layers.iter().map(RestoredPart::of).collect() };
    choose::confirm_or_preview(output, args.yes, &would, preview)
}

fn overwrite_phrase(args: &RecoverArgs) -> &'static str {
    match args.overwrite {
        None | Some(OverwriteMode::Never) => "",
        Some(_) => ", over existing files",
    }
}

/// Records the machine's owner, and deposits its new keys.
async fn finish_takeover(
    client: &mut Client,
    args: &RecoverArgs,
    output: CommandOutput,
) -> Result<NewKeysReport, CliError> {
    record_owner(client, args).await?;
    let has_token = args.token_file.is_some() || args.is_guided;
    let uses_recovery_key = has_token && client.profile().consent.escrow.is_some();
    Ok(new_keys::finish(client, uses_recovery_key, output).await)
}

async fn record_owner(client: &mut Client, args: &RecoverArgs) -> Result<(), CliError> {
    if let Some(owner) = args.owner {
        client.save_consent(EscrowConsent { ownership: owner.into(), ..client.profile().consent }).await?;
    }
    Ok(())
}

fn takeover_text(keys: &NewKeysReport) -> String {
    format!("This machine is now {:?}. The old machine's keys no longer work.", keys.name)
}
