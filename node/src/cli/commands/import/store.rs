//! Stores one imported snapshot, with progress and cancellation.

use std::{path::PathBuf, pin::pin, sync::Arc};

use actors_client::{BackupRequest, Client, LockContention, RetryPolicy};
use env::Clock;
use node_session::{
    error::CliError,
    render::run_result::stopped_error,
    terminal::{
        output::CommandOutput,
        progress::{ProgressLabel, run_with_progress},
        signals::StopSignals,
    },
};
use repo::{BackupOutcome, BackupRules, BackupStream, CancellationToken, EntrySource, ImportOrigin, RunProgress};

/// A snapshot that is ready to be read.
pub struct OpenedImport {
    pub origin: ImportOrigin,
    pub entries: Box<dyn EntrySource>,
    pub host: String,
    /// The absolute paths that it was made from. Without any, they are derived from the entries.
    pub sources: Vec<PathBuf>,
    /// The paths that determine its series, if those are not its sources.
    pub series_paths: Option<Vec<PathBuf>>,
    pub tags: Vec<String>,
    pub description: String,
    /// The length of all of its files, if that is known.
    pub bytes: Option<u64>,
}

/// Makes a snapshot of an import. It waits for a running backup of this client, and for the orchestrators' rate limit.
pub async fn store_import(
    client: &mut Client,
    clock: Arc<dyn Clock>,
    import: OpenedImport,
    cancel: &CancellationToken,
    output: CommandOutput,
) -> Result<BackupOutcome, CliError> {
    let OpenedImport { origin, entries, host, sources, series_paths, tags, description, bytes } = import;
    let me = format!("an import in process {}", std::process::id());
    let request = BackupRequest {
        sources,
        rules: BackupRules { series_names: series_paths, ..BackupRules::default() },
        stream: Some(BackupStream::import(origin, entries)),
        description,
        tags,
        retry_policy: RetryPolicy { lock_holder: me, contention: LockContention::Wait, ..RetryPolicy::default() },
        ..BackupRequest::by_policy(host)
    };
    let progress = Arc::new(RunProgress::new(!output.is_json()));
    let shown =
        ProgressLabel { verb: "importing", transfer_verb: "uploaded", bytes_total: bytes.filter(|bytes| *bytes > 0) };
    let backup = Box::pin(client.back_up_named(request, progress.clone(), cancel.clone()));
    let done = run_with_progress(output, clock, shown, &progress, backup).await;
    done.map_err(stopped_error("import", "Run the same command again. It reuses the data that was already uploaded."))
}

/// Runs an import, and cancels it on Ctrl-C. A second Ctrl-C does not wait for it to end.
pub async fn until_stopped<T>(
    output: CommandOutput,
    cancel: &CancellationToken,
    import: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let mut signals = StopSignals::listen()?;
    let mut import = pin!(import);
    loop {
        tokio::select! {
            // Ctrl-C also ends the export program, and that must not be reported as its failure.
            biased;
            () = signals.next() => {
                if cancel.is_cancelled() {
                    return Err(CliError::cancelled("aborted by a second signal"));
                }
                output.status("stopping (press Ctrl-C again to abort immediately)");
                cancel.cancel();
            }
            done = &mut import => return done,
        }
    }
}
