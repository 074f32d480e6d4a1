//! The `snapshot retention` command, which lists every snapshot of a client with the reason why it stays or goes.

use std::collections::BTreeMap;

use control::snapshots::{JobNames, RetentionState, has_named_job};
use node_host::human;
use node_session::{
    error::{CliError, Exit},
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    replicated::{Disposition, Forgotten},
    wire::{ReviewedSnapshot, SnapshotReview},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    accept_imports::AcceptArgs,
    describe::{RecordInfo, forgotten_text},
    release_holds,
    review::{ClientArgs, client_status},
};

/// Show which snapshots the retention policy keeps, and why.
///
/// With FIELD=VALUE, it shows what would happen if the policy had those values. Nothing is changed, except by
/// `--yes`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch snapshot retention laptop
  nuthatch snapshot retention laptop keep_daily=7 keep_monthly=12
  nuthatch snapshot retention laptop --accept-imports

A snapshot's state is keep, expire, expired or forgotten. Its `job` is null if
the policy no longer has that job."))]
pub struct Args {
    /// The client, and then any keep_* fields or time_zone. Default: the client on this machine.
    #[arg(value_name = "CLIENT|FIELD=VALUE")]
    words: Vec<String>,
    /// The earlier spelling of `nuthatch snapshot release-holds`.
    #[arg(long, hide = true, group = "decision")]
    release_holds: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    whose: ClientArgs,
}

impl From<release_holds::Args> for Args {
    fn from(release_holds::Args { name, yes, whose }: release_holds::Args) -> Self {
        Self {
            words: Vec::from_iter(name),
            release_holds: true,
            accept: AcceptArgs { accept_imports: false, yes },
            whose,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Report {
    client: String,
    name: String,
    rules: Vec<String>,
    hold: Option<String>,
    kept: u64,
    expiring: u64,
    snapshots: Vec<Item>,
}

#[derive(Serialize, JsonSchema)]
struct Item {
    #[serde(flatten)]
    record: RecordInfo,
    lineage: String,
    repository: String,
    state: &'static str,
    reasons: Vec<String>,
    grace_ends_ms: Option<u64>,
}

/// Runs `snapshot retention`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let mut names = args.words.iter().filter(|word| !word.contains('=')).chain(&args.whose.client);
    let (name, None) = (names.next(), names.next()) else {
        return Err(CliError::usage("name one client, and write each field as FIELD=VALUE"));
    };
    let fields = args.words.iter().filter_map(|word| word.split_once('='));
    let overrides: Vec<_> = fields
        .map(|(field, value)| (control::policy::Field::stored_name(field).to_owned(), value.to_owned()))
        .collect();
    let is_trial = !overrides.is_empty();
    if is_trial && args.release_holds {
        return Err(CliError::usage("holds are released under the current policy, so give no FIELD=VALUE"));
    }
    let (client, names, (mut review, closing)) = OperatorSession::with(&args.whose.home, async |session| {
        let status = client_status(session, name.map(String::as_str), &args.whose.data).await?;
        let names = JobNames::of_client(&status);
        let client = status.enrollment;
        let review = if args.release_holds {
            release_holds::review(session, client.client, args.accept.yes).await?
        } else {
            args.accept.review(session, client.client, overrides).await?
        };
        Ok((client, names, review))
    })
    .await?;
    review.snapshots.items.retain(|it| !it.disposition.is_some_and(|disposition| disposition.is_purged()));
    let all = &review.snapshots.items;
    let count =
        |states: &[RetentionState]| all.iter().filter(|it| states.contains(&RetentionState::of(it))).count() as u64;
    let kept = count(&[RetentionState::Keep]);
    let expiring = count(&[RetentionState::Expire, RetentionState::Expired]);
    let report = Report {
        client: client.client.to_string(),
        name: client.name.clone(),
        rules: review.rules.clone(),
        hold: review.hold.clone(),
        kept,
        expiring,
        snapshots: all.iter().map(|snapshot| item(snapshot, &names)).collect(),
    };
    output.result_with_advice(report, || {
        let rules = match (&review.rules[..], is_trial) {
            ([], _) => format!("No retention is set for {:?}, so nothing expires.", client.name),
            (rules, false) => format!("Retention of {:?}: {}", client.name, rules.join(" ")),
            (rules, true) => format!("If the retention of {:?} were: {}", client.name, rules.join(" ")),
        };
        let hold =
            review.hold.as_ref().map(|hold| format!("\nNothing expires at present: {hold}.")).unwrap_or_default();
        let closing = closing + &release_holds::hint(&review, client.client).unwrap_or_default();
        let kept = human::counted(kept, "snapshot");
        let expiring = human::count(expiring);
        format!(
            "{rules}{hold}\n{}\nRetention keeps {kept}, and lets {expiring} expire. {closing}",
            tables(&review, &names)
        )
    });
    Ok(Exit::Success)
}

fn forgotten(snapshot: &ReviewedSnapshot) -> Option<&Forgotten> {
    snapshot.disposition.as_ref().and_then(Disposition::forgotten)
}

fn item(snapshot: &ReviewedSnapshot, names: &JobNames) -> Item {
    let record = &snapshot.record;
    Item {
        record: RecordInfo::new(record, names),
        lineage: record.commit.series.to_string(),
        repository: record.repository.to_string(),
        state: RetentionState::of(snapshot).name(),
        reasons: snapshot.keep.clone().unwrap_or_default(),
        grace_ends_ms: forgotten(snapshot).map(|it| it.grace_ends().0),
    }
}

/// One table for each set of source paths in each storage, because the rules apply to each by itself.
fn tables(review: &SnapshotReview, names: &JobNames) -> String {
    let mut by_series: BTreeMap<_, Vec<&ReviewedSnapshot>> = BTreeMap::new();
    for snapshot in &review.snapshots.items {
        by_series.entry((snapshot.record.repository, snapshot.record.commit.series)).or_default().push(snapshot);
    }
    let mut by_series: Vec<Vec<&ReviewedSnapshot>> = by_series.into_values().collect();
    for imports in by_series.iter_mut().filter(|it| it[0].record.imported().is_some()) {
        imports.sort_by_key(|it| it.record.taken_at());
    }
    by_series.sort_by_key(|snapshots| snapshots.last().map(|last| last.record.taken_at()));
    let records = || review.snapshots.items.iter().map(|it| &it.record);
    let has_jobs = has_named_job(records());
    let mut text = String::new();
    for (number, snapshots) in (1..).zip(&by_series) {
        let mut rows = vec![["ID", "TIME", "ADDED", "STATE", "REASON"].map(String::from).to_vec()];
        rows.extend(snapshots.iter().map(|it| row(it)));
        let kind = if snapshots[0].record.imported().is_some() { " (imported)" } else { "" };
        let job = if has_jobs { format!(", job {}", names.label(&snapshots[0].record)) } else { String::new() };
        let head = format!("Set of paths {number} of {}{job}{kind}:\n", by_series.len());
        let head = if by_series.len() > 1 || has_jobs { head } else { String::new() };
        text += &format!("\n{head}{}", human::columns(&rows, &[2]));
    }
    if by_series.len() > 1 {
        text += "\nThe rules apply to each set of source paths by itself. Snapshots of paths that are no longer \
                 backed up do not age. Keep them while you need those files: they may be the only copy.\n";
    }
    if records().any(|record| names.name(record).is_none()) {
        text += &format!("\n{}\n", node_session::render::jobs::UNNAMED);
    }
    text
}

fn row(snapshot: &ReviewedSnapshot) -> Vec<String> {
    let record = &snapshot.record;
    let reason = match (snapshot.keep.as_deref().unwrap_or_default(), forgotten(snapshot)) {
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
