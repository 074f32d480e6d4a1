//! Restores files into a directory, with the parts of other jobs and with `--delete`.

use std::{collections::BTreeMap, sync::Arc};

use actors_client::{RestoreRequest, SnapshotReader, SpaceCheck, snapshots::read_job_names};
use control::snapshots::{Moment, SnapshotCaution, SnapshotRef, newest_of_other_series};
use node_host::text::escape_controls;
use node_session::{
    error::{CliError, CommandExit},
    reader::ReaderSession,
    render::run_result::stopped_error,
    restore::{
        delete::RestoreDeletion,
        other_jobs::{ResolvedFolders, RestoredPart},
        summary, target,
    },
    selection::unreadable_snapshot,
    terminal::{
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};
use protocol::path::Path;
use repo::{
    CancellationToken, OverwritePolicy, RepoErrorKind, RestoreListener, RestoreOptions, RestoreOutcome,
    RestoreSelection, RunProgress,
};

use super::{
    RestoreArgs,
    notes::{note_absent_files, note_full_disk, warn_of_emptied_folder, warn_of_other_jobs, warn_of_running_system},
    report::{RestoreCommandReport, print_planned, verdict_text},
    selection::{below_start, select_folders},
};

/// The most snapshots of other source paths that a restore of `latest` mentions.
const OTHERS_LISTED_MAX: usize = 5;

/// Restores files into a directory, applies or previews `--delete`, and prints the result.
pub(super) async fn restore(
    session: &ReaderSession,
    args: &RestoreArgs,
    target: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let resolved = select_folders(session, args, output).await?;
    let snapshot = &resolved.snapshot;
    let mut other_series = Vec::new();
    // The state of a folder has what all series hold of it.
    let is_whole_machine = resolved.folders.iter().any(|folder| folder.parent().is_none());
    if args.source.snapshot == SnapshotRef::Latest && (is_whole_machine || !resolved.is_whole) {
        let records = session.catalog.records().await?;
        let of_moment = session.catalog.filter().moment().snapshots(records.iter());
        other_series = newest_of_other_series(of_moment.into_iter().cloned().collect(), snapshot);
    }
    other_series.retain(|other| !resolved.mentions(other) && !other.is_after_loss());
    other_series.truncate(OTHERS_LISTED_MAX);

    let mut locked_reader = session.catalog.lock_reader().await?;
    let reader = &mut **locked_reader;
    let job_names = read_job_names(reader, &other_series).await;
    warn_of_running_system(reader, args, &resolved, target, output).await;
    // With --delete, the parent must not become the target, because the user has not named its other files.
    let target = if args.source.path.as_deref() == Some(target) && !args.delete {
        target::original_directory(reader, snapshot, target).await
    } else {
        target
    };
    let path = args.source.path.clone();
    let options = restore_options(args, output);
    let request = RestoreRequest {
        snapshot: snapshot.clone(),
        path,
        target: target.into(),
        options,
        limits: args.download.limits(),
    };

    let requests = resolved.state.split_request(request);
    let deletion = if args.delete { Some(RestoreDeletion::plan(reader, &requests[0], output).await?) } else { None };
    let resume = resume_advice(args, &resolved);
    let done = run_restore(session, reader, args, requests, &resume, output).await;
    drop(locked_reader);
    // What --include has not found may be in another job.
    if done.is_err() && !args.include.is_empty() {
        warn_of_other_jobs(session, args, &resolved, target);
    }
    let (mut outcome, seconds, progress) = done?;
    if !args.include.is_empty() && outcome.is_empty() && outcome.directories == 0 && !resolved.state.parts.is_empty() {
        return Err(CliError::not_found("nothing was restored: --include selects nothing in these snapshots"));
    }
    // The user may want only the deletions.
    outcome.has_excluded &= !args.delete;
    let deletion = match deletion {
        Some(deletion) if args.dry_run => Some(deletion.preview(&mut outcome, output)),
        Some(deletion) => Some(deletion.execute(&mut outcome, output).await?),
        None => None,
    };

    let layers = resolved.state.parts.iter().map(RestoredPart::of).collect();
    let report = RestoreCommandReport {
        deletion: deletion.as_ref(),
        layers,
        ..RestoreCommandReport::new(session, snapshot, &outcome, seconds)
    };
    let has_failed = report.failure.is_some();
    output.result(report, || {
        let verdict = verdict_text(&outcome, target, args.dry_run);
        match &deletion {
            Some(deletion) => format!("{verdict}\n{}", deletion.text()),
            None => verdict,
        }
    });

    if outcome.has_withheld {
        session.cautions.show(&SnapshotCaution::Withheld);
    }
    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", escape_controls(&warning)));
    }
    summary::print_notes(&outcome, output);
    if outcome.is_empty() && !has_failed && args.include.is_empty() {
        Box::pin(warn_of_emptied_folder(session, &resolved, args.source.path.as_deref())).await;
    }
    note_absent_files(&outcome, &other_series, &job_names, output);
    let lacks_part = warn_of_other_jobs(session, args, &resolved, target);
    let exit = summary::finish(&outcome, output);
    if outcome.no_space_problems > 0 {
        note_full_disk(outcome.no_space_problems, &resume, output);
    }
    let deletion_exit = deletion.map_or(CommandExit::Success, |deletion| deletion.finish(output));
    if args.delete && !args.yes {
        // The advice names the id, because `latest` may be another snapshot by then. An id would not spare other jobs.
        let step = if resolved.state.selected_region.is_some() {
            "add --yes".to_owned()
        } else {
            format!("name snapshot {} and add --yes", snapshot.id.short())
        };
        output.note(&format!("Nothing was changed. To restore and delete, {step}."));
    }
    Ok(combined_exit(exit, deletion_exit, has_failed, lacks_part))
}

/// The command's exit code, from those of the restore and of the deletion.
pub(super) fn combined_exit(
    restore: CommandExit,
    deletion: CommandExit,
    has_failed: bool,
    lacks_part: bool,
) -> CommandExit {
    match restore {
        _ if has_failed => CommandExit::Failed,
        CommandExit::Success if lacks_part && deletion == CommandExit::Success => CommandExit::FileErrors,
        CommandExit::Success => deletion,
        exit => exit,
    }
}

/// Checks the target and runs the restore. Returns its outcome, its duration in seconds and its final progress.
async fn run_restore(
    session: &ReaderSession,
    reader: &mut dyn SnapshotReader,
    args: &RestoreArgs,
    mut requests: Vec<RestoreRequest>,
    resume: &str,
    output: CommandOutput,
) -> Result<(RestoreOutcome, f64, Arc<RunProgress>), CliError> {
    let env = session.env();
    let request = &requests[0];
    // The total size is known in advance only for a whole snapshot.
    let is_whole = args.source.path.is_none() && request.options.selection == RestoreSelection::default();
    let bytes_total = match reader.show(&request.snapshot).await {
        Ok(shown) => is_whole.then_some(shown.manifest.stats.bytes_source),
        Err(error) if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => {
            return Err(unreadable_snapshot(error));
        }
        // The restore itself waits for a storage that is offline.
        Err(_) => None,
    };
    if args.overwrite.is_none() && target::is_occupied(env, &request.target).await {
        for request in &mut requests {
            target::refuse_collisions(env, reader, request.clone(), output).await?;
            request.options.overwrite = OverwritePolicy::Never;
        }
    }
    if let Some(shortage) = SpaceCheck::new(reader, &requests).await.shortage().await {
        session.cautions.show_worded(target::shortage_warning(&shortage));
    }
    let progress = Arc::new(RunProgress::default());
    let cancel = CancellationToken::new();
    let started = env.clock.monotonic();
    let shown = ProgressLabel {
        verb: if args.dry_run { "comparing" } else { "restoring" },
        transfer_verb: "fetched",
        bytes_total,
    };
    let restoring = Box::pin(reader.restore_all(requests, progress.clone(), cancel.clone()));
    let done = run_cancellable(output, env.clock.clone(), shown, &progress, &cancel, restoring).await?;
    let resume = format!("The files restored so far are kept. To resume, {resume}.");
    let outcome = done.map_err(|error| match error.kind {
        RepoErrorKind::Corrupt => unreadable_snapshot(error),
        _ => stopped_error("restore", resume)(error),
    })?;
    Ok((outcome, (env.clock.monotonic() - started).as_secs_f64(), progress))
}

/// The step that resumes a restore. It fixes the snapshots, because `latest` may mean others by then.
fn resume_advice(args: &RestoreArgs, resolved: &ResolvedFolders) -> String {
    // Another --overwrite than the user's would replace or keep the wrong files.
    let options = if args.overwrite.is_some() { "the same options" } else { "--overwrite if-changed" };
    let parts = resolved.state.parts.iter().chain(&resolved.state.left_out);
    let Some(newest_part) = parts.map(|part| part.record.taken_at()).max() else {
        return format!("restore {} again with {options}", resolved.snapshot.id.short());
    };
    if resolved.state.moment != Moment::Now {
        return format!("repeat this command with {options}");
    }
    let newest = newest_part.max(resolved.snapshot.taken_at());
    format!("repeat this command with {options} and --at '{}'", newest.utc())
}

fn restore_options(args: &RestoreArgs, output: CommandOutput) -> RestoreOptions {
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: RestoreSelection {
            paths: args.paths.iter().map(|path| below_start(path).to_path_buf()).collect(),
            include: args.include.clone(),
            exclude: args.exclude.clone(),
            ..RestoreSelection::default()
        },
        numeric_owners: args.numeric_owners,
        keeps_local_accounts: false,
        substitute_owners: BTreeMap::new(),
        data_dirs: target::data_dirs(&args.read.data),
        trust_directories: args.trust_directories,
        lets_all_enter_target: false,
        is_followed_by_deletion: args.delete,
        dry_run: args.dry_run.then(|| RestoreListener::new(move |action, path| print_planned(action, path, output))),
    }
}
