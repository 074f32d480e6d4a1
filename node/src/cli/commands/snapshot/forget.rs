//! The `snapshot forget` command.

use std::{collections::BTreeSet, time::Duration};

use clap::ArgGroup;
use control::snapshots::{ForgetSelection, JobNames, is_of_job, leaves_no_complete_snapshot};
use node_admin::client::{comparisons, holds::is_held};
use node_host::human;
use node_session::{
    error::{CliError, Exit},
    lookup::clients,
    render::jobs::{UNNAMED, add_job_column},
    selection::unknown_job,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    replicated::{Disposition, DispositionAction, Enrollment, SnapshotRecord},
    wire::{ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    describe::RecordInfo,
    review::{ClientArgs, client_status, find},
};

/// Snapshots that the preview lists. The rest are counted.
const LISTED_MAX: usize = 50;
/// Finding the holds needs the storage. Forgetting does not, so it goes on without them after this time.
const HOLDS_TIMEOUT: Duration = Duration::from_secs(5);
/// The next steps for an admin who needs space today, if no snapshot has expired.
const NOTHING_EXPIRED: &str = "\nTo free space, use --forgotten instead of --expired for snapshots that were forgotten \
    by hand, tighten the retention policy, or forget snapshots by their ids.";

/// Forget snapshots, so that a prune can free their space.
///
/// A forgotten snapshot is hidden at once, and can be undeleted for seven days. After that, `nuthatch storage prune`
/// deletes the data that no other snapshot needs. This command needs the key of an admin or of the machine's owner; a
/// machine's own key cannot forget anything. Without --yes, it only shows what would be forgotten.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("which").args(["snapshots", "expired", "forgotten", "all"])))]
#[command(group(ArgGroup::new("any").required(true).multiple(true).args(["snapshots", "expired", "forgotten", "all", "job"])))]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch snapshot forget --client laptop 3fa9 77c0 --yes
  nuthatch snapshot forget --client old-laptop --all --yes
  nuthatch snapshot forget --client nas --job old-db --yes
To free space today, at the cost of the seven days to undelete:
  nuthatch snapshot forget --client laptop --expired --now --yes
  nuthatch storage prune --now"))]
pub struct Args {
    /// The snapshots, each by an id prefix. The partial snapshots of the same backup are forgotten with each.
    #[arg(value_name = "SNAPSHOT")]
    snapshots: Vec<String>,
    /// Select all snapshots that the retention policy does not keep.
    #[arg(long)]
    expired: bool,
    /// Select all snapshots that are already forgotten, to end their seven-day grace period.
    #[arg(long, requires = "now")]
    forgotten: bool,
    /// Select all snapshots of the client that are not pinned.
    #[arg(long)]
    all: bool,
    /// Select the snapshots of this job, which may have been removed from the policy. With another selection, limit
    /// that to the job.
    #[arg(long, value_name = "NAME")]
    job: Option<JobName>,
    /// Apply --expired or --forgotten to every client.
    #[arg(long, requires = "which", conflicts_with_all = ["client", "snapshots", "all"])]
    all_clients: bool,
    /// Skip the seven-day grace period, so that the next prune deletes their data. Admins only.
    #[arg(long)]
    now: bool,
    /// Forget the snapshots, instead of only listing them.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    whose: ClientArgs,
}

impl Args {
    /// Whether all snapshots of the client, or of its job, are selected.
    fn selects_all(&self) -> bool {
        self.all || (self.snapshots.is_empty() && !self.expired && !self.forgotten)
    }
}

#[derive(Serialize, JsonSchema)]
struct Report {
    acted: bool,
    now: bool,
    warnings: Vec<String>,
    snapshots: Vec<Item>,
}

#[derive(Serialize, JsonSchema)]
struct Item {
    #[serde(flatten)]
    record: RecordInfo,
    client: String,
    client_name: String,
}

/// The snapshots of one client that are to be forgotten.
struct Choice {
    client: Enrollment,
    /// The jobs that its policy has.
    jobs: Vec<JobName>,
    /// Those, and the job that the user has named.
    names: JobNames,
    review: SnapshotReview,
    chosen: Vec<SnapshotRecord>,
}

/// Runs `snapshot forget`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let choices = OperatorSession::with(&args.whose.home, async |session| {
        let clients = if args.all_clients {
            session.operator.clients().await?
        } else if let Some(name) = args.whose.client.as_deref().filter(|_| args.selects_all()) {
            vec![clients::only_among(&session.operator.clients().await?, name)?.clone()]
        } else {
            vec![client_status(session, args.whose.client.as_deref(), &args.whose.data).await?]
        };
        let mut choices = Vec::new();
        for status in clients {
            let health = status.health().unwrap_or_default();
            let jobs: Vec<JobName> = health.jobs().into_iter().map(|job| job.name).collect();
            let names = jobs.iter().chain(&args.job).cloned().collect();
            let client = status.enrollment;
            let mut review = if args.expired {
                comparisons::await_review(session, client.client).await?
            } else {
                session.operator.review_snapshots(client.client, None).await?
            };
            if !args.expired && !args.snapshots.is_empty() {
                let evaluated = session.operator.review_snapshots(client.client, Some(Vec::new()));
                if let Ok(Ok(evaluated)) = tokio::time::timeout(HOLDS_TIMEOUT, evaluated).await {
                    review = SnapshotReview { hold: None, ..evaluated };
                }
            }
            let chosen = choose(&args, &client, &review)?;
            choices.push(Choice { client, jobs, names, review, chosen });
        }
        require_job(&args, &choices)?;
        if args.expired && choices.iter().all(|choice| choice.review.rules.is_empty()) {
            return Err(CliError::invalid("no retention is set, so no snapshot has expired").hint(
                "Set one with `nuthatch policy set cluster --preset retention`, or name the snapshots to forget.",
            ));
        }
        let action = if args.now { DispositionAction::ForgetNow } else { DispositionAction::Forget };
        for Choice { client, review, chosen, .. } in choices.iter().filter(|_| args.yes) {
            let ids: Vec<SnapshotId> = chosen.iter().map(|snapshot| snapshot.id).collect();
            session.operator.change_dispositions((client.client, review), action, &ids).await?;
        }
        Ok(choices)
    })
    .await?;
    show(&args, &choices, output);
    Ok(Exit::Success)
}

/// Refuses a job of which no client has a snapshot.
fn require_job(args: &Args, choices: &[Choice]) -> Result<(), CliError> {
    let Some(job) = &args.job else { return Ok(()) };
    let mut existing = BTreeSet::new();
    let mut has_unnamed = false;
    for Choice { names, review, .. } in choices {
        for ReviewedSnapshot { record, disposition, .. } in &review.snapshots.items {
            if is_of_job(record, job) {
                return Ok(());
            }
            if !disposition.is_some_and(|disposition| disposition.is_purged()) {
                existing.insert(names.label(record));
                has_unnamed |= names.name(record).is_none();
            }
        }
    }
    let note = if has_unnamed { UNNAMED } else { "" };
    Err(unknown_job(job, &existing, note))
}

/// The snapshots that the arguments select and whose mark would change, oldest first.
fn choose(args: &Args, client: &Enrollment, review: &SnapshotReview) -> Result<Vec<SnapshotRecord>, CliError> {
    let mut named = Vec::new();
    for wanted in &args.snapshots {
        let ReviewedSnapshot { record, disposition, .. } = find(review, client, wanted)?;
        if *disposition == Some(Disposition::Pinned) {
            let id = record.id.short();
            let client = client.client.short();
            return Err(CliError::invalid(format!("snapshot {id} is pinned"))
                .hint(format!("Remove the pin first: nuthatch snapshot unpin --client {client} {id}")));
        }
        if let Some(job) = args.job.as_ref().filter(|job| !is_of_job(record, job)) {
            return Err(CliError::invalid(format!("snapshot {} does not belong to the job {job}", record.id.short()))
                .hint("Leave out that snapshot, or --job."));
        }
        named.push(record);
    }
    let Args { expired, forgotten, now, .. } = *args;
    Ok(ForgetSelection { named, all: args.selects_all(), expired, forgotten, job: args.job.as_ref(), now }
        .apply(&review.snapshots.items))
}

/// The consequences that a person may not expect.
fn warnings(args: &Args, Choice { client, jobs, review, chosen, .. }: &Choice) -> Vec<String> {
    let name = &client.name;
    let all = &review.snapshots.items;
    let mut warnings = Vec::new();
    warnings.extend(review.hold.iter().map(|hold| format!("Nothing of {name:?} expires at present: {hold}.")));
    if args.expired {
        warnings.extend(comparisons::warning(review).map(|warning| format!("{name:?}: {warning}")));
    }
    let in_job = all.iter().filter(|it| args.job.as_ref().is_none_or(|job| is_of_job(&it.record, job)));
    let pinned = in_job.filter(|it| it.disposition == Some(Disposition::Pinned)).count() as u64;
    if args.selects_all() && pinned > 0 {
        warnings.push(format!("{name:?} keeps {}.", human::counted(pinned, "pinned snapshot")));
    }
    if chosen.is_empty() {
        return warnings;
    }
    for held in all.iter().filter(|it| is_held(it) && chosen.contains(&it.record)) {
        warnings.push(format!("Snapshot {} is held: it has files that later backups lack.", held.record.id.short()));
    }
    if leaves_no_complete_snapshot(all, chosen) {
        warnings.push(format!("No complete snapshot of {name:?} is left after this."));
    } else {
        for job in jobs.iter().filter(|job| chosen.iter().any(|snapshot| is_of_job(snapshot, job))) {
            let of_job: Vec<ReviewedSnapshot> = all.iter().filter(|it| is_of_job(&it.record, job)).cloned().collect();
            if leaves_no_complete_snapshot(&of_job, chosen) {
                warnings.push(format!(
                    "{name:?} still has the job {job}, and no complete snapshot of it is left after this."
                ));
            }
        }
    }
    if review.shares > 0 && !args.expired {
        let shares = human::counted(review.shares, "open share");
        warnings.push(format!("{name:?} has {shares}. A share of a forgotten snapshot stops working after the prune."));
    }
    if review.shares > 0 && args.expired {
        warnings.push(format!(
            "{name:?} has open shares. One that version 0.1.0 made does not keep its snapshot from this command."
        ));
    }
    if !review.separated.is_empty() {
        warnings.push(format!(
            "These machines separated from {name:?} and still read its earlier snapshots: {:?}.",
            review.separated
        ));
    }
    warnings
}

fn show(args: &Args, choices: &[Choice], output: Output) {
    let all = || choices.iter().flat_map(|choice| choice.chosen.iter().map(move |snapshot| (choice, snapshot)));
    let count = all().count();
    let warnings: Vec<String> = choices.iter().flat_map(|it| warnings(args, it)).collect();
    let item = |(Choice { client, names, .. }, snapshot): (&Choice, &SnapshotRecord)| Item {
        record: RecordInfo::new(snapshot, names),
        client: client.client.to_string(),
        client_name: client.name.clone(),
    };
    let snapshots = all().map(item).collect();
    output.result_with_advice(Report { acted: args.yes, now: args.now, warnings: warnings.clone(), snapshots }, || {
        let warnings: String = warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
        if count == 0 {
            let is_final = choices.iter().all(|it| comparisons::warning(&it.review).is_none());
            let next = if args.expired && args.now && is_final { NOTHING_EXPIRED } else { "" };
            return format!("{warnings}There is nothing left to forget.{next}");
        }
        let mut rows = vec![["ID", "TIME", "ADDED", "CLIENT"].map(String::from).to_vec()];
        rows.extend(all().take(LISTED_MAX).map(|(Choice { client, .. }, it)| {
            let name = if it.commit.complete { client.name.clone() } else { format!("{} (partial)", client.name) };
            vec![it.id.short(), human::time(it.taken_at()), human::bytes(it.commit.bytes_stored), name]
        }));
        let labels: Vec<String> = all().take(LISTED_MAX).map(|(choice, it)| choice.names.label(it)).collect();
        add_job_column(&mut rows, 4, &labels);
        let more = if count > LISTED_MAX { format!("and {} more\n", count - LISTED_MAX) } else { String::new() };
        let counted = human::counted(count as u64, "snapshot");
        let end = match (args.yes, args.now) {
            (false, false) => format!("This would forget {counted}. Nothing was changed. Add --yes to do it."),
            (false, true) => format!(
                "This would forget {counted}, without the seven days to undelete. Nothing was changed. Add --yes to \
                 do it."
            ),
            (true, false) => format!(
                "Forgot {counted}. `nuthatch snapshot undelete` works for seven days; after that, `nuthatch storage \
                 prune` frees the space."
            ),
            (true, true) => format!("Forgot {counted}. The next `nuthatch storage prune` frees the space."),
        };
        let secret = if args.snapshots.is_empty() {
            ""
        } else {
            "\nForgetting alone does not erase a secret: see \"Erasing a secret\" in docs/retention.md."
        };
        format!("{}{more}\n{warnings}{end}{secret}", human::columns(&rows, &[2]))
    });
}
