//! Finds the parts of a restored folder that the snapshot left out and another job holds.
//!
//! The rules are those of `recover`, so a path that was deleted before the snapshot is not reported.

use actors_client::snapshots::{Catalog, job_of};
use clap::ValueEnum as _;
use control::snapshots::{SnapshotFilter, is_same_job, newest_of_each_job};
use node_host::{human, text::safe_path};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{LastState, RepoError};

use super::target::OverwriteMode;
use crate::{
    advice::Word,
    command,
    selection::{Level, Wording},
};

/// The number of paths that a warning names in front of its command.
const PATHS_NAMED_MAX: usize = 3;

/// The paths that only the newest snapshot of another job has.
pub struct Part {
    snapshot: SnapshotId,
    job: Option<JobName>,
    /// Absolute paths. There is at least one.
    paths: Vec<PathBuf>,
}

/// Finds the parts of `folders` that other jobs hold. Without folders, it searches the sources of `selected`.
pub async fn find(catalog: &Catalog, selected: &SnapshotRecord, folders: &[PathBuf]) -> Result<Vec<Part>, RepoError> {
    let others = newest_of_other_jobs(catalog, selected).await?;
    if others.is_empty() {
        return Ok(Vec::new());
    }

    let mut reader = catalog.reader().await?;
    let restored = reader.show(selected).await?;
    let shown = reader.show_all(&others).await?;
    // Opening a view needs the reader.
    drop(reader);

    let folders: Vec<PathBuf> = if folders.is_empty() { repo::sources(&restored).collect() } else { folders.to_vec() };
    let is_wanted = |path: &Path| folders.iter().any(|folder| path.starts_with(folder));
    // The restored snapshot comes first, so the others supply only its gaps.
    let mut records = vec![selected];
    let mut snapshots = vec![restored];
    for (record, snapshot) in others.iter().zip(shown) {
        let snapshot = snapshot?;
        if !repo::is_stream(&snapshot) && repo::sources(&snapshot).any(|source| is_wanted(source.as_path())) {
            records.push(record);
            snapshots.push(snapshot);
        }
    }
    if snapshots.len() == 1 {
        return Ok(Vec::new());
    }

    let mut state = LastState::new(&snapshots);
    while let Some(index) = state.next_needed() {
        let view = catalog.view(records[index]).await?;
        Box::pin(state.add(index, &view)).await?;
    }

    let mut parts = Vec::new();
    for layer in state.layers() {
        let paths: Vec<PathBuf> = layer.region.roots().filter(|root| is_wanted(root)).map(Path::to_path_buf).collect();
        if layer.index > 0 && !paths.is_empty() {
            parts.push(Part { snapshot: records[layer.index].id, job: job_of(&snapshots[layer.index]), paths });
        }
    }
    Ok(parts)
}

/// This machine's newest complete snapshot of each other job, as of the time of `--at`.
async fn newest_of_other_jobs(catalog: &Catalog, selected: &SnapshotRecord) -> Result<Vec<SnapshotRecord>, RepoError> {
    let records = catalog.records().await?;
    let reader = catalog.reader().await?;
    let is_shared = reader.is_shared();
    let by_time = SnapshotFilter { until: catalog.filter().until, ..SnapshotFilter::default() };

    let mut candidates = Vec::new();
    for record in records.iter().filter(|record| record.commit.complete && !is_same_job(record, selected)) {
        if by_time.accepts_record(record) && (!is_shared || reader.made(record)) {
            candidates.push(record);
        }
    }
    Ok(newest_of_each_job(candidates).into_iter().cloned().collect())
}

impl Part {
    /// The warning, with the command that adds this part to a restore of `start` into `target`.
    pub fn warning(&self, start: Option<&Path>, target: &Path, overwrite: Option<OverwriteMode>) -> Wording {
        let id = self.snapshot.short();
        let mut restore = match start {
            Some(start) => command!("nuthatch restore {}:{} {}", id, Word::path(start), Word::path(target)),
            None => command!("nuthatch restore {} {}", id, Word::path(target)),
        };
        for path in self.paths.iter().filter(|path| Some(path.as_path()) != start) {
            let below = start.and_then(|start| path.strip_prefix(start).ok()).unwrap_or(path.as_path());
            restore = restore.words("--path").arg(Word::path(below));
        }
        if let Some(mode) = overwrite.and_then(|mode| mode.to_possible_value()) {
            restore = restore.words("--overwrite").arg(mode.get_name());
        }

        let mut named: Vec<String> = self.paths.iter().take(PATHS_NAMED_MAX).map(safe_path).collect();
        if self.paths.len() > PATHS_NAMED_MAX {
            named.push(human::counted((self.paths.len() - PATHS_NAMED_MAX) as u64, "more path"));
        }
        let job = self.job.as_ref().map_or_else(|| "another job".to_owned(), |job| format!("the job {job}"));
        let text = format!(
            "This snapshot lacks {}, which {job} backs up. To restore that too, run {restore}.",
            named.join(", ")
        );
        Wording { kind: "part_in_other_job", level: Level::Warning, text, alternative: None }
    }
}
