//! `storage free`, which purges, prunes and empties the trash in one go.

mod survey;
mod trash;

use std::path::PathBuf;

use control::prune::freeing::{Step, last_step};
use node_host::human;
use node_session::{
    error::{CliError, Exit},
    options::args::HomeArgs,
    render::space::{self, SpaceJson},
    session::OperatorSession,
    storage,
    terminal::{json_help, output::Output},
};
use protocol::{
    record::StorageFlag,
    replicated::{DispositionAction, IssueKind, PruneOptions, Usage},
    wire::{StorageHealth, StoragePruning},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    survey::{Largest, NAMED_MAX, Purge},
    trash::Trash,
};
use super::{prune, usage};

/// The share of unused data that stays. Freeing the last of it would copy nearly every pack.
const MAX_UNUSED_PERCENT: u8 = 2;
/// The limit on prune runs. On a full disk, each can repack only into the space that those before it have freed.
const RUNS_MAX: usize = 50;
const TRASH_ELSEWHERE: &str = "The storage's trash was not found on this machine, and deleted objects keep their space \
    while they are in it. For a built-in storage, add --config FILE, or run `nuthatch node empty-trash --config FILE` on \
    its machine. For a versioned bucket, remove the old versions at the provider.";

/// Free space today, by giving up the waiting periods before deletion.
///
/// There are three steps: empty the built-in storage's trash, prune at once, and purge the snapshots that were forgotten
/// or have expired. The preview shows what each would free and what could no longer be undone. Steps that free little
/// are left out, and no snapshot that retention keeps is touched. Backups that wait for space continue by themselves.
///
/// Run this on the built-in storage's machine, as root or as the storage's user. With --yes, the exit code is 1 if
/// nothing was freed, less than --need was freed, the trash could not be emptied, or the storage is still full.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch storage free
  nuthatch storage free --need 50GB --yes"))]
pub struct Args {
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
struct Report {
    #[schemars(skip)]
    ok: bool,
    storage: String,
    acted: bool,
    steps: Vec<StepReport>,
    bytes_freed: u64,
    /// Whether deleted objects still take their space.
    trash_remains: bool,
    space: Option<SpaceJson>,
    largest: Largest,
}

#[derive(Serialize, JsonSchema)]
struct StepReport {
    step: &'static str,
    bytes: u64,
    action: String,
    loss: String,
}

/// Runs `storage free`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    OperatorSession::with(&args.home, async |session| Box::pin(free(session, &args, output)).await).await
}

async fn free(session: &OperatorSession, args: &Args, output: Output) -> Result<Exit, CliError> {
    let storage = storage::chosen(&storage::storages(session).await?, args.name.as_deref())?;
    let trash = Trash::find(&storage, args.config.as_deref(), &args.home.path()?)?;
    let options = PruneOptions {
        now: true,
        irreversible: args.irreversible,
        ignore_unknown: false,
        max_unused: MAX_UNUSED_PERCENT,
    };
    if storage.has(StorageFlag::Archive) {
        return Err(CliError::invalid("a storage with --allow-archive cannot be pruned, so no space can be freed"));
    }
    check_trash_is_unneeded(session, trash.is_some() && !args.irreversible).await?;
    let measured = usage::measure(session, storage.repository, options, output).await?;
    // If data is missing, the trash may hold its only copy.
    if let Some(why) = measured.domains.iter().find_map(|domain| domain.usage.as_ref()?.blocked.as_ref()) {
        return Err(CliError::invalid(format!("no space can be freed safely, because a prune would stop: {why}"))
            .hint("Nothing was changed. See \"If a prune stops\" in docs/retention.md."));
    }
    let (purges, largest) = survey::survey(session, storage.repository).await?;
    let in_trash = match &trash {
        Some(trash) => trash.size().await?,
        None => 0,
    };
    let estimates = [
        (Step::EmptyTrash, in_trash),
        (Step::Prune, total(&measured, |usage| usage.freeable)),
        (Step::Purge, total(&measured, |usage| usage.forgotten)),
    ];
    let last = last_step(&estimates, total(&measured, |usage| usage.stored), args.need);
    let taken =
        estimates.into_iter().filter(|(step, _)| Some(*step) <= last && (*step != Step::EmptyTrash || trash.is_some()));
    let steps = taken.map(|(step, bytes)| describe(step, bytes, &purges)).collect();

    let last = last.filter(|_| args.yes);
    let mut bytes_freed = 0;
    if last == Some(Step::Purge) {
        for Purge { client, review, snapshots, .. } in &purges {
            session.operator.change_dispositions((*client, review), DispositionAction::ForgetNow, snapshots).await?;
        }
    }
    if let (Some(trash), Some(_)) = (&trash, last) {
        bytes_freed += trash.empty().await?;
    }
    if last >= Some(Step::Prune) {
        bytes_freed += prune_fully(session, measured, options, trash.as_ref(), output).await?;
    }

    let state = usage::current_space(session, storage.repository).await?;
    let is_enough = bytes_freed >= args.need.unwrap_or(1) && !state.as_ref().is_some_and(|state| state.is_full);
    let trash_remains = trash.is_none() && !args.irreversible;
    let ok = is_enough && !trash_remains || !args.yes;
    let space = state.as_ref().map(SpaceJson::of);
    let report =
        Report { ok, storage: storage.name, acted: last.is_some(), steps, bytes_freed, trash_remains, space, largest };
    output.result(&report, || text(&report, state.as_ref()));
    if trash_remains {
        output.note(TRASH_ELSEWHERE);
    }
    Ok(if ok { Exit::Success } else { Exit::Failed })
}

/// The trash is the only way to undo a wrongful deletion, so it must stay while an orchestrator reports one.
async fn check_trash_is_unneeded(session: &OperatorSession, minds_damage: bool) -> Result<(), CliError> {
    let roster = session.operator.roster().await?;
    let mut issues = roster.statuses().flat_map(|(_, status)| status.health_issues());
    if let Some(issue) = issues.find(|issue| matches!(issue.kind, IssueKind::Integrity | IssueKind::Unfounded)) {
        return Err(CliError::invalid(format!("no space can be freed safely. {}", issue.text)).hint(issue.advice));
    }
    if minds_damage && roster.statuses().any(|(_, status)| status.suspect_objects > 0) {
        return Err(CliError::invalid("some stored objects are missing or damaged, and the trash may hold them")
            .hint("`nuthatch node restore-trash` brings deleted objects back. To give them up, add --irreversible."));
    }
    Ok(())
}

fn total(storage: &StoragePruning, figure: impl Fn(&Usage) -> u64) -> u64 {
    storage.domains.iter().filter_map(|domain| domain.usage.as_ref()).map(figure).fold(0, u64::saturating_add)
}

/// Prunes and empties the trash in turn, for as long as that helps. Returns the bytes that were freed.
async fn prune_fully(
    session: &OperatorSession,
    mut before: StoragePruning,
    options: PruneOptions,
    trash: Option<&Trash>,
    output: Output,
) -> Result<u64, CliError> {
    let mut freed = 0;
    for _ in 0..RUNS_MAX {
        let after = prune::run_once(session, before.repository, options, output).await?;
        let done = prune::work_between(&before, &after);
        freed += done.bytes_freed();
        let Some(trash) = trash.filter(|_| done.objects > 0) else {
            return prune::check_finished(&after, freed).map(|()| freed);
        };
        trash.empty().await?;
        let left = [(Step::Prune, total(&after, |usage| usage.freeable))];
        let is_finished = prune::check_finished(&after, freed).is_ok();
        if is_finished && last_step(&left, total(&after, |usage| usage.stored), None).is_none() {
            break;
        }
        before = after;
    }
    Ok(freed)
}

fn describe(step: Step, bytes: u64, purges: &[Purge]) -> StepReport {
    let (name, action, loss) = match step {
        Step::EmptyTrash => {
            ("empty_trash", "Empty the trash.".to_owned(), "No prune up to now can be undone any more.".to_owned())
        }
        Step::Prune => (
            "prune",
            "Prune without waiting a day.".to_owned(),
            "Interrupted backups upload their data again, and running restores may have to be repeated.".to_owned(),
        ),
        Step::Purge => {
            let count = purges.iter().map(|purge| purge.snapshots.len() as u64).sum();
            let mut names: Vec<String> = purges.iter().take(NAMED_MAX).map(|it| format!("{:?}", it.name)).collect();
            names.extend((purges.len() > NAMED_MAX).then(|| format!("and {} more", purges.len() - NAMED_MAX)));
            let mut loss = "Purged snapshots cannot be undeleted.".to_owned();
            for purge in purges.iter().filter(|purge| purge.leaves_nothing) {
                loss += &format!(" No complete snapshot of {:?} is left here.", purge.name);
            }
            let snapshots = human::counted(count, "forgotten or expired snapshot");
            ("purge", format!("Purge {snapshots} of {}.", names.join(", ")), loss)
        }
    };
    StepReport { step: name, bytes, action, loss }
}

fn text(report: &Report, state: Option<&StorageHealth>) -> String {
    let mut lines: Vec<String> = state.map(space::line).into_iter().collect();
    if report.acted && report.trash_remains {
        lines.insert(0, format!("Deleted {}, but that space is not free yet.", human::bytes(report.bytes_freed)));
    } else if report.acted {
        lines.insert(0, format!("Freed {}.", human::bytes(report.bytes_freed)));
        lines.push(if report.ok {
            "Backups that wait for space continue by themselves.".into()
        } else {
            format!("That is not enough yet. {}", report.largest.text())
        });
    } else if report.steps.is_empty() {
        lines.push(format!("No step would free a useful amount of space. {}", report.largest.text()));
    } else {
        let mut rows = Vec::new();
        for step in &report.steps {
            rows.push(vec![String::new(), human::bytes(step.bytes), step.action.clone()]);
            rows.push(vec![String::new(), String::new(), step.loss.clone()]);
        }
        let total = human::bytes(report.steps.iter().map(|step| step.bytes).fold(0, u64::saturating_add));
        let table = human::columns(&rows, &[1]);
        lines.push(format!("This would free about {total}:\n{table}Nothing was changed. Add --yes to do it."));
    }
    lines.join("\n")
}
