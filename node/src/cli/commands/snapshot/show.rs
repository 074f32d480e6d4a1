//! The `snapshot show` command.

use control::snapshots::SnapshotRef;
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, CommandExit},
    reader::{ReadArgs, ReaderSession},
    render::run_result::FileError,
    terminal::{json_help, output::CommandOutput},
};
use protocol::replicated::SnapshotRecord;
use repo::Snapshot;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    additions::{GrowthInfo, SnapshotGrowth},
    describe::{DetailedStats, SnapshotInfo, contents_text, escaped_path},
    readings::{self, ReadingInfo},
};

/// Show the details of a snapshot.
///
/// They include the largest additions since the previous snapshot of the same sources, each with the pattern that would
/// exclude it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SnapshotShowReport>("\
Examples:
  nuthatch snapshot show latest
  nuthatch snapshot show 3fa9"))]
pub struct SnapshotShowArgs {
    /// The snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "SNAPSHOT")]
    snapshot: SnapshotRef,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotShowReport {
    #[serde(flatten)]
    info: SnapshotInfo,
    #[serde(flatten)]
    stats: DetailedStats,
    sequence: u64,
    previous: Option<String>,
    excludes: Vec<String>,
    program: String,
    read: Vec<ReadingInfo>,
    cloud_only: u64,
    files_with_streams: u64,
    problem_list: Vec<FileError>,
    started_ms: u64,
    finished_ms: u64,
    added: Option<GrowthInfo>,
}

/// Runs `snapshot show`.
pub async fn run(args: SnapshotShowArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = args.read.open(output).await?;
    let done = Box::pin(show(&session, args, output)).await;
    session.close(done).await
}

async fn show(session: &ReaderSession, args: SnapshotShowArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let record = session.resolve(&args.snapshot.into(), &[]).await?;
    let snapshot = session.catalog.lock_reader().await?.show(&record).await?;
    let growth = Box::pin(SnapshotGrowth::find(session, &record, &snapshot)).await.unwrap_or_else(|error| {
        output.note(&format!("Note: cannot compare with the previous snapshot: {}", CliError::from(error).message));
        None
    });

    let Snapshot { manifest, commit, .. } = &snapshot;
    let report = SnapshotShowReport {
        info: SnapshotInfo::new(&record, Ok(&snapshot)),
        stats: DetailedStats::new(&manifest.stats),
        sequence: commit.sequence,
        previous: commit.previous.map(|previous| previous.to_string()),
        excludes: manifest.excludes.clone(),
        program: manifest.program.clone(),
        read: readings::json(&readings::of_manifest(manifest, snapshot.is_foreign())),
        cloud_only: manifest.not_stored().cloud_only,
        files_with_streams: manifest.not_stored().with_streams,
        problem_list: FileError::list(&manifest.problems),
        started_ms: manifest.started.0,
        finished_ms: manifest.finished.0,
        added: growth.as_ref().map(SnapshotGrowth::json),
    };
    output.result(report, || details_text(&record, &snapshot, growth.as_ref(), args.read.is_through_agent()));
    Ok(CommandExit::Success)
}

fn details_text(
    record: &SnapshotRecord,
    snapshot: &Snapshot,
    growth: Option<&SnapshotGrowth>,
    is_excerpt: bool,
) -> String {
    let mut facts = origin_facts(record, snapshot);
    // The readings and statistics describe the whole machine, so a user's part of a snapshot has none.
    if !is_excerpt {
        facts.extend(content_facts(snapshot));
    }
    if let Some(growth) = growth {
        facts.push(("Added", growth.summary()));
    }
    facts.extend(history_facts(snapshot));
    facts.extend(optional_facts(record, snapshot));

    let rows: Vec<Vec<String>> = facts.into_iter().map(|(label, value)| vec![label.into(), value]).collect();
    let facts = human::columns(&rows, &[]);
    match growth.and_then(SnapshotGrowth::table) {
        Some(table) => format!("{facts}\n{table}"),
        None => facts,
    }
}

/// A label and its value. The label is empty if the value continues a list.
type LabelledFact = (&'static str, String);

fn origin_facts(record: &SnapshotRecord, snapshot: &Snapshot) -> Vec<LabelledFact> {
    let manifest = &snapshot.manifest;
    let mut facts = vec![("Snapshot", snapshot.id.to_string())];
    if !manifest.description.is_empty() {
        facts.push(("Description", manifest.description.clone()));
    }
    facts.push(("Time", time_text(record, snapshot)));
    facts.push(("Machine", manifest.host.clone()));
    if let Some(job) = actors_client::snapshots::job_of(snapshot)
        && !job.is_main()
    {
        facts.push(("Job", job.to_string()));
    }
    for (index, path) in manifest.paths.iter().enumerate() {
        let label = if index == 0 { "Paths" } else { "" };
        facts.push((label, escaped_path(path)));
    }
    facts
}

fn time_text(record: &SnapshotRecord, snapshot: &Snapshot) -> String {
    let manifest = &snapshot.manifest;
    if manifest.original.is_some() {
        format!("{}, rewritten at {}", human::time(record.taken_at()), human::time(record.at))
    } else if record.original_time().is_some() {
        format!("{}, imported at {}", human::time(record.taken_at()), human::time(record.at))
    } else {
        let seconds = manifest.finished.millis_since(manifest.started) as f64 / 1000.0;
        format!("{}, took {}", human::time(manifest.started), human::seconds(seconds))
    }
}

fn content_facts(snapshot: &Snapshot) -> Vec<LabelledFact> {
    let mut facts = Vec::new();
    for (index, reading) in readings::of_manifest(&snapshot.manifest, snapshot.is_foreign()).iter().enumerate() {
        let label = if index == 0 { "Read" } else { "" };
        facts.push((label, readings::text(reading)));
    }
    let stats = &snapshot.manifest.stats;
    let stored = format!("{} for {} of new data", human::bytes(stats.bytes_stored), human::bytes(stats.bytes_new));
    facts.push(("Contents", contents_text(stats)));
    facts.push(("Stored", stored));
    facts
}

fn history_facts(snapshot: &Snapshot) -> Vec<LabelledFact> {
    let previous = snapshot.commit.previous.map_or_else(|| "none".into(), |previous| previous.short());
    let mut facts = vec![("Previous", previous), ("Written by", snapshot.manifest.program.clone())];
    if let Some(original) = snapshot.manifest.original {
        facts.push(("Replaces", original.id.short()));
    }
    facts
}

/// The facts that only some snapshots have: exclusions, tags and errors.
fn optional_facts(record: &SnapshotRecord, snapshot: &Snapshot) -> Vec<LabelledFact> {
    let manifest = &snapshot.manifest;
    let mut facts = Vec::new();
    if !manifest.excludes.is_empty() {
        facts.push(("Excluded", manifest.excludes.join(" ")));
    }
    for what in readings::not_stored_phrases(manifest.not_stored()) {
        facts.push(("Left out", what));
    }
    if !manifest.tags.is_empty() {
        facts.push(("Tags", manifest.tags.join(", ")));
    }
    if manifest.stats.problems > 0 {
        facts.push(("Errors", human::count(manifest.stats.problems)));
        for problem in &manifest.problems {
            facts.push(("", format!("{}: {}", safe_path(&problem.path), problem.reason)));
        }
    }
    if !record.commit.complete {
        facts.push(("Partial", "a checkpoint of a longer backup, which continues in the next snapshot".into()));
    }
    facts
}
