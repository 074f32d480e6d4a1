//! Imports the history of another backup program: lists its snapshots, skips those that were imported before, and
//! streams the others through the importer, oldest first.
//!
//! The importer keeps no state of its own. Each imported snapshot records its origin, so a later run continues where an
//! interrupted one stopped.

mod plan;
mod report;
mod series;

use std::{io, path::PathBuf, time::Duration};

use actors_client::{Client, SnapshotReader as _};
use async_trait::async_trait;
use env::{Env, disk::DiskLockGuard};
use node_host::{human, text::escape_controls};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::args::DataArgs,
    render::run_result::report_file_errors,
    terminal::output::{CommandOutput, print_stderr},
};
use protocol::{limits, time::UnixMillis};
use repo::{BackupOutcome, CancellationToken, EntrySource, ImportOrigin};

use self::plan::{ImportState, PlannedImport};
pub use self::{plan::EarlierImport, report::HistoryImportReport};
use super::store::{OpenedImport, store_import, until_stopped};

/// The import stops after this many failures in a row, because the cause is then probably not in the snapshots.
const FAILURES_IN_A_ROW_MAX: u32 = 3;
/// The time between two checks of the daily limit.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The snapshots of another backup program, or of an older format. Nothing is ever written to it.
#[async_trait(?Send)]
pub trait ImportableHistory {
    /// The name of the subcommand, such as `restic`. Imported snapshots record it, so it must never change.
    fn program(&self) -> &'static str;

    /// A sentence that says what an import does not carry over, if anything.
    fn export_limitations(&self) -> Option<&'static str> {
        None
    }

    /// Lists the complete snapshots, in any order.
    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError>;

    /// Whether an earlier import of a snapshot has all of its entries.
    async fn is_import_complete(&self, _: &Env, _: &OldSnapshot, _: &EarlierImport) -> Result<bool, CliError> {
        Ok(true)
    }

    /// Starts to read a snapshot. It may fill in the sources if the list did not have them.
    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError>;
}

/// A snapshot in a [`ImportableHistory`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OldSnapshot {
    /// Its full id, which is the same in every run.
    pub id: String,
    /// The name that its program shows, such as a short id or the name of an archive.
    pub name: String,
    /// The time at which it was taken.
    pub taken_at: UnixMillis,
    /// The machine that it was taken on.
    pub host: String,
    /// The absolute paths that it was made from.
    pub sources: Vec<PathBuf>,
    /// The paths that its import has, if they are known. They differ if its entries did not fit the sources.
    pub stored_paths: Option<Vec<PathBuf>>,
    /// Separates histories that have the same host and sources, so that retention does not keep a snapshot of one in
    /// place of a snapshot of another. It is usually empty, and tags do not belong here.
    pub series: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// The names of its pins, which keep it from expiring.
    pub pins: Vec<String>,
    /// Its description.
    pub description: String,
    /// The length of all of its files, if the list says.
    pub bytes: Option<u64>,
}

impl OldSnapshot {
    /// The name under which an imported snapshot records this one.
    fn origin(&self, program: &str) -> String {
        format!("{program} snapshot {}", self.id)
    }
}

/// The options that all imports of a history share.
#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// Import only the snapshots of this host. Can be repeated.
    #[arg(long = "host", value_name = "HOST", conflicts_with = "all_hosts")]
    hosts: Vec<String>,
    /// Import the snapshots of all hosts into this client.
    #[arg(long)]
    all_hosts: bool,
    /// Import only this snapshot, even if an earlier import of it was forgotten. Can be repeated.
    #[arg(long = "snapshot", value_name = "ID")]
    snapshots: Vec<String>,
    /// List what would be imported, and change nothing.
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Exit at the daily limit of snapshots, instead of waiting until the import can continue.
    #[arg(long)]
    no_wait: bool,
    /// Try every snapshot, instead of stopping after three failures in a row.
    #[arg(long)]
    keep_going: bool,
    /// The client that receives the snapshots.
    #[command(flatten)]
    pub data: DataArgs,
}

impl HistoryArgs {
    /// Whether the user has asked for all snapshots of this host.
    pub fn wants_all_of(&self, host: &str) -> bool {
        self.snapshots.is_empty() && (self.hosts.is_empty() || self.hosts.iter().any(|wanted| wanted == host))
    }
}

/// Imports a history, and prints a [`HistoryImportReport`].
pub async fn run(
    history: &dyn ImportableHistory,
    args: &HistoryArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let mut session = args.data.open().await?;
    let env = session.env().clone();
    let cancel = CancellationToken::new();
    let groups = series::SeriesGroups::default();
    let mut driver = HistoryImporter {
        history,
        args,
        env,
        client: &mut session.client,
        output,
        cancel: cancel.clone(),
        series_groups: groups,
    };
    let done = until_stopped(output, &cancel, Box::pin(driver.import_all())).await;
    let (items, stop) = session.close(done).await?;
    Ok(report::print(history, &items, stop.as_ref(), args.dry_run, output))
}

/// Warns of snapshots that are too damaged to be listed, and keeps the command from exiting with 0.
pub fn warn_of_lost(
    exit: Result<CommandExit, CliError>,
    lost: &[String],
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    for why in lost {
        output.note(&format!("Warning: a snapshot cannot be imported: {why}."));
    }
    exit.map(|exit| if exit == CommandExit::Success && !lost.is_empty() { CommandExit::FileErrors } else { exit })
}

struct HistoryImporter<'a> {
    history: &'a dyn ImportableHistory,
    args: &'a HistoryArgs,
    env: Env,
    client: &'a mut Client,
    output: CommandOutput,
    cancel: CancellationToken,
    series_groups: series::SeriesGroups,
}

impl HistoryImporter<'_> {
    /// Imports the pending snapshots, oldest first. Returns each selected snapshot with its result, and the reason if
    /// the import stopped early.
    async fn import_all(&mut self) -> Result<(Vec<PlannedImport>, Option<CliError>), CliError> {
        let cancel = self.cancel.clone();
        let _lock = if self.args.dry_run { None } else { Some(self.lock()?) };
        let mut items = cancel.run_until_cancelled(Box::pin(self.plan())).await.ok_or_else(interrupted)??;
        if self.args.dry_run {
            return Ok((items, None));
        }
        let pending: Vec<&mut PlannedImport> =
            items.iter_mut().filter(|item| matches!(item.state, ImportState::Pending)).collect();
        let count = pending.len();
        let mut failures_in_a_row = 0;
        let mut stop = None;
        for (index, item) in pending.into_iter().enumerate() {
            let waited = cancel.run_until_cancelled(Box::pin(self.wait_for_daily_limit(count - index))).await;
            if let Err(error) = waited.unwrap_or_else(|| Err(interrupted())) {
                stop = Some(error);
                break;
            }
            let OldSnapshot { name, taken_at, .. } = &item.snapshot;
            self.output.status(&format!(
                "[{}/{count}] {} of {}",
                index + 1,
                escape_controls(name),
                human::time(*taken_at)
            ));
            match Box::pin(self.import(&mut item.snapshot)).await {
                Ok(outcome) => {
                    self.output.status(&format!("imported as {}", outcome.snapshot_id.short()));
                    report_file_errors(&outcome.problems, "could not be imported completely", self.output);
                    item.state = ImportState::Imported(Box::new(outcome));
                    failures_in_a_row = 0;
                }
                Err(_) if cancel.is_cancelled() => stop = Some(interrupted()),
                // Only these can be due to one snapshot. Any other error would recur with the next.
                Err(error) if matches!(error.code, ErrorCode::Invalid | ErrorCode::Corrupt | ErrorCode::NotFound) => {
                    self.output.status(&format!("failed: {error}"));
                    item.state = ImportState::Failed(error);
                    failures_in_a_row += 1;
                    let has_more = index + 1 < count;
                    if failures_in_a_row == FAILURES_IN_A_ROW_MAX && has_more && !self.args.keep_going {
                        let message = format!("the import stopped after {failures_in_a_row} failures in a row");
                        stop = Some(CliError::invalid(message).hint("Use --keep-going to try the others."));
                    }
                }
                Err(error) => stop = Some(error),
            }
            if stop.is_some() {
                break;
            }
        }
        Ok((items, stop))
    }

    /// Takes the import lock. Two imports at once would both find the same snapshots missing, and store each twice.
    fn lock(&self) -> Result<Box<dyn DiskLockGuard>, CliError> {
        self.env.disk.lock(actors_client::state::IMPORT_LOCK.name).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => CliError::busy("another import is running on this machine")
                .hint("Run the same command again when it has ended."),
            _ => CliError::internal(format!("cannot lock {}: {error}", self.env.disk.location())),
        })
    }

    async fn plan(&mut self) -> Result<Vec<PlannedImport>, CliError> {
        let listed = self.history.list(&self.env).await?;
        self.series_groups = series::SeriesGroups::of(&listed);
        let selected = plan::select_snapshots(listed, self.args)?;
        let earlier = plan::earlier_imports(self.client).await?;
        let mut items =
            plan::match_earlier_imports(self.history.program(), selected, earlier, !self.args.snapshots.is_empty());
        for item in &mut items {
            self.recheck_earlier_import(item).await;
        }
        Ok(items)
    }

    /// Plans to import a snapshot again if its earlier import is incomplete.
    async fn recheck_earlier_import(&self, item: &mut PlannedImport) {
        let ImportState::AlreadyImported(earlier) = &item.state else { return };
        // It lacks files on purpose, and another import would bring them back.
        if earlier.is_rewritten {
            return;
        }
        let import = format!("the import {} of {}", earlier.id.short(), escape_controls(&item.snapshot.name));
        match self.history.is_import_complete(&self.env, &item.snapshot, earlier).await {
            Ok(true) => {}
            Ok(false) => {
                self.output.note(&format!(
                    "Warning: {import} lacks files. Once the snapshot has been imported again, remove the old import \
                     with {}.",
                    command!("nuthatch snapshot forget")
                ));
                item.state = ImportState::Pending;
            }
            Err(error) => {
                let error = CliError::invalid(format!("{import} may lack files: {error}"));
                self.output.note(&format!("Warning: {error}."));
                item.state = ImportState::Failed(error);
            }
        }
    }

    async fn import(&mut self, snapshot: &mut OldSnapshot) -> Result<BackupOutcome, CliError> {
        let opened = self.cancel.run_until_cancelled(self.history.open(&self.env, snapshot)).await;
        let entries = opened.ok_or_else(interrupted)??;
        let program = self.history.program();
        let OldSnapshot { taken_at, host, sources, mut tags, pins, description, bytes, .. } = snapshot.clone();
        tags.extend(pins.iter().map(|pin| format!("pin:{pin}")));
        let (series, series_paths) = self.series_groups.series_of(program, snapshot);
        let origin = ImportOrigin {
            taken_at,
            is_dated_by_contents: false,
            name: snapshot.origin(program),
            series,
            is_pinned: !pins.is_empty(),
        };
        let import =
            OpenedImport { origin, entries, host, sources, series_paths: Some(series_paths), tags, description, bytes };
        let outcome = store_import(self.client, self.env.clock.clone(), import, &self.cancel, self.output).await?;
        if !outcome.imported_paths.iter().all(|path| snapshot.sources.contains(path)) {
            self.output.note(&format!(
                "Warning: {} was made from relative paths that cannot be told apart, so its files keep those paths \
                 below /. Do not restore it in place.",
                escape_controls(&snapshot.name)
            ));
            snapshot.stored_paths = Some(outcome.imported_paths.clone());
        }
        Ok(outcome)
    }

    /// Returns once the client may make another snapshot without using up what its backups need.
    async fn wait_for_daily_limit(&mut self, left: usize) -> Result<(), CliError> {
        let mut committed: Vec<UnixMillis> = self.client.snapshots().await?.iter().map(|record| record.at).collect();
        committed.extend(self.client.forgotten().await?.iter().map(|(record, _)| record.at));
        let clock = self.env.clock.clone();
        let Some(resume_at) = plan::blocked_until(committed, clock.now()) else { return Ok(()) };
        let message = format!(
            "a client may make {} snapshots a day, and {} of those are left for its backups. The import of the \
             remaining {} can continue at {}",
            human::count(limits::SNAPSHOTS_A_DAY_MAX as u64),
            plan::BACKUPS_RESERVED,
            human::counted(left as u64, "snapshot"),
            human::time(resume_at),
        );
        if self.args.no_wait {
            return Err(CliError::retry(message).hint("Run the same command again then."));
        }
        print_stderr(&format!("waiting: {message} (Ctrl-C to stop)"));
        // The wall clock decides, because a sleep does not count the time that the machine is suspended.
        while clock.now() < resume_at {
            clock.sleep(LIMIT_CHECK_INTERVAL).await;
        }
        Ok(())
    }
}

fn interrupted() -> CliError {
    CliError::cancelled("the import was stopped").hint("Run the same command again to continue.")
}
