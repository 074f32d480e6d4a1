//! The `snapshot retention` command, which lists every snapshot of a client with the reason why it stays or goes.

use std::collections::BTreeMap;

use control::snapshots::{JobNames, RetentionState, has_named_job};
use node_host::human;
use node_session::{
    error::{CliError, CommandExit},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    replicated::{Disposition, Forgotten},
    wire::{ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    accept_imports::AcceptImportsArgs,
    describe::{RecordInfo, forgotten_text},
    release_holds,
    review::{SnapshotOwnerArgs, client_status},
};

/// Show which snapshots the retention policy keeps, and why.
///
/// With FIELD=VALUE, it shows what would happen if the policy had those values. Nothing is changed, except by
/// `--yes`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SnapshotRetentionReport>("\
Examples:
  nuthatch snapshot retention laptop
  nuthatch snapshot retention laptop keep_daily=7 keep_monthly=12
  nuthatch snapshot retention laptop --accept-imports

A snapshot's state is keep, expire, expired or forgotten. Its `job` is null if
the policy no longer has that job."))]
pub struct SnapshotRetentionArgs {
    /// The client, and then any keep_* fields or time_zone. Default: the client on this machine.
    #[arg(value_name = "CLIENT|FIELD=VALUE")]
    words: Vec<String>,
    /// Whether the command is `snapshot release-holds`.
    #[arg(skip)]
    release_holds: bool,
    /// The snapshot whose series `snapshot release-holds` is limited to.
    #[arg(skip)]
    released_snapshot: Option<String>,
    #[command(flatten)]
    accept: AcceptImportsArgs,
    #[command(flatten)]
    whose: SnapshotOwnerArgs,
}

impl SnapshotRetentionArgs {
    /// The client that a word or --client names.
    fn client_name(&self) -> Result<Option<&str>, CliError> {
        let mut names = self.words.iter().filter(|word| !word.contains('=')).chain(&self.whose.client);
        let name = names.next();
        if names.next().is_some() {
            return Err(CliError::usage("name one client, and write each field as FIELD=VALUE"));
        }
        Ok(name.map(String::as_str))
    }

    /// The `FIELD=VALUE` words, with the stored names of the fields.
    fn overrides(&self) -> Vec<(String, String)> {
        let mut overrides = Vec::new();
        for word in &self.words {
            if let Some((field, value)) = word.split_once('=') {
                overrides.push((control::policy::PolicyField::stored_name(field).to_owned(), value.to_owned()));
            }
        }
        overrides
    }
}

impl From<release_holds::ReleaseHoldsArgs> for SnapshotRetentionArgs {
    fn from(release_holds::ReleaseHoldsArgs { name, snapshot, yes, whose }: release_holds::ReleaseHoldsArgs) -> Self {
        Self {
            words: Vec::from_iter(name),
            release_holds: true,
            released_snapshot: snapshot,
            accept: AcceptImportsArgs { accept_imports: false, yes },
            whose,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SnapshotRetentionReport {
    client: String,
    name: String,
    rules: Vec<String>,
    hold: Option<String>,
    kept: u64,
    expiring: u64,
    snapshots: Vec<SnapshotRetentionItem>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotRetentionItem {
    #[serde(flatten)]
    record: RecordInfo,
    lineage: String,
    repository: String,
    state: &'static str,
    reasons: Vec<String>,
    grace_ends_ms: Option<u64>,
}

/// Runs `snapshot retention`.
pub async fn run(args: SnapshotRetentionArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let name = args.client_name()?;
    let overrides = args.overrides();
    let is_trial = !overrides.is_empty();
    if is_trial && args.release_holds {
        return Err(CliError::usage("holds are released under the current policy, so give no FIELD=VALUE"));
    }

    let (client, names, mut review, closing) = OperatorSession::with(&args.whose.home, async |session| {
        let status = client_status(session, name, &args.whose.data).await?;
        let names = JobNames::of_client(&status);
        let client = status.enrollment;
        let (review, closing) = if args.release_holds {
            let snapshot = args.released_snapshot.as_deref();
            release_holds::review(session, client.client, &names, snapshot, args.accept.yes).await?
        } else {
            args.accept.review(session, client.client, overrides).await?
        };
        Ok((client, names, review, closing))
    })
    .await?;

    review.snapshots.items.retain(|snapshot| !snapshot.disposition.is_some_and(|disposition| disposition.is_purged()));
    let all = &review.snapshots.items;
    let count = |states: &[RetentionState]| {
        all.iter().filter(|snapshot| states.contains(&RetentionState::of(snapshot))).count() as u64
    };
    let kept = count(&[RetentionState::Keep]);
    let expiring = count(&[RetentionState::Expire, RetentionState::Expired]);
    let report = SnapshotRetentionReport {
        client: client.client.to_string(),
        name: client.name.clone(),
        rules: review.rules.clone(),
        hold: review.hold.clone(),
        kept,
        expiring,
        snapshots: all.iter().map(|snapshot| json_item(snapshot, &names)).collect(),
    };
    output.result_with_advice(report, || {
        let heading = heading(&review, &client.name, is_trial);
        let closing = closing + &release_holds::hints(&review, client.client);
        let kept = human::counted(kept, "snapshot");
        let expiring = human::count(expiring);
        format!("{heading}\n{}\nRetention keeps {kept}, and lets {expiring} expire. {closing}", tables(&review, &names))
    });
    Ok(CommandExit::Success)
}

/// States the rules, and the hold that suspends them.
fn heading(review: &SnapshotReview, client_name: &str, is_trial: bool) -> String {
    let rules = review.rules.join(" ");
    let mut heading = if review.rules.is_empty() {
        format!("No retention is set for {client_name:?}, so nothing expires.")
    } else if is_trial {
        format!("If the retention of {client_name:?} were: {rules}")
    } else {
        format!("Retention of {client_name:?}: {rules}")
    };
    if let Some(hold) = &review.hold {
        heading += &format!("\nNothing expires at present: {hold}.");
    }
    heading
}

fn forgotten_details(snapshot: &ReviewedSnapshot) -> Option<&Forgotten> {
    snapshot.disposition.as_ref().and_then(Disposition::forgotten)
}

fn json_item(snapshot: &ReviewedSnapshot, names: &JobNames) -> SnapshotRetentionItem {
    let record = &snapshot.record;
    SnapshotRetentionItem {
        record: RecordInfo::new(record, names),
        lineage: record.commit.series.to_string(),
        repository: record.repository.to_string(),
        state: RetentionState::of(snapshot).name(),
        reasons: snapshot.keep.clone().unwrap_or_default(),
        grace_ends_ms: forgotten_details(snapshot).map(|details| details.grace_ends().0),
    }
}

/// One table for each set of source paths in each storage, because the rules apply to each by itself.
fn tables(review: &SnapshotReview, names: &JobNames) -> String {
    let by_series = group_by_series(review);
    let records = || review.snapshots.items.iter().map(|snapshot| &snapshot.record);
    let has_jobs = has_named_job(records());
    let mut text = String::new();
    for (number, snapshots) in (1..).zip(&by_series) {
        text += "\n";
        if by_series.len() > 1 || has_jobs {
            let first = &snapshots[0].record;
            let job = if has_jobs { format!(", job {}", names.label(first)) } else { String::new() };
            let kind = if first.original_time().is_some() && first.replaces().is_none() { " (imported)" } else { "" };
            text += &format!("Set of paths {number} of {}{job}{kind}:\n", by_series.len());
        }
        let mut rows = vec![["ID", "TIME", "ADDED", "STATE", "REASON"].map(String::from).to_vec()];
        rows.extend(snapshots.iter().map(|snapshot| row(snapshot)));
        text += &human::columns(&rows, &[2]);
    }
    if by_series.len() > 1 {
        text += "\nThe rules apply to each set of source paths by itself. Snapshots of paths that are no longer \
                 backed up do not age. Keep them while you need those files: they may be the only copy.\n";
    }
    if records().any(|record| names.name(record).is_none()) {
        text += &format!("\n{}\n", node_session::render::jobs::UNNAMED_JOB_NOTE);
    }
    text
}

/// Groups the snapshots by storage and series. The series with the newest snapshot comes last.
fn group_by_series(review: &SnapshotReview) -> Vec<Vec<&ReviewedSnapshot>> {
    let mut by_series: BTreeMap<_, Vec<&ReviewedSnapshot>> = BTreeMap::new();
    for snapshot in &review.snapshots.items {
        let series = (snapshot.record.repository, snapshot.record.commit.series);
        by_series.entry(series).or_default().push(snapshot);
    }

    let mut groups: Vec<Vec<&ReviewedSnapshot>> = by_series.into_values().collect();
    for snapshots in &mut groups {
        // Imports and replacements may have been committed in any order.
        if snapshots.iter().any(|snapshot| snapshot.record.original_time().is_some()) {
            snapshots.sort_by_key(|snapshot| snapshot.record.taken_at());
        }
    }
    groups.sort_by_key(|snapshots| snapshots.last().map(|last| last.record.taken_at()));
    groups
}

fn row(snapshot: &ReviewedSnapshot) -> Vec<String> {
    let record = &snapshot.record;
    let reason = match (snapshot.keep.as_deref().unwrap_or_default(), forgotten_details(snapshot)) {
        ([], Some(forgotten)) => forgotten_text(forgotten),
        ([], None) if !record.commit.complete => "partial, and a complete snapshot follows it".into(),
        ([], None) => "no rule keeps it".into(),
        (reasons, _) => reasons.join(", "),
    };
    vec![
        record.id.short(),
        human::time(record.taken_at()),
        human::bytes(record.commit.bytes_stored),
        RetentionState::of(snapshot).name().into(),
        reason,
    ]
}
