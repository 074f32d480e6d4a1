//! The `snapshot show` command.

use control::snapshots::SnapshotRef;
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, Exit},
    reader::{ReadArgs, ReaderSession},
    render::job_result::FileError,
    terminal::{json_help, output::Output},
};
use protocol::replicated::SnapshotRecord;
use repo::Snapshot;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    additions::{Growth, GrowthInfo},
    describe::{DetailedStats, SnapshotInfo, contents_text, escaped},
    readings::{self, ReadingInfo},
};

/// Show the details of a snapshot.
///
/// They include the largest additions since the previous snapshot of the same sources, each with the pattern that would
/// exclude it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch snapshot show latest
  nuthatch snapshot show 3fa9"))]
pub struct Args {
    /// The snapshot: an id prefix, `latest` or `latest~N`.
    #[arg(value_name = "SNAPSHOT")]
    snapshot: SnapshotRef,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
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
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let session = args.read.open(output).await?;
    let done = Box::pin(show(&session, args, output)).await;
    session.close(done).await
}

async fn show(session: &ReaderSession, args: Args, output: Output) -> Result<Exit, CliError> {
    let record = session.resolve(&args.snapshot.into(), &[]).await?;
    let snapshot = session.catalog.reader().await?.show(&record).await?;
    let growth = Box::pin(Growth::find(session, &record, &snapshot)).await.unwrap_or_else(|error| {
        output.note(&format!("Note: cannot compare with the previous snapshot: {}", CliError::from(error).message));
        None
    });

    let Snapshot { manifest, commit, .. } = &snapshot;
    let report = Report {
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
        added: growth.as_ref().map(Growth::json),
    };
    output.result(report, || text(&record, &snapshot, growth.as_ref(), args.read.is_through_agent()));
    Ok(Exit::Success)
}

fn text(record: &SnapshotRecord, snapshot: &Snapshot, growth: Option<&Growth>, is_excerpt: bool) -> String {
    let Snapshot { id, manifest, commit, .. } = snapshot;
    let stats = &manifest.stats;
    let seconds = manifest.finished.since(manifest.started) as f64 / 1000.0;
    let mut rows = vec![
        ("Snapshot", id.to_string()),
        ("Time", format!("{}, took {}", human::time(manifest.started), human::seconds(seconds))),
        ("Machine", manifest.host.clone()),
    ];
    let job = actors_client::snapshots::job_of(snapshot).filter(|job| !job.is_main());
    rows.extend(job.map(|job| ("Job", job.to_string())));
    let paths = manifest.paths.iter().enumerate();
    rows.extend(paths.map(|(number, path)| (if number == 0 { "Paths" } else { "" }, escaped(path))));
    // The readings and statistics describe the whole machine, so a user's part of a snapshot has none.
    if !is_excerpt {
        for (number, reading) in readings::of_manifest(manifest, snapshot.is_foreign()).iter().enumerate() {
            rows.push((if number == 0 { "Read" } else { "" }, readings::text(reading)));
        }
        let stored = format!("{} for {} of new data", human::bytes(stats.bytes_stored), human::bytes(stats.bytes_new));
        rows.extend([("Contents", contents_text(stats)), ("Stored", stored)]);
    }
    rows.extend(growth.map(|growth| ("Added", growth.summary())));
    rows.extend([
        ("Previous", commit.previous.map_or_else(|| "none".into(), |previous| previous.short())),
        ("Written by", manifest.program.clone()),
    ]);
    if let Some(original) = manifest.original() {
        rows[1].1 = format!("{}, rewritten at {}", human::time(record.taken_at()), human::time(record.at));
        rows.push(("Replaces", original.id.short()));
    } else if record.imported().is_some() {
        rows[1].1 = format!("{}, imported at {}", human::time(record.taken_at()), human::time(record.at));
    }
    if !manifest.description.is_empty() {
        rows.insert(1, ("Description", manifest.description.clone()));
    }
    if !manifest.excludes.is_empty() {
        rows.push(("Excluded", manifest.excludes.join(" ")));
    }
    rows.extend(readings::not_stored(manifest.not_stored()).map(|what| ("Left out", what)));
    if !manifest.tags.is_empty() {
        rows.push(("Tags", manifest.tags.join(", ")));
    }
    if stats.problems > 0 {
        rows.push(("Errors", human::count(stats.problems)));
        rows.extend(
            manifest.problems.iter().map(|problem| ("", format!("{}: {}", safe_path(&problem.path), problem.reason))),
        );
    }
    if !record.commit.complete {
        rows.push(("Partial", "a checkpoint of a longer backup, which continues in the next snapshot".into()));
    }
    let rows: Vec<Vec<String>> = rows.into_iter().map(|(name, value)| vec![name.into(), value]).collect();
    let facts = human::columns(&rows, &[]);
    match growth.and_then(Growth::table) {
        Some(table) => format!("{facts}\n{table}"),
        None => facts,
    }
}
