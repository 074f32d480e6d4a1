//! Checks of the target directory that `restore` and `recover` make before they write anything.

use std::sync::{Arc, Mutex, PoisonError};

use actors_client::{RestoreRequest, SnapshotReader};
use env::{Env, run_blocking};
use node_host::text::{escape_controls, safe_path};
use protocol::{
    path::{Path, PathBuf, from_host},
    replicated::SnapshotRecord,
};
use repo::{CancellationToken, DataDirGuard, OverwritePolicy, RestoreAction, RestoreListener, RunProgress};

use crate::{
    error::{CliError, ErrorCode},
    options::args::DataArgs,
    selection::{CautionLevel, CautionWording},
    terminal::{
        output::CommandOutput,
        progress::{ProgressLabel, run_with_progress},
    },
};

/// The number of colliding paths that a refusal names.
const COLLISIONS_NAMED_MAX: usize = 3;

/// The values of `--overwrite`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OverwriteMode {
    /// Replace files that differ, comparing the content of every file.
    IfChanged,
    /// The same, and also separate files that were joined by a hard link after the backup.
    Always,
    /// Replace files that differ and are older than the version in the snapshot.
    IfNewer,
    /// Keep everything that exists, and restore only what is missing.
    Never,
}

impl From<OverwriteMode> for OverwritePolicy {
    fn from(mode: OverwriteMode) -> Self {
        match mode {
            OverwriteMode::IfChanged => Self::IfChanged,
            OverwriteMode::Always => Self::Always,
            OverwriteMode::IfNewer => Self::IfNewer,
            OverwriteMode::Never => Self::Never,
        }
    }
}

/// The data directories in use: that of this command, and the default one if a client is enrolled there. They differ
/// when a restore runs with a copy of the keys.
pub fn data_dirs(args: &DataArgs) -> Vec<PathBuf> {
    let named = args.data_dir.as_ref().and_then(|_| args.path().ok());
    let default = DataArgs { data_dir: None }.path().ok().filter(|path| path.join(::env::client_files::KEYS).exists());
    named.into_iter().chain(default).map(|path| from_host(&path)).collect()
}

/// Fails if the target lies in the data directory, which need not hold keys yet.
pub async fn refuse_data_dir(env: &Env, args: &DataArgs, target: &Path) -> Result<(), CliError> {
    let files = env.files.clone();
    let target = target.to_path_buf();
    let paths = [data_dirs(args), vec![from_host(&args.path()?)]].concat();
    Ok(run_blocking(&*env.blocking, move || DataDirGuard::new(&*files, &paths).check_target(&*files, &target)).await?)
}

/// Whether a typed target is `/` or `\` on Windows. It stands for the original locations, not for the current drive.
pub fn is_all_drives(typed: &std::path::Path) -> bool {
    cfg!(windows) && matches!(typed.to_str(), Some("/" | "\\"))
}

/// The directory to restore into so that `path` returns to its place: the parent of a file, or a directory itself.
pub async fn original_directory<'a>(
    reader: &mut dyn SnapshotReader,
    snapshot: &SnapshotRecord,
    path: &'a Path,
) -> &'a Path {
    // The restore reports a path that cannot be read.
    if let Ok(Some(_)) = reader.file_at(snapshot, path).await { path.parent().unwrap_or(path) } else { path }
}

/// The refusal for the text of [`actors_client::SpaceCheck::shortage`].
pub fn shortage_error(shortage: &str) -> CliError {
    CliError::new(ErrorCode::NoRoom, "nothing was restored, because the files do not fit").hint(format!(
        "{} Free some space, or restore less. If that disk compresses files, add --ignore-space to the command.",
        escape_controls(shortage)
    ))
}

/// The warning for the text of [`actors_client::SpaceCheck::shortage`].
pub fn shortage_warning(shortage: &str) -> CautionWording {
    let text = format!("{} Some files will not fit, unless that disk compresses them.", escape_controls(shortage));
    CautionWording { kind: "no_space", level: CautionLevel::Warning, text, alternative: None }
}

/// Whether the target exists and has anything in it.
pub async fn is_occupied(env: &Env, target: &Path) -> bool {
    let files = env.files.clone();
    let target_path = target.to_path_buf();
    run_blocking(&*env.blocking, move || files.directory(&target_path)?.names())
        .await
        .is_ok_and(|names| !names.is_empty())
}

/// Fails if a dry run finds that a path to restore already exists. Directories that exist on both sides do not collide.
/// The restore that follows should use `OverwritePolicy::Never`, so that a file that appears meanwhile is kept too.
pub async fn refuse_collisions(
    env: &Env,
    reader: &mut dyn SnapshotReader,
    mut request: RestoreRequest,
    output: CommandOutput,
) -> Result<(), CliError> {
    let collisions = Arc::new(Mutex::new(Vec::new()));
    let cancel = CancellationToken::new();
    let recorded = collisions.clone();
    let stop_search = cancel.clone();
    request.options.overwrite = OverwritePolicy::Never;
    request.options.dry_run = Some(RestoreListener::new(move |action, path| {
        // Under `OverwritePolicy::Never`, only entries that an interrupted restore has created are adjusted.
        if matches!(action, RestoreAction::Made | RestoreAction::Adjusted) {
            return;
        }
        let mut recorded = recorded.lock().unwrap_or_else(PoisonError::into_inner);
        if recorded.len() < COLLISIONS_NAMED_MAX { recorded.push(safe_path(path)) } else { stop_search.cancel() }
    }));
    let target = safe_path(&request.target);
    let progress = Arc::new(RunProgress::default());
    let label = ProgressLabel { verb: "checking the target", transfer_verb: "fetched", bytes_total: None };
    let dry_run = reader.restore(request, progress.clone(), cancel.clone());
    let done = run_with_progress(output, env.clock.clone(), label, &progress, dry_run).await;
    let collisions = collisions.lock().unwrap_or_else(PoisonError::into_inner).join(", ");
    if collisions.is_empty() {
        return Ok(done.map(drop)?);
    }
    let more = if cancel.is_cancelled() { " and more" } else { "" };
    Err(CliError::invalid(format!("{target} is not empty, and the restore would replace {collisions}{more}")).hint(
        "Restore to another directory, or add --overwrite if-changed to replace files that differ or --overwrite never \
         to keep them. To resume an interrupted restore, use if-changed, and add --at with the time at which it began \
         if a backup has run since.",
    ))
}
