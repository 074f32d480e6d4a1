//! The `client runs` command, and the words for a run that it shares with the machine's page.

use control::{run_history, run_outcome::RunOutcome, snapshots::JobNames};
use node_host::human;
use node_session::{
    error::CliError,
    lookup::clients,
    options::args::HomeArgs,
    render::{cause::CauseText, jobs},
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::wire::ListedRun;
use schemars::JsonSchema;
use serde::Serialize;

/// List a machine's recent backups with their duration, size and outcome.
///
/// The list has the last 32 failures, and a week or more of other backups. Error messages name files, so they stay on
/// the machine; `order diagnose --run` fetches them.
#[derive(Debug, clap::Args)]
#[command(alias = "history", after_long_help = json_help::with_keys::<ClientRunsReport>("\
Example:
  nuthatch client runs laptop"))]
pub struct ClientRunsArgs {
    /// The client's name or id prefix.
    #[arg(value_name = "CLIENT")]
    client: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClientRunsReport {
    name: String,
    client: String,
    /// Always true. Scripts may read it.
    has_failures: bool,
    /// Newest first.
    runs: Vec<ClientRunJson>,
}

#[derive(Serialize, JsonSchema)]
struct ClientRunJson {
    /// Null if only the snapshot is known.
    run: Option<u64>,
    job: String,
    started_ms: u64,
    /// The number of runs that failed in a row for one cause. The other keys describe the last of them.
    count: u32,
    first_started_ms: u64,
    duration_ms: Option<u64>,
    outcome: &'static str,
    why: Option<CauseText>,
    files: Option<u64>,
    problems: Option<u64>,
    bytes: Option<u64>,
    bytes_stored: Option<u64>,
    snapshot: Option<String>,
}

impl ClientRunJson {
    fn new(listed: &ListedRun, names: &JobNames) -> Self {
        let record = &listed.record;
        let reported = listed.number.map(|_| record.run);
        Self {
            run: listed.number,
            job: names.label_of(record.key.job),
            started_ms: record.run.at.0,
            count: record.count,
            first_started_ms: record.key.started.0,
            duration_ms: record.duration_ms,
            outcome: outcome_name(listed),
            why: record.run.failed.map(CauseText),
            files: reported.map(|run| run.files),
            problems: reported.map(|run| run.problems),
            bytes: record.bytes,
            bytes_stored: record.bytes_stored,
            snapshot: listed.snapshot.map(|id| id.to_string()),
        }
    }
}

/// The outcome in one word. It is `stored` if only the snapshot is known.
pub fn outcome_name(listed: &ListedRun) -> &'static str {
    run_history::outcome(listed).map_or("stored", RunOutcome::name)
}

/// The reason why a run was not complete, and how often it was repeated.
pub fn explain_outcome(listed: &ListedRun) -> Option<String> {
    let record = &listed.record;
    let repeats = (record.count > 1)
        .then(|| format!("{} times since {}", human::count(record.count.into()), human::time(record.key.started)));
    let reason = match run_history::outcome(listed)? {
        RunOutcome::Failed(cause) => CauseText(cause).to_string(),
        RunOutcome::Incomplete => human::counted(record.run.problems, "error"),
        RunOutcome::Empty => "it found no files".into(),
        RunOutcome::Complete | RunOutcome::Interrupted => return repeats,
    };
    Some(match repeats {
        Some(repeats) => format!("{reason} ({repeats})"),
        None => reason,
    })
}

/// Whether a run had errors whose messages its machine can send. Only a release that keeps them reports a duration.
pub fn has_error_messages(listed: &ListedRun) -> bool {
    let has_errors = matches!(run_history::outcome(listed), Some(RunOutcome::Failed(_) | RunOutcome::Incomplete));
    has_errors && listed.record.duration_ms.is_some()
}

/// Runs `client runs`.
pub(super) async fn run(args: ClientRunsArgs, output: CommandOutput) -> Result<(), CliError> {
    let (client, runs) = OperatorSession::with(&args.home, async |session| {
        let client = clients::find(session, &args.client).await?;
        let history = session.operator.runs(client.enrollment.client).await?;
        Ok((client, history))
    })
    .await?;

    let names = JobNames::of_client(&client);
    let id = client.enrollment.client;
    let report = ClientRunsReport {
        name: client.enrollment.name.clone(),
        client: id.to_string(),
        has_failures: true,
        runs: runs.iter().map(|listed| ClientRunJson::new(listed, &names)).collect(),
    };
    output.result(report, || runs_table(&runs, &names));

    let with_messages = runs.iter().find(|listed| has_error_messages(listed)).and_then(|listed| listed.number);
    if let Some(number) = with_messages
        && !client.revoked
    {
        // A name may need quoting, or be ambiguous.
        let is_plain = args.client.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
        let machine = if is_plain { args.client } else { id.short() };
        output.note(&format!("For a run's error messages: `nuthatch order diagnose client:{machine} --run {number}`"));
    }
    Ok(())
}

fn runs_table(runs: &[ListedRun], names: &JobNames) -> String {
    if runs.is_empty() {
        return "No backup of this machine is known yet.".into();
    }
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".into());
    let mut rows = vec![["RUN", "STARTED", "DURATION", "SIZE", "ADDED", "OUTCOME"].map(String::from).to_vec()];
    for listed in runs {
        let record = &listed.record;
        let reason = explain_outcome(listed).map(|reason| format!(": {reason}")).unwrap_or_default();
        rows.push(vec![
            or_dash(listed.number.map(|number| number.to_string())),
            human::time(record.run.at),
            or_dash(record.duration_ms.map(human::span)),
            or_dash(record.bytes.map(human::bytes)),
            or_dash(record.bytes_stored.map(human::bytes)),
            format!("{}{reason}", outcome_name(listed)),
        ]);
    }
    let labels: Vec<String> = runs.iter().map(|listed| names.label_of(listed.record.key.job)).collect();
    let added_columns = jobs::add_job_column(&mut rows, 2, &labels);
    human::columns(&rows, &[0, 2 + added_columns, 3 + added_columns, 4 + added_columns])
}
