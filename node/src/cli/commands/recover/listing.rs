//! Lists a client's newest snapshots before `recover` takes it over, so that the user can see that it is the right one.

use std::time::Duration;

use actors_client::{
    ClientRecovery, KitReader, snapshots,
    snapshots::{ListedSnapshot, SelectionScope},
};
use control::snapshots::{Moment, SnapshotCaution, SnapshotFilter, SnapshotRef, in_time_order, newest_of_each_job};
use env::Env;
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    error::CliError,
    selection::{CautionWording, unknown_job},
    terminal::output::CommandOutput,
};
use protocol::{job::JobName, replicated::SnapshotRecord};
use repo::RepoError;

/// The number of the newest snapshots that are listed. The newest of each job is listed too.
const LISTED_MAX: usize = 5;
/// The time for which an unreachable storage may delay the preview. The takeover does not need the storage.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

/// Prints the newest snapshots at a moment, or the reason why they cannot be read. It revokes nothing.
pub async fn show_newest(env: &Env, recovery: &ClientRecovery, moment: Moment, output: CommandOutput) {
    if recovery.predecessor.status.snapshots == 0 {
        return;
    }
    let listed = async {
        let mut reader = recovery.open_reader(env).await?;
        let listed = newest_snapshots(&mut reader, moment).await;
        reader.link().close().await;
        listed
    };
    let reason = match tokio::time::timeout(LISTING_TIMEOUT, listed).await {
        Ok(Ok((listed, cautions))) => {
            let lines: Vec<String> = listed.iter().map(snapshot_line).collect();
            let when = if moment == Moment::Now { "" } else { " at that moment" };
            output.note(&format!(
                "Its newest snapshots{when} (the audit log records this reading):\n{}",
                lines.join("\n")
            ));
            for caution in &cautions {
                output.note(&format!("Warning: {}", CautionWording::of(caution).text));
            }
            return;
        }
        Ok(Err(error)) => error.full_message(),
        Err(_) => "the storage does not answer".to_owned(),
    };
    output.note(&format!("Note: its snapshots cannot be listed before the takeover: {}", escape_controls(&reason)));
}

/// Refuses a job without snapshots while nothing has changed. If they cannot be listed yet, the restore refuses it.
pub async fn require_jobs(env: &Env, recovery: &ClientRecovery, jobs: &[JobName]) -> Result<(), CliError> {
    if jobs.is_empty() {
        return Ok(());
    }
    let Ok(mut reader) = recovery.open_reader(env).await else { return Ok(()) };
    let mut refusal = None;
    for job in jobs {
        if let Ok(Some(existing)) = snapshots::jobs_instead_of(&mut reader, job).await {
            refusal = Some(unknown_job(job, &existing, "Nothing was changed."));
            break;
        }
    }
    reader.link().close().await;
    refusal.map_or(Ok(()), Err)
}

/// The newest snapshots, and the cautions of `latest`.
async fn newest_snapshots(
    reader: &mut KitReader,
    moment: Moment,
) -> Result<(Vec<ListedSnapshot>, Vec<SnapshotCaution>), RepoError> {
    let all = snapshots::examined_snapshots(reader).await?;
    let all: Vec<SnapshotRecord> = moment.snapshots(&all).into_iter().cloned().collect();
    let complete = in_time_order(all.iter().filter(|snapshot| snapshot.commit.complete));
    let older_count = complete.len().saturating_sub(LISTED_MAX);
    let newest_of_jobs = newest_of_each_job(complete.iter().copied());
    let older_of_jobs = complete[..older_count].iter().filter(|snapshot| newest_of_jobs.contains(snapshot));
    let newest: Vec<SnapshotRecord> = older_of_jobs.chain(&complete[older_count..]).copied().cloned().collect();
    let listed = snapshots::list(reader, &newest, &[], &SnapshotFilter::default()).await?;

    let latest = Box::pin(snapshots::select(reader, &SelectionScope::of(&all), &SnapshotRef::Latest.into(), &[])).await;
    Ok((listed, latest.map(|selection| selection.cautions).unwrap_or_default()))
}

fn snapshot_line(listed: &ListedSnapshot) -> String {
    let contents = match &listed.contents {
        Ok(snapshot) => {
            let sources: Vec<String> = repo::sources(snapshot).map(|source| safe_path(&source)).collect();
            let job = snapshots::job_of(snapshot).filter(|job| !job.is_main()).map(|job| format!(" (job {job})"));
            let files = human::counted(snapshot.manifest.stats.files, "file");
            format!("{files} in {}{}", sources.join(", "), job.unwrap_or_default())
        }
        Err(_) => "cannot be read".to_owned(),
    };
    format!("  {}  {}  {contents}", listed.record.id.short(), human::time(listed.record.taken_at()))
}
