//! `storage prune`, which asks the leader to prune a storage and follows its progress.

use std::{collections::BTreeMap, time::Duration};

use control::{
    policy::percent,
    prune::{max_unused_option, repack_download_bytes},
};
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::choose::choose,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::pruning::{StorageUsageJson, activity},
    terminal::{
        json_help,
        output::{CommandOutput, print_stderr},
    },
};
use protocol::{
    ids::{DomainId, RepositoryId},
    replicated::{PruneAction, PruneOptions, PruneTotals},
    time::UnixMillis,
    wire::{DomainPruning, RecordCounts, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{locks, usage};

/// The first and the longest interval between two requests for the progress.
const POLL_FIRST: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_millis(500);
/// The interval between two lines about the same activity.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A backup that waits for space and a prune that waits for that backup would block each other until its lease ends. The
/// leader resolves this if the storage or the client reports the lack of space.
const STUCK_BACKUPS_NOTE: &str = "  Backups that wait for space are restarted in a moment. To stop the others, press Ctrl-C \
    or run `nuthatch schedule pause --for 1h` on their machines.";

/// Delete the data that no snapshot needs any more.
///
/// The leader does the work while backups and restores continue. A run purges the snapshots that were forgotten more
/// than seven days ago, repacks mostly unused packs, and deletes the unneeded objects a day later, so that running
/// restores can finish. You can interrupt this command at any time: the run continues without it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StoragePruneReport>("\
Examples:
  nuthatch storage prune --dry-run
  nuthatch storage prune --enable
  nuthatch storage prune main --now --max-unused 0

With --dry-run, the JSON is that of `storage usage`. With --enable or
--disable, it has only `storage` and `scheduled`."))]
pub struct StoragePruneArgs {
    /// The storage. Default: the only one.
    name: Option<String>,
    /// Only show what a run would free and download.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait a day before deleting, and give up the uploads of interrupted backups. Running backups are still
    /// waited for.
    #[arg(long)]
    now: bool,
    /// Repack until at most this share of the stored data is unused. Default: 10%, except that packs that are more
    /// than half needed stay in a bucket, where downloads may cost money.
    #[arg(long, value_name = "PERCENT", value_parser = parse_max_unused)]
    max_unused: Option<u8>,
    /// Prune every week from now on.
    #[arg(long, conflicts_with_all = ["dry_run", "now", "ignore_unknown", "reindex"])]
    enable: bool,
    /// Stop the weekly runs, and cancel a run that has not begun to delete.
    #[arg(long, conflicts_with_all = ["enable", "dry_run", "now", "ignore_unknown", "irreversible", "max_unused"])]
    disable: bool,
    /// Also rebuild the index from the packs, after deleted objects were restored.
    #[arg(long, requires = "disable")]
    reindex: bool,
    /// Prune although this storage does not keep deleted objects for a while. Then a mistake, or a compromised
    /// orchestrator, cannot be undone.
    #[arg(long)]
    irreversible: bool,
    /// Also delete the data of commits in the storage that the orchestrators have no record of.
    #[arg(long)]
    ignore_unknown: bool,
    #[command(flatten)]
    home: HomeArgs,
}

fn parse_max_unused(text: &str) -> Result<u8, String> {
    percent(&format!("{}%", text.trim().trim_end_matches('%')))
}

/// The result of a prune.
#[derive(Serialize, JsonSchema)]
struct StoragePruneReport {
    #[serde(flatten)]
    storage: StorageUsageJson,
    snapshots_purged: u64,
    objects_deleted: u64,
    bytes_deleted: u64,
    bytes_copied: u64,
    bytes_downloaded: u64,
    bytes_freed: u64,
    waiting_until_ms: Option<u64>,
    records_dropped: Option<u64>,
    records: Option<u64>,
    /// The time by which the locks of the deleted objects end, if the storage renews its locks.
    locked_until_ms: Option<u64>,
}

/// The result of `--enable` and `--disable`.
#[derive(Serialize, JsonSchema)]
struct PruneScheduleReport {
    storage: String,
    scheduled: bool,
}

/// Returns the state of the named storage, or of the only one.
#[env::boxed]
pub async fn fetch_pruning(session: &OperatorSession, name: Option<&str>) -> Result<StoragePruning, CliError> {
    let storages = session.operator.pruning_status().await?.storages;
    match (name, &storages[..]) {
        (Some(name), _) => choose(
            &storages,
            name,
            "storage",
            "nuthatch storage list",
            |storage| &storage.name,
            |storage| storage.repository.to_string(),
        )
        .cloned(),
        (None, [only]) => Ok(only.clone()),
        (None, []) => Err(CliError::not_found("there is no storage yet")
            .hint(format!("Add one: {}", command!("nuthatch storage add").line()))),
        (None, _) => Err(CliError::usage("there are several storages, so name one")
            .hint(format!("{} shows them.", command!("nuthatch storage list")))),
    }
}

/// Asks for the state until `is_busy` holds for no domain, and prints the progress meanwhile.
pub(super) async fn follow_progress(
    session: &OperatorSession,
    repository: RepositoryId,
    output: CommandOutput,
    is_busy: impl Fn(&DomainPruning) -> bool,
) -> Result<StoragePruning, CliError> {
    let clock = &session.env().clock;
    let mut printed = BTreeMap::<DomainId, (String, Duration)>::new();
    let mut poll_interval = POLL_FIRST;
    loop {
        let storage = fetch_pruning(session, Some(&repository.to_string())).await?;
        if !storage.domains.iter().any(&is_busy) {
            return Ok(storage);
        }
        for domain in storage.domains.iter().filter(|domain| is_busy(domain) && !output.is_json()) {
            let Some((activity, count)) = activity(domain) else { continue };
            let now = clock.monotonic();
            let is_due = match printed.get(&domain.domain) {
                Some((last, at)) if *last == activity => !count.is_empty() && now >= *at + REPEAT_INTERVAL,
                _ => true,
            };
            if is_due {
                print_stderr(&format!("{}: {activity}{count}", domain.name));
                let waits_for_backups = domain.wait.is_some_and(|wait| wait.until.is_none() && wait.backups > 0);
                if waits_for_backups {
                    print_stderr(STUCK_BACKUPS_NOTE);
                }
                printed.insert(domain.domain, (activity, now));
            }
        }
        clock.sleep(poll_interval).await;
        poll_interval = POLL_MAX.min(poll_interval * 9 / 8);
    }
}

/// Runs `storage prune`.
pub async fn run(args: StoragePruneArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let StoragePruneArgs { now, irreversible, ignore_unknown, max_unused, .. } = args;
    let options = PruneOptions { now, irreversible, ignore_unknown, max_unused: max_unused_option(max_unused) };
    OperatorSession::with(&args.home, async |session| {
        let before = fetch_pruning(session, args.name.as_deref()).await?;
        if args.dry_run {
            return usage::print_usage(session, before, Some(options), output).await.map(|()| CommandExit::Success);
        }
        if args.enable || args.disable {
            return change_schedule(session, &args, &before, options, output).await.map(|()| CommandExit::Success);
        }
        prune_and_report(session, &before, options, output).await
    })
    .await
}

/// Runs one prune and reports it. The exit code says whether it has found damage that could not be repaired.
async fn prune_and_report(
    session: &OperatorSession,
    before: &StoragePruning,
    options: PruneOptions,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let repository = before.repository;
    let damage_watch = super::damage::DamageWatch::begin(session, repository).await?;
    let records_before = session.operator.record_counts(repository).await?;
    let after = run_once(session, repository, options, output).await?;
    let records_after = session.operator.record_counts(repository).await?;

    let records =
        RecordCounts { dropped: records_after.dropped.saturating_sub(records_before.dropped), ..records_after };
    let locked_until = end_of_locks(session, before, &after).await?;
    print_report(before, &after, records, locked_until, options, output)?;

    let Some(damage_error) = damage_watch.new_damage(session).await? else { return Ok(CommandExit::Success) };
    output.note(&format!("Warning: The prune has finished, but {damage_error}"));
    Ok(CommandExit::FileErrors)
}

/// The time until which a run waits before it deletes.
fn waits_until(storage: &StoragePruning) -> Option<UnixMillis> {
    storage.domains.iter().filter_map(|domain| domain.wait?.until).max()
}

/// The time by which the objects that a run deletes are unlocked. None if it deletes nothing, or no locks are renewed.
async fn end_of_locks(
    session: &OperatorSession,
    before: &StoragePruning,
    after: &StoragePruning,
) -> Result<Option<UnixMillis>, CliError> {
    let deleted_at = match waits_until(after) {
        Some(until) => until,
        None if work_between(before, after).objects > 0 => session.env().clock.now(),
        None => return Ok(None),
    };
    let status = locks::fetch_status(session, before.repository, None).await?;
    Ok(status.map(|status| locks::unlocked_by(&status, deleted_at)))
}

/// Starts a run, and follows it until it has ended, keeps failing or waits for its day to pass.
#[env::boxed]
pub async fn run_once(
    session: &OperatorSession,
    repository: RepositoryId,
    options: PruneOptions,
    output: CommandOutput,
) -> Result<StoragePruning, CliError> {
    session.operator.order_prune(repository, PruneAction::Run(options)).await?;
    let is_busy = |domain: &DomainPruning| {
        let has_failed = domain.progress.as_ref().is_some_and(|progress| progress.error.is_some());
        let waits_a_day = domain.wait.is_some_and(|wait| wait.until.is_some());
        domain.is_pruning && !has_failed && !waits_a_day
    };
    follow_progress(session, repository, output, is_busy).await
}

/// The work in one domain since an earlier state of its storage.
fn work_since(before: &StoragePruning, domain: &DomainPruning) -> PruneTotals {
    let earlier = before.domains.iter().find(|earlier_domain| earlier_domain.domain == domain.domain);
    domain.totals.since(&earlier.map(|earlier_domain| earlier_domain.totals).unwrap_or_default())
}

/// The work in all domains between two states of a storage.
pub fn work_between(before: &StoragePruning, after: &StoragePruning) -> PruneTotals {
    let per_domain = after.domains.iter().map(|domain| work_since(before, domain));
    per_domain.fold(PruneTotals::default(), |sum, work| PruneTotals {
        snapshots: sum.snapshots + work.snapshots,
        objects: sum.objects + work.objects,
        bytes_deleted: sum.bytes_deleted + work.bytes_deleted,
        bytes_copied: sum.bytes_copied + work.bytes_copied,
    })
}

/// Fails if a run has stopped early or keeps failing. The error mentions the bytes that were `freed` so far.
pub fn check_finished(after: &StoragePruning, freed: u64) -> Result<(), CliError> {
    let mut problems = Vec::new();
    for domain in &after.domains {
        let error = domain.progress.as_ref().and_then(|progress| progress.error.as_ref());
        let last_problem = domain.last.as_ref().and_then(|last| last.problem.as_ref());
        if let Some(error) = error {
            problems.push(format!("in the domain {:?} it keeps failing, and is retried: {error}", domain.name));
        }
        if !domain.is_pruning
            && let Some(problem) = last_problem
        {
            problems.push(format!("in the domain {:?} it stopped: {problem}", domain.name));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let error = CliError::invalid(format!("the prune did not finish: {}", problems.join("; ")));
    Err(if freed > 0 { error.hint(format!("It has freed {} so far.", human::bytes(freed))) } else { error })
}

/// Turns the weekly prune on or off, and with `--reindex` waits until the index is rebuilt.
async fn change_schedule(
    session: &OperatorSession,
    args: &StoragePruneArgs,
    storage: &StoragePruning,
    options: PruneOptions,
    output: CommandOutput,
) -> Result<(), CliError> {
    let operator = &session.operator;
    let name = &storage.name;
    let action = if args.enable { PruneAction::Enable(options) } else { PruneAction::Disable };
    operator.order_prune(storage.repository, action).await?;
    if args.reindex {
        operator.order_prune(storage.repository, PruneAction::Reindex).await?;
        follow_progress(session, storage.repository, output, |domain| domain.is_reindexing).await?;
    }
    let has_retention = operator.pruning_status().await?.has_retention;
    output.result_with_advice(PruneScheduleReport { storage: name.clone(), scheduled: args.enable }, || {
        match (args.enable, args.reindex) {
            (true, _) => {
                format!(
                    "{name:?} is pruned every week from now on. {} shows the last run.",
                    command!("nuthatch cluster status")
                )
            }
            (false, false) => format!("Pruning of {name:?} is off. A run that has not begun to delete is cancelled."),
            (false, true) => format!("Pruning of {name:?} is off, and its index was rebuilt from the packs."),
        }
    });
    if args.enable && !has_retention {
        output.note(&format!(
            "No retention is set, so only snapshots that you forget by hand will be deleted. To set one: {}",
            command!("nuthatch policy set cluster --preset retention").line()
        ));
    }
    Ok(())
}

/// Says what a run did, what it waits for, and what stays. `records` counts those that this run has dropped.
fn print_report(
    before: &StoragePruning,
    after: &StoragePruning,
    records: RecordCounts,
    locked_until: Option<UnixMillis>,
    options: PruneOptions,
    output: CommandOutput,
) -> Result<(), CliError> {
    let work = work_between(before, after);
    check_finished(after, work.bytes_freed())?;

    let report = StoragePruneReport {
        storage: StorageUsageJson::new(after),
        snapshots_purged: work.snapshots,
        objects_deleted: work.objects,
        bytes_deleted: work.bytes_deleted,
        bytes_copied: work.bytes_copied,
        bytes_downloaded: repack_download_bytes(work.bytes_copied),
        bytes_freed: work.bytes_freed(),
        waiting_until_ms: waits_until(after).map(|until| until.0),
        records_dropped: Some(records.dropped),
        records: Some(records.records),
        locked_until_ms: locked_until.map(|until| until.0),
    };
    let is_irreversible = options.irreversible || after.schedule.is_some_and(|schedule| schedule.irreversible);
    output.result_with_advice(&report, || report_text(&report, before, after, is_irreversible));
    Ok(())
}

fn report_text(
    report: &StoragePruneReport,
    before: &StoragePruning,
    after: &StoragePruning,
    is_irreversible: bool,
) -> String {
    let mut lines = Vec::new();
    for domain in &after.domains {
        lines.push(domain_text(domain, work_since(before, domain)));
    }
    if after.domains.is_empty() {
        lines.push(format!("Nothing is stored in {:?} yet.", after.name));
    }
    if report.waiting_until_ms.is_some() {
        lines.push("The leader continues automatically. It waits so that running restores can finish.".into());
    }
    if let Some(dropped) = report.records_dropped
        && dropped > 0
    {
        let dropped = human::counted(dropped, "record");
        lines.push(format!("The cluster dropped {dropped} of snapshots that were purged over 15 days ago."));
    }
    if let Some(until_ms) = report.locked_until_ms {
        let until = human::time(UnixMillis(until_ms));
        lines.push(format!(
            "The deleted objects stay locked until {until} at the latest. The bucket's lifecycle rule then frees \
             their space."
        ));
    } else if report.objects_deleted > 0 && !is_irreversible {
        lines.push(format!(
            "The storage keeps deleted objects for a while, so that a prune can be undone, and frees their space \
             afterwards. If you cannot wait for the space, {} on the built-in storage, or removing the old versions \
             at your provider, makes all recent prunes final.",
            command!("nuthatch storage free")
        ));
    }
    lines.join("\n")
}

fn domain_text(domain: &DomainPruning, work: PruneTotals) -> String {
    let name = &domain.name;
    let purged = human::counted(work.snapshots, "snapshot");
    let mut text = match (domain.wait.and_then(|wait| wait.until), &domain.usage) {
        (Some(until), usage) => {
            let bytes = usage.as_ref().map_or(0, |usage| usage.freeable);
            format!("{name}: purged {purged}. About {} will be freed at {}.", human::bytes(bytes), human::time(until))
        }
        (None, _) if work.objects == 0 => format!("{name}: purged {purged}. There is nothing to delete."),
        (None, _) => format!(
            "{name}: purged {purged} and freed {} ({} deleted, {} repacked).",
            human::bytes(work.bytes_freed()),
            human::bytes(work.bytes_deleted),
            human::bytes(work.bytes_copied)
        ),
    };
    if work.bytes_copied > 0 {
        let verb = if domain.is_pruning { "downloads" } else { "downloaded" };
        text += &format!(" Repacking {verb} about {}.", human::bytes(repack_download_bytes(work.bytes_copied)));
    }
    if let Some(usage) = &domain.usage
        && !domain.is_pruning
    {
        text += &format!(" It stores {}.", human::bytes(usage.stored));
        let freeable = (usage.freeable, "can be freed by another run".to_owned());
        for (bytes, why) in
            usage::bytes_left_by_prune(usage).into_iter().chain([freeable]).filter(|(bytes, _)| *bytes > 0)
        {
            text += &format!("\n  {} {why}.", human::bytes(bytes));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{PruneProgress, PruneReport, Usage};

    use super::*;
    use crate::testing::{NOW, measured};

    #[test]
    fn a_prune_has_not_finished_if_any_domain_has_stopped_or_keeps_failing() {
        for (is_pruning, error, last_problem, is_finished) in [
            (false, None, None, true),
            (false, None, Some("a snapshot is unknown"), false),
            (true, Some("the storage refuses"), None, false),
            // That problem is an earlier run's.
            (true, None, Some("a snapshot is unknown"), true),
        ] {
            let mut state = measured(vec![Usage::default(); 3]);
            let domain = &mut state.domains[1];
            domain.is_pruning = is_pruning;
            domain.progress = Some(PruneProgress { error: error.map(String::from), ..PruneProgress::default() });
            domain.last =
                Some(PruneReport { at: NOW, totals: PruneTotals::default(), problem: last_problem.map(String::from) });
            assert_eq!(check_finished(&state, 0).is_ok(), is_finished, "{is_pruning} {error:?} {last_problem:?}");
        }
    }
}
