//! The second step of `recover --to`: chooses the snapshots and the destination, previews them, and restores the files.

use std::collections::BTreeSet;

use actors_client::{
    Client, SpaceCheck, UnfinishedRecovery,
    snapshots::{examined_snapshots, loss_since_last_good},
};
use env::Env;
use node_host::{human, text::safe_path};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::choose,
    restore::{layers::RestoredPart, target},
    selection::{CautionReporter, moment::choose_after_alarm, require_job},
    terminal::{input, output::CommandOutput},
};
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
};
use repo::SpacePrecision;

use super::{
    RecoverArgs, RecoverReport, accounts,
    answers::Answers,
    cautions,
    destination::RecoveryDestination,
    files::{self, RecoveryRestore},
    finish_takeover,
    in_place::{Offer, unplaced, users_folders},
    job::{self, StoredRecovery},
    new_system, overwrite_phrase,
    plan::{self, RecoveryPlan},
    resume::RecoveryProgress,
    takeover::TakeoverOutcome,
    takeover_text,
};
use crate::cli::commands::running_system;

/// Everything that is decided before a file is written.
struct Decisions {
    stored_recovery: StoredRecovery,
    plan: RecoveryPlan,
    destination: RecoveryDestination,
    /// The earlier snapshots that a caution has named for having more data.
    larger_snapshots: Vec<SnapshotId>,
    /// The jobs that an earlier recovery has restored.
    restored_before: BTreeSet<String>,
}

/// Previews the restore of the last state and, if confirmed, runs it. Returns `None` if it was only previewed.
pub async fn restore(
    env: &Env,
    client: &mut Client,
    args: &mut RecoverArgs,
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
        if (takeover == TakeoverOutcome::Done || args.is_guided) && UnfinishedRecovery::load(env).is_none() {
            // Its failure must not keep the user from seeing a new kit.
            new_recovery = Some(job::begin(client, env.clock.now()).await);
        }
        let new_keys = finish_takeover(client, args, output).await?;
        output.note(&takeover_text(&new_keys));
        keys = Some(new_keys);
    }

    let reporter = CautionReporter::new(output, String::new());
    let unfinished = new_recovery.transpose()?.or_else(|| UnfinishedRecovery::load(env));
    let is_guided = args.is_guided;
    let deciding = Box::pin(decide(env, client, args, target, unfinished, (output, &reporter)));
    let decisions = if is_guided { input::until_stopped(deciding).await? } else { deciding.await? };
    let Some(Decisions { mut stored_recovery, plan, destination, larger_snapshots, restored_before }) = decisions
    else {
        if takeover == TakeoverOutcome::Done {
            output.note("This machine keeps the client that it has taken over. Run this again to restore its files.");
        }
        return Ok(None);
    };
    // A repeated run without --yes finishes the takeover only now that the restore is confirmed.
    let keys = match keys {
        Some(keys) => keys,
        None => finish_takeover(client, args, output).await?,
    };

    let options = args.restore_options(target);
    let mut files = Box::pin(RecoveryRestore::prepare(
        env,
        client,
        &plan,
        &destination,
        options,
        args.download.limits(),
        (output, &reporter),
    ))
    .await?;
    if let RecoveryDestination::InPlace(_, placement) = &destination {
        placement.set_aside(&*env.files, output)?;
    }
    stored_recovery.save(files.client(), &plan.state.layers).await;
    Box::pin(files.supersede_older_files(stored_recovery.used_snapshots())).await?;
    // The paths of --first are restored now, so the main pass leaves them out.
    let mut excluded = files.restore_first(&args.first).await?;
    let images = leave_out_images(&plan, args, target, &reporter);
    excluded.extend_from_slice(&images);
    let first_seconds = (!args.first.is_empty()).then(&seconds);
    let (restored, exit) = Box::pin(files.restore_rest(&excluded, &mut stored_recovery)).await?;
    let has_flaws = files.has_flaws;
    let exit = if images.is_empty() { exit } else { CommandExit::FileErrors };

    if exit == CommandExit::Success {
        if is_guided {
            args.answers.unplaced = unplaced::find(&plan.state, &destination);
            args.answers.jobs_left_out = plan.jobs_left_out.iter().cloned().collect();
            args.answers.restored_at = Some(env.clock.now());
            args.answers.save(env);
        } else {
            Answers::forget(env);
        }
    }
    job::conclude(client, stored_recovery, exit, output).await;
    if exit == CommandExit::Success && !plan.jobs_left_out.is_empty() {
        let jobs = restored_before.into_iter().chain(plan.state.layers.iter().map(plan::job_name));
        RecoveryProgress::save_restored(env, &destination, jobs).await;
    }
    new_system::install_keys(args, client, output)?;

    let caveat = missing_files_caveat(&larger_snapshots, &plan);
    let place = destination.result_text(env);
    let text = match exit {
        CommandExit::Success if has_flaws => {
            format!(
                "Restored its files to {place}, but the backups lack some or have them torn, as listed above.{caveat}"
            )
        }
        CommandExit::Success => format!("Restored its files to {place}.{caveat}"),
        _ => format!("Some of its files could not be restored.{caveat}"),
    };
    let planned = plan.state.layers.iter().map(RestoredPart::of).collect();
    if args.is_part_of_setup {
        output.note(&text);
    } else {
        output.result(RecoverReport::Restored { keys, first_seconds, seconds: seconds(), planned, restored }, || text);
    }
    // A rebuild of the server goes on to its next steps only after a success.
    let is_in_doubt = reporter.is_last_good_in_doubt() || has_flaws && !args.is_part_of_setup;
    Ok(Some(if exit == CommandExit::Success && is_in_doubt { CommandExit::FileErrors } else { exit }))
}

/// Chooses the snapshots and the destination, with the user's answers. Returns `None` if the user has only previewed.
async fn decide(
    env: &Env,
    client: &mut Client,
    args: &mut RecoverArgs,
    target: &Path,
    unfinished: Option<UnfinishedRecovery>,
    (output, reporter): (CommandOutput, &CautionReporter),
) -> Result<Option<Decisions>, CliError> {
    for job in &args.with_jobs {
        require_job(client, Some(job)).await?;
    }
    let all = examined_snapshots(client).await?;
    let has_written = unfinished.as_ref().is_some_and(|recovery| !recovery.used.is_empty());
    let mut moment = args.moment;
    if moment.is_none()
        && !has_written
        && let Some(loss) = loss_since_last_good(client, &all).await
    {
        // A guided run sets `yes` for its other questions.
        moment = Some(choose_after_alarm(&loss, args.may_ask && (args.is_guided || !args.yes)).await?);
    }
    reporter.set_moment(client, &all, moment.unwrap_or_default()).await;
    // The record of a recovery that has written is limited to its moment already, and holds may have changed since.
    let new_moment = moment.filter(|_| !(args.is_guided && has_written && moment == args.answers.moment()));
    let stored_recovery = StoredRecovery::new(client, &all, unfinished, new_moment, env.clock.now())?;
    if let Some(moment) = moment
        && args.is_guided
    {
        args.answers.set_moment(moment, args.at);
        args.answers.save(env);
    }

    let mut plan = Box::pin(RecoveryPlan::of(client, &stored_recovery.0, moment, args)).await?;
    new_system::require_whole_system(args, &plan.state.layers)?;
    let larger_snapshots = cautions::show_for_layers(client, &all, &plan.state.layers, reporter).await?;
    for caution in plan.notes.iter().chain(&plan.unreadable) {
        reporter.show_worded(caution.clone());
    }

    let is_all_drives = args.to.as_deref().is_some_and(target::is_all_drives);
    let mut destination = RecoveryDestination::new(target, is_all_drives, &plan.state.layers);
    if args.is_guided {
        let layers = &plan.state.layers;
        let folders = &users_folders(&plan.state);
        let offer = Offer { layers, folders, target, moment: moment.unwrap_or_default(), has_written, previous: None };
        // Older files would stand in for an unreadable snapshot, and a later run would take them for edits.
        if plan.unreadable.is_empty()
            && let Some(placement) = Box::pin(offer.make(env, client, args, output)).await?
        {
            destination = RecoveryDestination::InPlace(target.into(), placement);
        }
        Box::pin(accounts::settle(env, client, args, (layers, folders), output)).await?;
    }
    let restored_before = skip_restored(env, args, &destination, &mut plan, output).await;
    if running_system::is_at_risk(target, args.overwrite, &args.exclude) {
        running_system::warn(|file| plan.state.layers.iter().any(|layer| layer.region.contains(file)), output);
    }

    let requests = files::requests_to_measure(&*env.files, &plan, &destination, &args.restore_options(target));
    let space = SpaceCheck::new(client, &requests).await;
    let is_confirmed = confirm(env, args, (&plan, &destination, &space), (output, reporter)).await?;

    // A disk may have been mounted while a question waited, so a comparison follows the last one.
    let mut may_have_asked = args.may_ask;
    while may_have_asked && let RecoveryDestination::InPlace(_, previous) = &destination {
        let answer = args.answers.replaces_differing;
        let layers = &plan.state.layers;
        let folders = &users_folders(&plan.state);
        let offer = Offer {
            layers,
            folders,
            target,
            moment: moment.unwrap_or_default(),
            has_written,
            previous: Some(previous),
        };
        let placement = Box::pin(offer.make(env, client, args, output)).await?;
        destination = match placement {
            Some(placement) => RecoveryDestination::InPlace(target.into(), placement),
            None => RecoveryDestination::Below(target.into()),
        };
        may_have_asked = args.answers.replaces_differing != answer;
    }
    Ok(is_confirmed.then_some(Decisions { stored_recovery, plan, destination, larger_snapshots, restored_before }))
}

/// Lists the snapshots that will be restored and the space that they need, and returns whether to go on.
async fn confirm(
    env: &Env,
    args: &mut RecoverArgs,
    (plan, destination, space): (&RecoveryPlan, &RecoveryDestination, &SpaceCheck),
    (output, reporter): (CommandOutput, &CautionReporter),
) -> Result<bool, CliError> {
    let layers = &plan.state.layers;
    let is_previewed = args.is_guided || !args.yes;
    let needs = if is_previewed { space.needs(SpacePrecision::Exact).await } else { Default::default() };
    let shortage = if is_previewed { SpaceCheck::shortage_in(&needs) } else { space.shortage().await };
    let mut sizes = Vec::new();
    for disk in needs.disks() {
        sizes.push(format!("{} on the disk of {}", human::bytes(disk.needed_bytes()), safe_path(&disk.path)));
    }

    if args.yes {
        for layer in layers {
            output.note(&format!("Restoring {}.", plan::layer_text(layer)));
        }
        if !sizes.is_empty() {
            output.note(&format!("That takes {}.", sizes.join(", and ")));
        }
    }
    if let Some(shortage) = &shortage {
        reporter.show_worded(target::shortage_warning(shortage));
        if args.is_guided && args.may_ask && !input::confirm_or_stop("Restore as much as fits?").await? {
            args.answers.is_in_place = None;
            args.answers.is_folder_open = true;
            args.answers.save(env);
            return Err(CliError::cancelled("this run has restored nothing, because a disk is too small").hint(
                format!(
                    "Free some space or mount a larger disk, and run {} again. It then asks anew where the files go.",
                    command!("nuthatch recover")
                ),
            ));
        }
    }

    let mut would: Vec<String> = layers.iter().map(|layer| format!("restore {}", plan::layer_text(layer))).collect();
    would.push(format!("write those files to {}{}", destination.text(), overwrite_phrase(args)));
    would.extend(sizes.iter().map(|size| format!("use {size}")));
    let preview = RecoverReport::RestorePreview {
        planned: layers.iter().map(RestoredPart::of).collect(),
        needed_bytes: needs.disks().map(|disk| disk.needed_bytes()).sum(),
    };
    Ok(choose::confirm_or_preview(output, args.yes, &would, preview))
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

/// Warns of the block device images and named guests, and returns their paths, if the destination is a system, which has
/// no place for them. Images that `--exclude` already covers are not returned.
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
