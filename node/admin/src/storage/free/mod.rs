//! `storage free`, which purges, prunes and empties the trash in one go.

mod account;
mod plan;
pub(super) mod preview;
mod survey;
#[cfg(test)]
mod tests;
pub(crate) mod trash;
mod unfinished;

use std::path::PathBuf;

use actors_operator::ClusterRoster;
use control::prune::freeing::FreeingStep;
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    options::args::HomeArgs,
    render::space::{self, SpaceJson},
    session::OperatorSession,
    storage,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageFlag},
    replicated::{DispositionAction, HealthIssue, IssueKind, PruneOptions, Usage},
    wire::{StorageHealth, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    account::SpaceAccount,
    plan::{FreeSpacePlan, FreeStepJson},
    survey::{ClientPurge, LargestConsumers, NAMED_MAX, SnapshotSurvey},
    trash::{LocalTrash, TrashContents},
    unfinished::UnfinishedBackupJson,
};
use super::{copy, prune, usage};

/// The share of unused data that stays. Freeing the last of it would copy nearly every pack.
const MAX_UNUSED_PERCENT: u8 = 2;
const PRUNE_OPTIONS: PruneOptions =
    PruneOptions { now: true, irreversible: false, ignore_unknown: false, max_unused: MAX_UNUSED_PERCENT };
/// The limit on prune runs. On a full disk, each can repack only into the space that those before it have freed.
pub(super) const PRUNE_RUNS_MAX: usize = 50;
/// Unfinished backups are named if they hold one part in this many of the space that snapshots need.
const UNFINISHED_DIVISOR: u64 = 100;
const TRASH_ELSEWHERE_NOTE: &str = "The storage's trash was not found on this machine, and deleted objects keep their space \
    while they are in it. For a built-in storage, add --config FILE, or run `nuthatch node empty-trash --config FILE` on \
    its machine. For a versioned bucket, remove the old versions at the provider.";

/// Free space today, by giving up the waiting periods before deletion.
///
/// There are three steps: empty the built-in storage's trash, prune at once, and purge the snapshots that were forgotten
/// or have expired. The preview shows what uses the space, what each step would free and what could no longer be undone. Steps that free little
/// are left out, and no snapshot that retention keeps is touched. Backups that wait for space continue by themselves.
///
/// Run this on the built-in storage's machine, as root or as the storage's user. With --yes, the exit code is 1 if
/// nothing was freed, less than --need was freed, the trash could not be emptied, or the storage is still full.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StorageFreeReport>("\
Examples:
  nuthatch storage free
  nuthatch storage free --need 50GB --yes"))]
pub struct StorageFreeArgs {
    /// The storage. Default: the only one.
    name: Option<String>,
    /// Take no further step once this much is freed.
    #[arg(long, value_name = "SIZE", value_parser = usage::positive_size)]
    need: Option<u64>,
    /// The configuration file of the built-in storage. Default: the one that `nuthatch setup` wrote.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Go on although this storage does not keep deleted objects for a while, or although objects are missing that its
    /// trash may hold.
    #[arg(long)]
    irreversible: bool,
    /// Take the steps instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageFreeReport {
    #[schemars(skip)]
    ok: bool,
    storage: String,
    acted: bool,
    steps: Vec<FreeStepJson>,
    bytes_freed: u64,
    /// Whether deleted objects still take their space.
    trash_remains: bool,
    space: Option<SpaceJson>,
    /// The shares of the used space, after the steps if they were taken.
    bytes_used: SpaceAccount,
    unfinished: Vec<UnfinishedBackupJson>,
    largest: LargestConsumers,
}

/// Runs `storage free`.
pub async fn run(args: StorageFreeArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    OperatorSession::with(&args.home, async |session| Box::pin(free_space(session, &args, output)).await).await
}

/// Measures the storage, plans the steps, takes them with `--yes`, and reports what uses the space afterwards.
async fn free_space(
    session: &OperatorSession,
    args: &StorageFreeArgs,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let storage = choose_storage(&storage::storages(session).await?, args.name.as_deref())?;
    let trash = LocalTrash::find(&storage.primary(), args.config.as_deref(), &args.home.path()?)?;
    if storage.has_flag(StorageFlag::Archive) {
        return Err(CliError::invalid("a storage with --allow-archive cannot be pruned, so no space can be freed"));
    }
    let options = PruneOptions { irreversible: args.irreversible, ..PRUNE_OPTIONS };

    let stops_at_damage = trash.is_some() && !args.irreversible;
    let (mut measured, trash_unneeded) =
        measure_safely(session, storage.repository, options, stops_at_damage, output).await?;
    let mut in_trash = trash_contents(trash.as_ref()).await?;
    let (plan, survey) = plan_and_survey(session, &measured, &in_trash, args.need).await?;
    let SnapshotSurvey { purges, spared, partial_snapshots, largest } = survey;
    for note in &spared {
        output.note(note);
    }
    let steps = plan.describe_steps(trash.is_some(), &purges);

    let acts = args.yes && plan.last_step.is_some();
    let mut bytes_freed = 0;
    if acts {
        if plan.includes(FreeingStep::Purge) {
            purge_snapshots(session, &purges).await?;
        }
        if let Some(trash) = &trash {
            bytes_freed += trash.empty(trash_unneeded).await?;
        }
        if plan.includes(FreeingStep::Prune) {
            bytes_freed += prune_fully(session, &mut measured, options, trash.as_ref(), trash_unneeded, output).await?;
        }
        in_trash = trash_contents(trash.as_ref()).await?;
    }

    let health = usage::current_space(session, storage.repository).await?;
    let is_full = health.as_ref().is_some_and(|health| health.is_full);
    let trash_remains = trash.is_none() && !args.irreversible;
    let report = StorageFreeReport {
        ok: has_freed_enough(bytes_freed, args.need, is_full, trash_remains) || !args.yes,
        storage: storage.name,
        acted: acts,
        steps,
        bytes_freed,
        trash_remains,
        space: health.as_ref().map(SpaceJson::of),
        bytes_used: SpaceAccount::new(&measured, &in_trash, health.as_ref()),
        unfinished: unfinished::find(session, storage.repository, &partial_snapshots).await?,
        largest,
    };

    output.result_with_advice(&report, || result_text(&report, health.as_ref()));
    if let Some(trash) = &trash
        && in_trash.foreign_bytes > 0
    {
        output.note(&foreign_trash_note(trash, &in_trash));
    }
    if trash_remains {
        output.note(TRASH_ELSEWHERE_NOTE);
    }
    Ok(if report.ok { CommandExit::Success } else { CommandExit::Failed })
}

/// Plans the steps from a measurement, and finds the snapshots that they would purge.
async fn plan_and_survey(
    session: &OperatorSession,
    measured: &StoragePruning,
    in_trash: &TrashContents,
    bytes_needed: Option<u64>,
) -> Result<(FreeSpacePlan, SnapshotSurvey), CliError> {
    let mut plan = FreeSpacePlan::new(measured, in_trash, bytes_needed);
    let survey = survey::survey_snapshots(session, measured.repository, plan.includes(FreeingStep::Purge)).await?;
    if survey.purges.is_empty() {
        plan = plan.without_purge(measured, bytes_needed);
    }
    Ok((plan, survey))
}

fn has_freed_enough(bytes_freed: u64, need: Option<u64>, is_full: bool, trash_remains: bool) -> bool {
    bytes_freed >= need.unwrap_or(1) && !is_full && !trash_remains
}

fn choose_storage(storages: &[Storage], name: Option<&str>) -> Result<Storage, CliError> {
    storage::find_or_only(storages, name).map_err(|error| match name {
        Some(name) if copy::find_location(storages, name).is_some() => {
            error.hint(format!("For a copy, run {}.", command!("nuthatch storage copy free {}", name)))
        }
        _ => error,
    })
}

async fn trash_contents(trash: Option<&LocalTrash>) -> Result<TrashContents, CliError> {
    match trash {
        Some(trash) => trash.contents().await,
        None => Ok(TrashContents::default()),
    }
}

fn foreign_trash_note(trash: &LocalTrash, contents: &TrashContents) -> String {
    let named: Vec<&str> = contents.foreign_locations.iter().take(NAMED_MAX).map(String::as_str).collect();
    format!(
        "Note: The trash also holds {} of other repositories ({}), which this command leaves alone. If their owners \
         agree, {} removes them.",
        human::bytes(contents.foreign_bytes),
        named.join(", "),
        command!("nuthatch node empty-trash --config {}", trash.config().display())
    )
}

/// Proof that [`measure_safely`] has passed, without which no trash is emptied.
#[derive(Clone, Copy)]
pub(crate) struct TrashUnneeded(());

/// Measures a storage. Fails if deleted data may be needed again, because a trash or a copy may hold its last instance.
pub(super) async fn measure_safely(
    session: &OperatorSession,
    repository: RepositoryId,
    options: PruneOptions,
    stops_at_damage: bool,
    output: CommandOutput,
) -> Result<(StoragePruning, TrashUnneeded), CliError> {
    check_roster_needs_no_trash(&session.operator.roster().await?, stops_at_damage)?;
    let measured = usage::measure(session, repository, options, output).await?;
    check_prune_is_unblocked(&measured)?;
    Ok((measured, TrashUnneeded(())))
}

/// Fails if the orchestrators' reports show that deleted objects may be needed again.
pub fn check_roster_needs_no_trash(roster: &ClusterRoster, stops_at_damage: bool) -> Result<(), CliError> {
    let issues: Vec<HealthIssue> = roster.statuses().flat_map(|(_, status)| status.health_issues.clone()).collect();
    let suspect_counts: Vec<u64> = roster.statuses().map(|(_, status)| status.suspect_objects).collect();
    check_trash_is_unneeded(issues, &suspect_counts, stops_at_damage)
}

fn check_prune_is_unblocked(measured: &StoragePruning) -> Result<(), CliError> {
    if let Some(why) = measured.domains.iter().find_map(|domain| domain.usage.as_ref()?.blocked.as_ref()) {
        return Err(CliError::invalid(format!("no space can be freed safely, because a prune would stop: {why}"))
            .hint("Nothing was deleted. See \"If a prune stops\" in docs/safety/retention.md."));
    }
    Ok(())
}

/// Fails while an orchestrator reports a wrongful deletion, which only the trash can undo. With `stops_at_damage`, it
/// also fails if any object is suspect.
fn check_trash_is_unneeded(
    issues: Vec<HealthIssue>,
    suspect_counts: &[u64],
    stops_at_damage: bool,
) -> Result<(), CliError> {
    if let Some(issue) =
        issues.into_iter().find(|issue| matches!(issue.kind, IssueKind::Integrity | IssueKind::Unfounded))
    {
        return Err(CliError::invalid(format!("no space can be freed safely. {}", issue.text)).hint(issue.advice));
    }
    if stops_at_damage && suspect_counts.iter().any(|count| *count > 0) {
        return Err(CliError::invalid("some stored objects are missing or damaged, and the trash may hold them").hint(
            format!(
                "{} brings deleted objects back. To give them up, add --irreversible.",
                command!("nuthatch node restore-trash")
            ),
        ));
    }
    Ok(())
}

/// The sum of one figure over all measured domains of a storage.
pub(super) fn sum_over_domains(storage: &StoragePruning, figure: impl Fn(&Usage) -> u64) -> u64 {
    storage.domains.iter().filter_map(|domain| domain.usage.as_ref()).map(figure).fold(0, u64::saturating_add)
}

async fn purge_snapshots(session: &OperatorSession, purges: &[ClientPurge]) -> Result<(), CliError> {
    for ClientPurge { client, review, snapshots, .. } in purges {
        session.operator.change_dispositions((*client, review), DispositionAction::ForgetNow, snapshots).await?;
    }
    Ok(())
}

/// Prunes and empties the trash in turn, for as long as that helps. Updates `state`, and returns the bytes that were
/// freed.
async fn prune_fully(
    session: &OperatorSession,
    state: &mut StoragePruning,
    options: PruneOptions,
    trash: Option<&LocalTrash>,
    trash_unneeded: TrashUnneeded,
    output: CommandOutput,
) -> Result<u64, CliError> {
    let mut freed = 0;
    for _ in 0..PRUNE_RUNS_MAX {
        let after = prune::run_once(session, state.repository, options, output).await?;
        let work = prune::work_between(state, &after);
        *state = after;
        freed += work.bytes_freed();

        match trash {
            Some(trash) if work.objects > 0 => trash.empty(trash_unneeded).await?,
            // Another run helps only if emptying the trash gives it more space to repack into.
            _ => {
                prune::check_finished(state, freed)?;
                return Ok(freed);
            }
        };

        let is_finished = prune::check_finished(state, freed).is_ok();
        if is_finished && !plan::is_prune_worthwhile(state) {
            break;
        }
    }
    Ok(freed)
}

fn result_text(report: &StorageFreeReport, health: Option<&StorageHealth>) -> String {
    let mut lines = Vec::new();
    lines.extend(health.map(space::line));
    lines.extend(report.bytes_used.text());

    let freed = human::bytes(report.bytes_freed);
    if !report.acted {
        lines.push(preview_text(report));
    } else if report.trash_remains {
        lines.insert(0, format!("Deleted {freed}, but that space is not free yet."));
    } else {
        lines.insert(0, format!("Freed {freed}."));
        if report.ok {
            lines.push("Backups that wait for space continue by themselves.".into());
        } else {
            lines.push(format!("That is not enough yet. {}", further_advice(report)));
        }
    }
    lines.join("\n")
}

fn preview_text(report: &StorageFreeReport) -> String {
    if report.steps.is_empty() {
        return format!("No step would free a useful amount of space. {}", further_advice(report));
    }
    let mut rows = Vec::new();
    for step in &report.steps {
        rows.push(vec![String::new(), human::bytes(step.bytes), step.action.clone()]);
        rows.push(vec![String::new(), String::new(), step.loss.clone()]);
    }
    let total = human::bytes(report.steps.iter().map(|step| step.bytes).fold(0, u64::saturating_add));
    let table = human::columns(&rows, &[1]);
    format!("This would free about {total}:\n{table}Nothing was changed. Add --yes to do it.")
}

/// The ways to free more than the steps do. Snapshots come last, and only if they hold more than unfinished backups.
fn further_advice(report: &StorageFreeReport) -> String {
    let in_partial_snapshots =
        report.unfinished.iter().map(|backup| backup.bytes_in_parts).fold(0, u64::saturating_add);
    let in_snapshots = report.bytes_used.kept.saturating_sub(in_partial_snapshots);
    let in_unfinished = report.bytes_used.unfinished.saturating_add(in_partial_snapshots);
    let mut paragraphs = Vec::new();
    if in_unfinished > in_snapshots / UNFINISHED_DIVISOR {
        paragraphs.extend(report.unfinished.iter().map(|backup| backup.advice(&report.storage)));
    }
    if report.bytes_used.other > in_snapshots.max(in_unfinished) {
        paragraphs
            .push("Other files take more of the disk than the backups do. Move them elsewhere if you can.".into());
    }
    if in_snapshots >= in_unfinished {
        paragraphs.push(report.largest.text());
    } else if report.unfinished.is_empty() {
        paragraphs.push("A backup has just ended, and its uploads are still held. Run this command again.".into());
    }
    paragraphs.join("\n\n")
}
