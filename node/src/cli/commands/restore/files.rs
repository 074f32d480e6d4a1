//! Restores files into a directory, and carries out `--delete`.

use std::sync::Arc;

use actors_client::{RestoreRequest, SnapshotReader, SpaceCheck, snapshots::FolderState};
use control::snapshots::{Moment, SnapshotCaution};
use node_host::{human, text::escape_controls};
use node_session::{
    error::{CliError, CommandExit},
    reader::ReaderSession,
    render::run_result::stopped_error,
    restore::{delete::RestoreDeletion, layers::RestoredPart, summary, target},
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
    notes::{warn_of_emptied_folder, warn_of_running_system},
    report::{RestoreCommandReport, print_planned, verdict_text},
    selection::{below_start, select_state},
};

/// Restores files into a directory, applies or previews `--delete`, and prints the result.
pub(super) async fn restore(
    session: &ReaderSession,
    args: &RestoreArgs,
    target: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let state = select_state(session, args, output).await?;
    let snapshot = state.snapshot();
    let mut locked_reader = session.catalog.lock_reader().await?;
    let reader = &mut **locked_reader;
    warn_of_running_system(reader, args, &state, target, output).await;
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

    let may_have_extra = args.overwrite.is_some()
        && !args.delete
        && !args.read.is_through_agent()
        && target::is_occupied(session.env(), target).await;
    let mut rollback = request.clone();
    rollback.options.is_followed_by_deletion = true;

    let requests = state.split_request(request);
    let deletion = RestoreDeletion::plan(reader, &requests, output).await?;
    let resume = resume_advice(args, &state);
    let (mut outcome, seconds, progress) =
        run_restore(session, reader, args, requests, deletion.as_ref(), &resume, output).await?;
    let mut extra = 0;
    if may_have_extra {
        extra = Box::pin(RestoreDeletion::count_extra(reader, &state.split_request(rollback), output)).await;
    }
    drop(locked_reader);
    if !args.include.is_empty() && outcome.is_empty() && outcome.directories == 0 && state.layers.len() > 1 {
        return Err(CliError::not_found("nothing was restored: --include selects nothing in these snapshots"));
    }
    // The user may want only the deletions.
    outcome.has_excluded &= !args.delete;
    let deletion = match deletion {
        Some(deletion) if args.dry_run => Some(deletion.preview(&mut outcome, output)),
        Some(deletion) => Some(deletion.execute(&mut outcome, output).await?),
        None => None,
    };

    let layers = state.layers[1..].iter().map(RestoredPart::of).collect();
    let report = RestoreCommandReport {
        deletion: deletion.as_ref(),
        layers,
        extra,
        ..RestoreCommandReport::new(session, snapshot, &outcome, seconds)
    };
    let has_failed = report.failure.is_some();
    output.result(report, || {
        let verdict = verdict_text(&outcome, target, args.dry_run);
        match &deletion {
            Some(deletion) => format!("{verdict}\n{}", deletion.text()),
            None if extra > 0 => format!(
                "{verdict}\nThe destination keeps {} that the snapshot lacks. To list them, add --delete",
                human::counted(extra, "item")
            ),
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
        Box::pin(warn_of_emptied_folder(session, snapshot, args)).await;
    }
    let exit = summary::finish(&outcome, output);
    if outcome.no_space_problems > 0 {
        let items = human::counted(outcome.no_space_problems, "item");
        output
            .note(&format!("There was not enough disk space for {items}. To resume, free some space, then {resume}."));
    }
    let deletion_exit = deletion.map_or(CommandExit::Success, |deletion| deletion.finish(output));
    if args.delete && !args.yes {
        // The advice names the id, because `latest` may be another snapshot by then. An id would mean only one job.
        let step = if outcome.problems.count > 0 {
            "deal with the errors above, and preview again".to_owned()
        } else if state.layers.len() > 1 {
            "add --yes".to_owned()
        } else {
            format!("name snapshot {} and add --yes", snapshot.id.short())
        };
        output.note(&format!("Nothing was changed. To restore and delete, {step}."));
    }
    let exit = if exit == CommandExit::Success { deletion_exit } else { exit };
    Ok(if has_failed { CommandExit::Failed } else { exit })
}

/// Checks the target and runs the restore. Returns its outcome, its duration in seconds and its final progress.
pub(super) async fn run_restore(
    session: &ReaderSession,
    reader: &mut dyn SnapshotReader,
    args: &RestoreArgs,
    mut requests: Vec<RestoreRequest>,
    deletion: Option<&RestoreDeletion>,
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
        if !args.ignore_space {
            return Err(target::shortage_error(&shortage));
        }
        session.cautions.show_worded(target::shortage_warning(&shortage));
    }
    if let Some(deletion) = deletion {
        deletion.clear_way(reader, &mut requests, output).await?;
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
    let done = run_cancellable(output, env.clock.clone(), shown, &progress, &cancel, restoring).await;
    if let Some(deletion) = deletion.filter(|_| !args.dry_run && !matches!(done, Ok(Ok(_)))) {
        deletion.undo().await;
    }
    let resume = format!("The files restored so far are kept. To resume, {resume}.");
    let outcome = done?.map_err(|error| match error.kind {
        RepoErrorKind::Corrupt => unreadable_snapshot(error),
        _ => stopped_error("restore", resume)(error),
    })?;
    Ok((outcome, (env.clock.monotonic() - started).as_secs_f64(), progress))
}

/// The step that resumes a restore. It fixes the snapshots, because `latest` may mean others by then.
fn resume_advice(args: &RestoreArgs, state: &FolderState) -> String {
    // Another --overwrite than the user's would replace or keep the wrong files.
    let options = if args.overwrite.is_some() { "the same options" } else { "--overwrite if-changed" };
    if state.layers.len() == 1 {
        return format!("restore {} again with {options}", state.snapshot().id.short());
    }
    let time = (state.moment == Moment::Now).then(|| format!(" and --at '{}'", state.newest().taken_at().utc()));
    format!("repeat this command with {options}{}", time.unwrap_or_default())
}

pub(super) fn restore_options(args: &RestoreArgs, output: CommandOutput) -> RestoreOptions {
    RestoreOptions {
        overwrite: args.overwrite.map(Into::into).unwrap_or_default(),
        selection: RestoreSelection {
            paths: args.paths.iter().map(|path| below_start(path).to_path_buf()).collect(),
            include: args.include.clone(),
            exclude: args.exclude.clone(),
            ..RestoreSelection::default()
        },
        numeric_owners: args.numeric_owners,
        data_dirs: target::data_dirs(&args.read.data),
        trust_directories: args.trust_directories,
        is_followed_by_deletion: args.delete,
        dry_run: args.dry_run.then(|| RestoreListener::new(move |action, path| print_planned(action, path, output))),
        ..RestoreOptions::default()
    }
}
