//! The `snapshot create` command, which backs up the given paths or the sources of the policy.

mod dry_run;
mod files_from;
mod problems;
mod sources;
mod stream;

use std::{sync::Arc, time::Duration};

use actors_client::{
    BackupRequest, LockContention, ResourceLimits, RetryPolicy,
    policy::{SignedPolicy, path_rules},
    runs::FinishedRun,
};
use clap::FromArgMatches as _;
use control::{
    policy::{FieldChange, ResolvedSettings},
    run_outcome::RunOutcome,
};
use env::Clock;
use node_host::{host_name, human, text};
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    keys::clones,
    options::{
        args::DataArgs,
        patterns,
        value_parsers::{job_name, label},
    },
    render::{
        policy_text,
        run_result::{FileError, RunFailureJson, stopped_error},
    },
    settings::units::{parse_duration, parse_size},
    terminal::{
        json_help,
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};
use protocol::{
    job::JobName,
    record::{Layer, Selector},
    replicated::{Cause, Run},
};
use repo::{BackupOutcome, BackupRules, CancellationToken, RunProgress};
use schemars::JsonSchema;
use serde::Serialize;

use self::sources::{BackupSourceArgs, backup_input};
use super::{
    describe::{DetailedStats, contents_text},
    readings::{self, ReadingInfo},
};

/// Back up files and directories.
///
/// Files that have not changed since the last snapshot are not read. A file that cannot be read is reported and does
/// not stop the backup; the snapshot keeps its previous version, and the exit code is 3.
///
/// Interrupting a backup does not harm existing snapshots. Run it again, and it resumes from the data that it has
/// stored. A long backup commits checkpoints, which are listed as partial snapshots.
///
/// Without a PATH, the policy decides what is backed up. With a PATH, the policy's limits and the exclusions that
/// admins have set still apply, but its sources, hooks and default exclusions do not. Options on the command line
/// override the policy for this run.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
pub struct SnapshotCreateArgs {
    /// Run this job of the policy, with its hooks, and keep the snapshot by its retention. It can be combined with a
    /// PATH or a stream. The job waits for a running backup, for as long as --retry-for says.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    job: Option<JobName>,
    /// A description to store with the snapshot.
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// Add a tag to the snapshot. Can be repeated. Backups that take turns under one path are kept apart by their tags.
    /// To keep one snapshot from expiring, use `snapshot pin`.
    #[arg(long = "tag", value_name = "TAG", value_parser = label)]
    tags: Vec<String>,
    /// Override a policy field for this run, with the syntax of `policy set`.
    #[arg(long = "set", value_name = "FIELD=VALUE", value_parser = FieldChange::parse)]
    overrides: Vec<FieldChange>,
    /// Read the sources from Btrfs, LVM or ZFS snapshots: off, auto (wherever possible), or required (or else fail).
    /// It overrides the policy's fs_snapshot.
    #[arg(long, value_name = "MODE", value_parser = fs_snapshot, conflicts_with_all = ["stdin", "stdin_from_command"])]
    fs_snapshot: Option<FieldChange>,
    /// List what would be backed up and what would be excluded, with reasons and sizes. No file content is read,
    /// nothing is stored, and no hook runs.
    #[arg(long, short = 'n', conflicts_with_all = ["stdin", "stdin_from_command", "take_over"])]
    dry_run: bool,
    /// Print only warnings and errors. With --dry-run, print the totals without the list.
    #[arg(long, short = 'q')]
    quiet: bool,
    #[command(flatten)]
    source: BackupSourceArgs,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    data: DataArgs,
}

fn fs_snapshot(mode: &str) -> Result<FieldChange, String> {
    FieldChange::parse(&format!("fs_snapshot={mode}"))
}

fn help() -> String {
    let help = json_help::with_keys::<SnapshotCreateReport>(
        "\
Examples:
  nuthatch snapshot create
  nuthatch snapshot create --set bandwidth=none --set before=
  nuthatch snapshot create --job photos
  nuthatch snapshot create /home /etc
  nuthatch snapshot create /var/lib/postgresql --fs-snapshot required
  nuthatch snapshot create /home --iexclude '*.iso' --dry-run
  nuthatch snapshot create --files-from paths.txt --quiet
  nuthatch snapshot create /dev/vg0/vm-snapshot
  nuthatch snapshot create /srv --description 'before the upgrade' --tag keep
  nuthatch snapshot create / --one-file-system --exclude-caches \\
    --exclude '*.tmp' --exclude /var/cache --exclude '!important.tmp'
  nuthatch snapshot create --stdin-filename db.sql \\
    --stdin-from-command -- pg_dump db

Patterns use gitignore syntax, relative to each PATH:
  name       matches at any depth
  /name      matches directly in PATH, and also as an absolute path
  a/b        matches directly in PATH; **/a/b matches at any depth
  name/      matches directories only
  **         matches any number of directories
  !pattern   includes again what an earlier pattern excluded

A leading ~/, $HOME/ or ./ is expanded. A PATH itself is never excluded; a
warning names it if an exclusion matches. In a PATH inside another PATH,
patterns are relative to the outer one. A .nuthatchignore file holds patterns
for its directory; --exclude takes precedence over it. The data
directories of clients and orchestrators are never backed up.",
    );
    let help = json_help::with_keys::<dry_run::PlannedPath>(&format!(
        "{help}

--dry-run prints one line for each path: + include, or - exclude with the
reason. With --json, each line is an object, and `action` is one of these
two words."
    ));
    json_help::with_keys::<dry_run::DryRunReport>(&format!("{help}\n\nThe last object of a dry run has the totals."))
}

/// The options for concurrent backups, outages and checkpoints.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Waiting and retrying")]
struct RetryArgs {
    /// Wait if another backup of this machine is running, or if no orchestrator can be reached yet.
    #[arg(long, conflicts_with = "take_over")]
    wait: bool,
    /// Stop another running backup of this machine, and resume from the data that it has stored.
    #[arg(long)]
    take_over: bool,
    /// How long to keep retrying when the storage or the orchestrators do not respond, or there is no quorum. Without
    /// this option, that is 1h once an orchestrator has answered.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    retry_for: Option<Duration>,
    /// Commit a partial snapshot after this much time.
    #[arg(long, value_name = "DURATION", default_value = "45m", value_parser = parse_duration, hide = true)]
    part_after: Duration,
    /// Commit a partial snapshot after reading this much data.
    #[arg(long, value_name = "SIZE", value_parser = parse_size, hide = true)]
    part_size: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotCreateReport {
    snapshot: String,
    /// `complete`, `incomplete`, `empty` or `failed`.
    outcome: &'static str,
    files: u64,
    bytes_source: u64,
    bytes_stored: u64,
    #[serde(flatten)]
    stats: DetailedStats,
    seconds: f64,
    problems: u64,
    problem_list: Vec<FileError>,
    read: Vec<ReadingInfo>,
    cloud_only: u64,
    /// The unreadable files that the snapshot has in their previous version.
    files_kept: u64,
    files_with_streams: u64,
    has_kit: bool,
    in_escrow: bool,
    overridden: Vec<String>,
    #[serde(flatten)]
    failure: Option<RunFailureJson>,
}

impl SnapshotCreateReport {
    /// The facts of the snapshot, without those of the machine and the command.
    fn new(outcome: &BackupOutcome, run: &Run, seconds: f64) -> Self {
        Self {
            snapshot: outcome.snapshot_id.to_string(),
            outcome: RunOutcome::of(run).name(),
            files: outcome.stats.files,
            bytes_source: outcome.stats.bytes_source,
            bytes_stored: outcome.stats.bytes_stored,
            stats: DetailedStats::new(&outcome.stats),
            seconds,
            problems: outcome.problems.count,
            problem_list: FileError::list(&outcome.problems.listed),
            read: readings::json(&outcome.read_methods),
            cloud_only: outcome.not_stored.cloud_only,
            files_kept: outcome.shortfall.kept_files,
            files_with_streams: outcome.not_stored.with_streams,
            has_kit: false,
            in_escrow: false,
            overridden: Vec::new(),
            failure: None,
        }
    }
}

/// A run that has made a snapshot and still counts as failed.
struct FailedRun {
    cause: &'static str,
    details: String,
}

impl FailedRun {
    fn of(finished: FinishedRun) -> Option<Self> {
        let (cause, _) = control::health::describe_cause(finished.run.failed?);
        Some(Self { cause, details: finished.details })
    }

    fn json(&self) -> RunFailureJson {
        RunFailureJson::new(ErrorCode::Invalid, format!("a snapshot was made, but {}: {}", self.cause, self.details))
    }

    fn print(&self, output: CommandOutput) {
        output.note(&format!("\nThe snapshot was made, but the run counts as failed because {}:", self.cause));
        for line in self.details.lines() {
            output.note(&format!("  {}", text::escape_controls(line)));
        }
    }
}

/// Runs `snapshot create` without options, which makes the policy's backup.
pub async fn run_by_policy(data: DataArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let command = <SnapshotCreateArgs as clap::Args>::augment_args(clap::Command::new("create"));
    let defaults =
        command.try_get_matches_from(["create"]).and_then(|matches| SnapshotCreateArgs::from_arg_matches(&matches));
    let defaults = defaults.map_err(|error| CliError::usage(error.to_string()))?;
    Box::pin(run(SnapshotCreateArgs { data, ..defaults }, output)).await
}

/// Runs `snapshot create`.
pub async fn run(args: SnapshotCreateArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let overrides = override_layer(&args)?;
    let mut session = args.data.open().await?;
    let job = args.job.unwrap_or_default();
    let source = match backup_input(args.source, &*session.env().clock, output) {
        Ok(source) => source,
        Err(error) => {
            if !job.is_main() && !args.dry_run {
                session.client.report_unstarted_job(&job, None, Cause::OTHER, &error.message).await;
            }
            return session.close(Err(error)).await;
        }
    };
    let request = BackupRequest {
        job: job.clone(),
        sources: source.paths,
        rules: source.rules,
        stream: source.stream,
        host: host_name(),
        description: args.description,
        tags: args.tags,
        limits: ResourceLimits::default(),
        retry_policy: retry_policy(&args.retry, &job),
        overrides,
    };
    let has_paths = !request.sources.is_empty();
    let is_by_policy = !has_paths || !job.is_main();
    let overridden = policy_text::lines(&request.overrides);
    let is_stream = request.stream.is_some();
    let has_rules = request.rules != BackupRules::default();
    let overrides = request.overrides.clone();
    let clock = session.env().clock.clone();
    let progress = Arc::new(RunProgress::new(!output.is_json() && !args.quiet));
    let cancel = CancellationToken::new();
    session.client.link().limit_retry_budget(request.retry_policy.timeout);
    if args.dry_run {
        let done = Box::pin(dry_run::run(&mut session.client, clock, request, args.quiet, output)).await;
        return session.close(done).await;
    }

    clones::detect_and_warn(&session.client).await;
    if actors_client::UnfinishedRecovery::load(session.env()).is_some() {
        output.note(&format!(
            "Warning: the recovery of this machine has not finished, so this backup may lack files. To continue it: {}",
            node_session::command!("nuthatch recover").line()
        ));
    }
    let started = clock.monotonic();
    let mut finished = None;
    let backup = Box::pin(async {
        if !is_by_policy {
            return session.client.back_up_named(request, progress.clone(), cancel.clone()).await;
        }
        let ran = Box::pin(session.client.back_up_by_policy(request, progress.clone(), cancel.clone())).await?;
        if ran.is_saved
            && let Err(failure) = session.client.send_status_report().await
        {
            tracing::warn!(%failure, "the run could not be reported to the orchestrators");
        }
        finished = Some(ran.finished);
        ran.result
    });
    let done = follow_backup((!args.quiet).then_some(output), clock.clone(), &progress, &cancel, backup).await;
    let done = done.and_then(|done| {
        done.map_err(stopped_error("backup", "Existing snapshots are unchanged. Run the backup again to resume it."))
    });

    if !args.quiet
        && let Some(followed) = session.client.signed_policy()
    {
        note_overridden_fields(&followed, &job, &overrides, output);
        note_policy(&followed, &job, &overrides, has_paths, has_rules, output);
    }
    for warning in progress.warnings() {
        output.note(&format!("Warning: {}", text::escape_controls(&warning)));
    }
    let done = done.map(|stored| {
        let run = finished.as_ref().map_or_else(|| run_of_named_sources(&stored, is_stream), |finished| finished.run);
        (stored, run)
    });
    if let Ok((stored, run)) = &done {
        let has_no_content = run.files == 0 && stored.shortfall.kept_files == 0;
        if has_no_content {
            output.note(
                "Warning: The snapshot has no file content. Check that the sources are mounted and not excluded.",
            );
        }
        if !is_by_policy && let Err(failure) = session.client.report_if_unprotected(run, &stored.problems).await {
            tracing::warn!(%failure, "the missing files could not be reported to the orchestrators");
        }
    }

    let has_kit = session.client.profile().current_keys().is_kit_confirmed();
    let is_in_escrow = session.client.deposited_custody().is_some_and(|custody| custody.escrow.is_some());
    let (outcome, run) = session.close(done).await?;
    if !args.quiet {
        readings::note_readings(&outcome, output);
    }
    readings::note_torn_files(&outcome, output);
    let seconds = (clock.monotonic() - started).as_secs_f64();
    let failed = finished.and_then(FailedRun::of);
    let report = SnapshotCreateReport {
        has_kit,
        in_escrow: is_in_escrow,
        overridden,
        failure: failed.as_ref().map(FailedRun::json),
        ..SnapshotCreateReport::new(&outcome, &run, seconds)
    };
    if args.quiet {
        output.object(report)
    } else {
        output.result(report, || outcome_text(&outcome, seconds))
    }
    if !has_kit && !is_in_escrow {
        output.note(&format!(
            "No recovery kit has been saved and checked. Without one, the backups of a lost machine cannot be \
             decrypted. Save one with {key_export}, and then verify your copy with {key_check}.",
            key_export = command!("nuthatch key export"),
            key_check = command!("nuthatch key check")
        ));
    }
    match failed {
        Some(failed) => failed.print(output),
        None => problems::print(&outcome.problems, output),
    }
    Ok(exit_code(&run, is_by_policy))
}

/// The run that a backup of named paths or of a stream amounts to. An empty stream counts as no file.
fn run_of_named_sources(stored: &BackupOutcome, is_stream: bool) -> Run {
    let run = stored.run_counts();
    if is_stream && stored.stats.bytes_source == 0 { Run { files: 0, ..run } } else { run }
}

/// The exit code of a backup or a dry run.
fn exit_code(run: &Run, is_by_policy: bool) -> CommandExit {
    match RunOutcome::of(run) {
        // A person who names an empty directory gets what they asked for, whereas a policy is meant to protect files.
        RunOutcome::Empty if !is_by_policy && run.problems == 0 => CommandExit::Success,
        outcome => outcome.into(),
    }
}

/// Runs a backup that Ctrl-C cancels, and shows its progress if there is an output for that.
async fn follow_backup<F: Future>(
    output: Option<CommandOutput>,
    clock: Arc<dyn Clock>,
    progress: &RunProgress,
    cancel: &CancellationToken,
    backup: F,
) -> Result<F::Output, CliError> {
    let shown = ProgressLabel { verb: "backing up", transfer_verb: "uploaded", bytes_total: None };
    // The output for scripts shows no progress.
    run_cancellable(output.unwrap_or(CommandOutput::new(true)), clock, shown, progress, cancel, backup).await
}

/// The policy layer that the --set options form for this run.
fn override_layer(args: &SnapshotCreateArgs) -> Result<Layer, CliError> {
    let mut layer = Layer::default();
    FieldChange::apply_all(&args.overrides, &mut layer, None, None);
    FieldChange::apply_all(args.fs_snapshot.as_slice(), &mut layer, None, None);
    control::policy::check_layer(&Selector::Cluster, &layer, None).map_err(CliError::usage)?;
    patterns::check_policy(&layer, None).map_err(CliError::usage)?;
    match ["storage", "least_version"].into_iter().find(|field| layer.settings.contains_key(*field)) {
        Some(field) => {
            Err(CliError::usage(format!("{field} cannot be set for one run, because the orchestrators enforce it")))
        }
        None => Ok(layer),
    }
}

/// Reports where the command line overrode the policy, and which parts of the policy applied to explicit paths.
fn note_policy(
    followed: &SignedPolicy,
    job: &JobName,
    overrides: &Layer,
    has_paths: bool,
    has_rules: bool,
    output: CommandOutput,
) {
    if !job.is_main() && followed.layers.job(job).is_none_or(|job| job.is_run_by_hand()) {
        return;
    }
    let is_by_policy = !has_paths || !job.is_main();
    let has_options = has_paths || has_rules || !overrides.is_empty();
    let has_path_rules = !path_rules(&followed.layers, ResolvedSettings::without_default_exclusions).is_empty();
    if is_by_policy && has_options {
        output.note("The options override the policy for this run, so it does not count as a scheduled backup.");
    }
    if !is_by_policy && has_path_rules {
        output.note(&format!(
            "The given paths replace the policy's sources and hooks. Its exclusions still apply; {} lists them.",
            command!("nuthatch snapshot show")
        ));
    }
}

/// Says for each field of --set whether it takes effect, and what the policy has instead.
fn note_overridden_fields(followed: &SignedPolicy, job: &JobName, overrides: &Layer, output: CommandOutput) {
    let of_policy = followed.layers.of_job(job).resolve();
    let of_run = followed.layers_for_run(job, overrides).resolve();
    for field in overrides.settings.keys() {
        let mut ignored_overrides = of_run.unapplied.iter().skip(of_policy.unapplied.len());
        let note = if ignored_overrides.any(|ignored| ignored.field == *field) {
            format!("An admin has fixed {field}, so --set does not change it.")
        } else {
            let value = of_run.texts(field).join(" ");
            let policy_value = of_policy.texts(field).join(" ");
            format!("For this run {field} is {value:?}; the policy says {policy_value:?}.")
        };
        output.note(&text::escape_controls(&note));
    }
}

fn retry_policy(args: &RetryArgs, job: &JobName) -> RetryPolicy {
    let contention = match (args.wait, args.take_over) {
        (true, _) => LockContention::Wait,
        (_, true) => LockContention::TakeOver,
        _ if !job.is_main() => LockContention::Queue,
        _ => LockContention::Refuse,
    };
    RetryPolicy {
        lock_holder: format!("process {}", std::process::id()),
        contention,
        timeout: args.retry_for.unwrap_or(RetryPolicy::default().timeout),
        waits_for_contact: args.retry_for.is_some(),
        part_after: args.part_after,
        part_bytes: args.part_size.unwrap_or(u64::MAX),
        yields_after_bytes: None,
    }
}

fn outcome_text(outcome: &BackupOutcome, seconds: f64) -> String {
    let stats = &outcome.stats;
    format!(
        "Snapshot {}\n{}\nRead {}, new {}, stored {} in {} ({})",
        outcome.snapshot_id.short(),
        contents_text(stats),
        human::bytes(stats.bytes_read),
        human::bytes(stats.bytes_new),
        human::bytes(stats.bytes_stored),
        human::seconds(seconds),
        human::speed(stats.bytes_source, seconds),
    )
}
