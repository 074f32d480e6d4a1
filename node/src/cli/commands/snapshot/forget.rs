//! The `snapshot forget` command.

use std::{collections::BTreeSet, time::Duration};

use clap::ArgGroup;
use control::snapshots::is_of_job;
use node_admin::client::{
    comparisons,
    forget::{ForgetPlan, ForgetRequest},
    leavers::RevokedMachines,
};
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::clients,
    options::value_parsers::job_name,
    render::jobs::{UNNAMED_JOB_NOTE, add_job_column},
    selection::unknown_job,
    session::OperatorSession,
    settings::units,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{job::JobName, replicated::SnapshotRecord, wire::ReviewedSnapshot};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    describe::RecordInfo,
    review::{SnapshotOwnerArgs, client_status},
};

/// Snapshots that the preview lists. The rest are counted.
const LISTED_MAX: usize = 50;
/// The next steps for an admin who needs space today, if no snapshot has expired.
const NOTHING_EXPIRED: &str = "\nTo free space, use --forgotten instead of --expired for snapshots that were forgotten \
    by hand, tighten the retention policy, or forget snapshots by their ids.";

/// Forget snapshots, so that a prune can free their space.
///
/// A forgotten snapshot is hidden at once, and can be undeleted for seven days. After that, `nuthatch storage prune`
/// deletes the data that no other snapshot needs. This command needs the key of an admin or of the machine's owner; a
/// machine's own key cannot forget anything. Without --yes, it only shows what would be forgotten.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("which").args(["snapshots", "expired", "forgotten", "all", "revoked_for"])))]
#[command(group(ArgGroup::new("any").required(true).multiple(true).args(["snapshots", "expired", "forgotten", "all", "revoked_for", "job"])))]
#[command(after_long_help = json_help::with_keys::<SnapshotForgetReport>("\
Examples:
  nuthatch snapshot forget --client laptop 3fa9 77c0 --yes
  nuthatch snapshot forget --client old-laptop --all --yes
  nuthatch snapshot forget --client nas --job old-db --yes
  nuthatch snapshot forget --revoked-for 90d --yes
To free space today, at the cost of the seven days to undelete:
  nuthatch snapshot forget --client laptop --expired --now --yes
  nuthatch storage prune --now"))]
pub struct SnapshotForgetArgs {
    /// The snapshots, each by an id prefix. The partial snapshots of the same backup are forgotten with each.
    #[arg(value_name = "SNAPSHOT")]
    snapshots: Vec<String>,
    /// Select all snapshots that the retention policy does not keep.
    #[arg(long)]
    expired: bool,
    /// Select the forgotten snapshots and those that are still expired, to end their seven-day grace period.
    #[arg(long, requires = "now")]
    forgotten: bool,
    /// Select all snapshots of the client that are not pinned.
    #[arg(long)]
    all: bool,
    /// Select all unpinned snapshots of every client that was permanently revoked at least this long ago. A client whose
    /// policy has a longer, fixed `keep_within` is left out until that time has passed.
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration, conflicts_with_all = ["client", "all_clients", "job"])]
    revoked_for: Option<Duration>,
    /// Select the snapshots of this job, which may have been removed from the policy. With another selection, limit
    /// that to the job.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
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
    whose: SnapshotOwnerArgs,
}

impl SnapshotForgetArgs {
    /// Whether all snapshots of the client, or of its job, are selected.
    fn selects_all(&self) -> bool {
        self.all || (self.snapshots.is_empty() && !self.expired && !self.forgotten)
    }

    fn request(&self) -> ForgetRequest<'_> {
        ForgetRequest {
            id_prefixes: &self.snapshots,
            all: self.selects_all(),
            expired: self.expired,
            forgotten: self.forgotten,
            job: self.job.as_ref(),
            skips_grace: self.now,
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct SnapshotForgetReport {
    acted: bool,
    now: bool,
    warnings: Vec<String>,
    snapshots: Vec<SnapshotForgetItem>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotForgetItem {
    #[serde(flatten)]
    record: RecordInfo,
    client: String,
    client_name: String,
}

/// Runs `snapshot forget`.
pub async fn run(args: SnapshotForgetArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let (choices, warnings) = OperatorSession::with(&args.whose.home, async |session| {
        let mut warnings = Vec::new();
        let clients = if let Some(age) = args.revoked_for {
            let leavers = RevokedMachines::find(session, age).await?;
            warnings = leavers.warnings;
            leavers.due
        } else if args.all_clients {
            session.operator.clients().await?
        } else if args.selects_all()
            && let Some(name) = &args.whose.client
        {
            vec![clients::find_unambiguous(&session.operator.clients().await?, name)?.clone()]
        } else {
            vec![client_status(session, args.whose.client.as_deref(), &args.whose.data).await?]
        };
        let mut choices = Vec::new();
        for status in clients {
            choices.push(ForgetPlan::fetch(session, status, &args.request()).await?);
        }
        require_job(&args, &choices)?;
        if args.expired && choices.iter().all(|choice| choice.review.rules.is_empty()) {
            return Err(CliError::invalid("no retention is set, so no snapshot has expired").hint(format!(
                "Set one with {}, or name the snapshots to forget.",
                command!("nuthatch policy set cluster --preset retention")
            )));
        }
        if args.yes {
            // A nightly run must not sign a statement each time for a client that has only pinned snapshots left.
            for choice in choices.iter().filter(|choice| args.revoked_for.is_none() || !choice.chosen.is_empty()) {
                choice.apply(session, &args.request()).await?;
            }
        }
        Ok((choices, warnings))
    })
    .await?;
    print_result(&args, &choices, warnings, output);
    Ok(CommandExit::Success)
}

/// Refuses a job of which no client has a snapshot.
fn require_job(args: &SnapshotForgetArgs, choices: &[ForgetPlan]) -> Result<(), CliError> {
    let Some(job) = &args.job else { return Ok(()) };
    let mut existing = BTreeSet::new();
    let mut has_unnamed = false;
    for ForgetPlan { job_names: names, review, .. } in choices {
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
    let note = if has_unnamed { UNNAMED_JOB_NOTE } else { "" };
    Err(unknown_job(job, &existing, note))
}

fn print_result(args: &SnapshotForgetArgs, choices: &[ForgetPlan], mut warnings: Vec<String>, output: CommandOutput) {
    let mut chosen = Vec::new();
    for choice in choices {
        chosen.extend(choice.chosen.iter().map(|snapshot| (choice, snapshot)));
        warnings.extend(choice.warnings(&args.request()));
    }

    let warning_lines: String = warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
    let snapshots = chosen.iter().map(|(choice, snapshot)| json_item(choice, snapshot)).collect();
    output.result_with_advice(SnapshotForgetReport { acted: args.yes, now: args.now, warnings, snapshots }, || {
        if chosen.is_empty() {
            format!("{warning_lines}{}", nothing_to_forget(args, choices))
        } else {
            format!("{}\n{warning_lines}{}", table(&chosen), conclusion(args, chosen.len()))
        }
    });
}

fn json_item(choice: &ForgetPlan, snapshot: &SnapshotRecord) -> SnapshotForgetItem {
    SnapshotForgetItem {
        record: RecordInfo::new(snapshot, &choice.job_names),
        client: choice.client.client.to_string(),
        client_name: choice.client.name.clone(),
    }
}

fn nothing_to_forget(args: &SnapshotForgetArgs, choices: &[ForgetPlan]) -> String {
    let is_final = choices.iter().all(|choice| comparisons::uncompared_warning(&choice.review).is_none());
    let next = if args.expired && args.now && is_final { NOTHING_EXPIRED } else { "" };
    format!("There is nothing left to forget.{next}")
}

fn table(chosen: &[(&ForgetPlan, &SnapshotRecord)]) -> String {
    let mut rows = vec![["ID", "TIME", "ADDED", "CLIENT"].map(String::from).to_vec()];
    let mut job_labels = Vec::new();
    for (choice, snapshot) in chosen.iter().take(LISTED_MAX) {
        let mark = if snapshot.commit.complete { "" } else { " (partial)" };
        rows.push(vec![
            snapshot.id.short(),
            human::time(snapshot.taken_at()),
            human::bytes(snapshot.commit.bytes_stored),
            format!("{}{mark}", choice.client.name),
        ]);
        job_labels.push(choice.job_names.label(snapshot));
    }
    add_job_column(&mut rows, 4, &job_labels);

    let mut table = human::columns(&rows, &[2]);
    if chosen.len() > LISTED_MAX {
        table += &format!("and {} more\n", chosen.len() - LISTED_MAX);
    }
    table
}

/// Says what has happened or would happen, and when the space becomes free.
fn conclusion(args: &SnapshotForgetArgs, count: usize) -> String {
    let counted = human::counted(count as u64, "snapshot");
    let mut text = match (args.yes, args.now) {
        (false, false) => format!("This would forget {counted}. Nothing was changed. Add --yes to do it."),
        (false, true) => format!(
            "This would forget {counted}, without the seven days to undelete. Nothing was changed. Add --yes to do it."
        ),
        (true, false) => format!(
            "Forgot {counted}. {snapshot_undelete} works for seven days; after that, {storage_prune} frees the space.",
            snapshot_undelete = command!("nuthatch snapshot undelete"),
            storage_prune = command!("nuthatch storage prune")
        ),
        (true, true) => format!("Forgot {counted}. The next {} frees the space.", command!("nuthatch storage prune")),
    };
    if !args.snapshots.is_empty() {
        text += "\nForgetting alone does not erase a secret: see docs/safety/erasing.md.";
    }
    text
}
