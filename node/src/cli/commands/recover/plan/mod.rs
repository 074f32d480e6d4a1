//! Chooses the snapshots from which `recover --to` restores a machine's last state, and describes that choice.
//!
//! The last state has each path from the newest snapshot that covered it. Each of those snapshots, with the region of
//! paths that it supplies, is a layer.

mod exclusions;
mod left_out;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{
    Client, SnapshotReader as _, UnfinishedRecovery,
    policy::is_device_name,
    snapshots::{current_snapshots, job_of},
};
use control::{advice::Cure, snapshots::latest_candidates};
use node_host::{human, text::safe_path};
use node_session::{command, error::CliError, selection::CautionWording};
use protocol::{
    ids::SnapshotId,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{LastState, PathRegion, RepoError, RepoErrorKind, Snapshot, SnapshotView};
use schemars::JsonSchema;
use serde::Serialize;

use self::left_out::JobChoice;
pub use self::left_out::LeftOutReason;
use super::cautions::{self, snapshot_label};

/// The most paths of one snapshot, and the most unused snapshots, that a message lists.
const LISTED_MAX: usize = 8;

/// A snapshot, with the paths that are restored from it.
#[derive(Clone)]
pub struct RecoveryLayer {
    pub record: SnapshotRecord,
    pub region: Arc<PathRegion>,
    /// The snapshot's job, if its manifest names it.
    job: Option<JobName>,
}

/// A layer in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct PlannedSnapshot {
    snapshot: String,
    taken_ms: u64,
    job: Option<String>,
    paths: Vec<String>,
}

impl RecoveryLayer {
    /// The paths, with the snapshot's id and date, and its job unless that is `main`.
    pub fn text(&self) -> String {
        let job = self.job.as_ref().filter(|job| !job.is_main()).map(|job| format!(" (job {job})"));
        format!("{} from {}{}", paths_text(self.region.roots()), snapshot_label(&self.record), job.unwrap_or_default())
    }

    /// The name of the snapshot's job.
    pub fn job_name(&self) -> String {
        self.job.clone().unwrap_or_else(JobName::main).to_string()
    }

    pub fn json(&self) -> PlannedSnapshot {
        PlannedSnapshot {
            snapshot: self.record.id.to_string(),
            taken_ms: self.record.taken_at().0,
            job: self.job.as_ref().map(JobName::to_string),
            paths: self.region.roots().map(|path| path.to_string_lossy().into_owned()).collect(),
        }
    }
}

/// The snapshots that make up the last state.
#[derive(Default)]
pub struct RecoveryPlan {
    /// The newest first.
    pub layers: Vec<RecoveryLayer>,
    /// The complete snapshots that the choice was made from.
    pub candidates: Vec<SnapshotId>,
    /// Notes on snapshots that have files which are not restored.
    pub notes: Vec<CautionWording>,
    /// Warnings about snapshots that may belong to the last state and cannot be read.
    pub unreadable: Vec<CautionWording>,
    /// The jobs that have files which are not restored. Each has a note.
    pub jobs_left_out: BTreeSet<String>,
    job_choice: JobChoice,
    /// The snapshots that supply what another job has excluded.
    current_snapshots: BTreeSet<SnapshotId>,
    /// The candidates whose manifests can be read, the newest first.
    records: Vec<SnapshotRecord>,
    /// Their contents.
    snapshots: Vec<Snapshot>,
}

impl RecoveryPlan {
    /// Reads as much of the client's snapshots as it takes to assign each path to one. An `unfinished` recovery limits
    /// them to those with which it began. `requested` are the jobs to restore although they would be left out.
    pub async fn of(
        client: &mut Client,
        unfinished: Option<&UnfinishedRecovery>,
        requested: &[JobName],
    ) -> Result<Self, CliError> {
        let mut plan = Self::default();
        let mut newest_first = complete_snapshots(client).await?;
        if let Some(unfinished) = unfinished {
            plan.limit_to(unfinished, &mut newest_first)?;
        }
        plan.candidates = newest_first.iter().map(|record| record.id).collect();
        let manifests = read_manifests(client, &newest_first).await;
        // That has also fetched the policy.
        plan.job_choice = JobChoice::new(client.policy().as_ref(), requested);
        let (records, snapshots) = plan.keep_readable(&newest_first, manifests)?;
        plan.current_snapshots = current_snapshots(&snapshots, client.policy().as_ref());

        let layers = Box::pin(plan.assign_paths(client, &records, &snapshots, &newest_first[0])).await?;
        if layers.is_empty() {
            let reason = plan.unreadable.first().map_or("", |warning| warning.text.as_str());
            return Err(CliError::not_found(format!("no snapshot can be read, so nothing was restored. {reason}")));
        }
        let mut plan = Self { layers, records, snapshots, ..plan };

        let left_out = Box::pin(plan.leave_out_jobs(client, &newest_first[0])).await?;
        plan.note_unused(&left_out);
        plan.note_exclusions(&left_out);
        Ok(plan)
    }

    /// Assigns each path to one of these snapshots.
    async fn assign_paths(
        &mut self,
        client: &mut Client,
        records: &[SnapshotRecord],
        snapshots: &[Snapshot],
        newest: &SnapshotRecord,
    ) -> Result<Vec<RecoveryLayer>, CliError> {
        let state = LastState::new(snapshots).completing_from(self.current_snapshots.clone());
        let (layers, failures) = Box::pin(search_layers(client, state, records)).await;
        for (index, error) in failures {
            self.skip_unreadable(&records[index], newest, error)?;
        }
        Ok(with_records(layers, records, snapshots))
    }

    /// Whether a snapshot is a candidate whose manifest can be read.
    pub fn can_read(&self, snapshot: &SnapshotId) -> bool {
        self.records.iter().any(|record| record.id == *snapshot)
    }

    /// The readable snapshots that are older than a layer, except for those of jobs that are left out.
    pub fn older_than(&self, layer: &RecoveryLayer) -> impl Iterator<Item = &SnapshotRecord> {
        let id = layer.record.id;
        let older = self.records.iter().skip_while(move |record| record.id != id).skip(1);
        older.filter(|record| self.job_choice.reason_to_leave_out(record).is_none())
    }

    /// The older snapshots that have what a layer has lost to damaged directories.
    pub async fn layers_to_fill(
        &self,
        client: &mut Client,
        damaged: &RecoveryLayer,
    ) -> Result<Vec<RecoveryLayer>, RepoError> {
        let Some(index) = self.records.iter().position(|record| record.id == damaged.record.id) else {
            return Ok(Vec::new());
        };
        let view = view_of(client, &damaged.record).await?;
        let lost = view.unreadable_paths(&self.snapshots[index], &damaged.region).await?;

        // If the damaged snapshot shows no attack, older ones from the time of an attack have the wrong files.
        let skips_attacked = !damaged.record.findings().looks_attacked;
        let mut older = Vec::new();
        let mut snapshots = Vec::new();
        for (record, snapshot) in self.records.iter().zip(&self.snapshots).skip(index + 1) {
            if skips_attacked && record.looks_attacked() {
                continue;
            }
            older.push(record.clone());
            snapshots.push(snapshot.clone());
        }

        let state = LastState::for_lost_paths(&snapshots, &lost);
        let (layers, mut failures) = Box::pin(search_layers(client, state, &older)).await;
        // After an outage, a still older version would take the place of the right one.
        if let Some((failed, error)) = failures.pop()
            && is_outage(&older[failed], &self.records[0], &error)
        {
            return Err(error);
        }
        Ok(with_records(layers, &older, &snapshots))
    }

    /// The sources of the last state that were read from block devices, each with its snapshot.
    pub fn device_images(&self) -> impl Iterator<Item = (&SnapshotRecord, PathBuf)> {
        self.records.iter().zip(&self.snapshots).flat_map(move |(record, snapshot)| {
            let layer = self.layers.iter().find(|layer| layer.record.id == record.id);
            let is_image = move |source: &PathBuf| {
                is_device_name(source) && layer.is_some_and(|layer| layer.region.contains(source))
            };
            repo::sources(snapshot).filter(is_image).map(move |source| (record, source))
        })
    }

    /// Drops the snapshots that were made after a recovery began.
    fn limit_to(&mut self, recovery: &UnfinishedRecovery, records: &mut Vec<SnapshotRecord>) -> Result<(), CliError> {
        let candidates: BTreeSet<&SnapshotId> = recovery.candidates.iter().collect();
        let count = records.len();
        records.retain(|record| candidates.contains(&record.id));
        if records.is_empty() {
            return Err(CliError::not_found(
                "the snapshots of the unfinished recovery were forgotten, so nothing was restored",
            )
            .hint(format!(
                "An admin can bring them back for seven days with {snapshot_undelete}; {snapshot_list} shows them. To \
                 restore from later snapshots instead, run {} and repeat this.",
                Cure::AbandonRecovery,
                snapshot_undelete = command!("nuthatch snapshot undelete"),
                snapshot_list = command!("nuthatch snapshot list --forgotten")
            )));
        }
        if records.len() < count {
            self.notes.push(cautions::later_unused(recovery, count - records.len()));
        }
        let gone = recovery.used.iter().filter(|id| records.iter().all(|record| record.id != **id));
        self.unreadable.extend(gone.map(|id| cautions::forgotten(*id)));
        Ok(())
    }

    /// Returns the snapshots whose manifests can be read, as records and as contents. An unreadable snapshot gets a
    /// warning only if it is the newest of its series, and an outage fails the plan.
    fn keep_readable(
        &mut self,
        newest_first: &[SnapshotRecord],
        manifests: Vec<Result<Snapshot, RepoError>>,
    ) -> Result<(Vec<SnapshotRecord>, Vec<Snapshot>), CliError> {
        let mut readable = Vec::new();
        let mut seen_series = BTreeSet::new();
        for (record, snapshot) in newest_first.iter().zip(manifests) {
            let is_newest = seen_series.insert(record.commit.series);
            match snapshot {
                Ok(snapshot) => readable.push((record.clone(), snapshot)),
                Err(error) if is_newest || is_outage(record, &newest_first[0], &error) => {
                    self.skip_unreadable(record, &newest_first[0], error)?
                }
                Err(_) => {}
            }
        }
        Ok(readable.into_iter().unzip())
    }

    /// Records a warning about an unreadable snapshot. Fails instead during an outage, because a second attempt is
    /// likely to read it. `newest` identifies the current storage.
    fn skip_unreadable(
        &mut self,
        record: &SnapshotRecord,
        newest: &SnapshotRecord,
        error: RepoError,
    ) -> Result<(), CliError> {
        if is_outage(record, newest, &error) {
            let hint = "This machine has taken over the client, but no file was restored. Run this again to continue.";
            return Err(CliError::from(error).hint(hint));
        }
        let warning = cautions::unreadable(record, &error);
        // A job that is left out anyway must not keep the recovery from finishing.
        let list =
            if self.job_choice.reason_to_leave_out(record).is_some() { &mut self.notes } else { &mut self.unreadable };
        if !list.contains(&warning) {
            list.push(warning);
        }
        Ok(())
    }

    /// Adds a note for each series that supplies no path, up to `LISTED_MAX`. The newest snapshot of a named job gets
    /// its note beyond that limit too. If it is a stream whose name a newer snapshot has taken, its job counts as left
    /// out.
    fn note_unused(&mut self, left_out: &[RecoveryLayer]) {
        let mut seen_series: BTreeSet<_> =
            self.layers.iter().chain(left_out).map(|layer| layer.record.commit.series).collect();
        let mut seen_jobs = BTreeSet::new();
        let mut noted_count = 0;
        for (record, snapshot) in self.records.iter().zip(&self.snapshots) {
            let job = job_of(snapshot).filter(|job| !job.is_main());
            let is_newest_of_job = job.is_some() && seen_jobs.insert(job.clone());
            if !seen_series.insert(record.commit.series) {
                continue;
            }

            // The paths of a job that is left out have their own note, and must not look restored.
            let sources = PathRegion::of(repo::sources(snapshot));
            let restored = left_out.iter().fold(sources.clone(), |rest, layer| rest.minus(&layer.region));
            let shown = if restored.is_empty() { sources } else { restored };
            let paths = paths_text(shown.roots());
            let is_wanted_stream =
                is_newest_of_job && is_stream(snapshot) && self.job_choice.reason_to_leave_out(record).is_none();
            if is_wanted_stream && let Some(job) = &job {
                self.notes.push(cautions::same_stream(record, job, &paths));
                self.jobs_left_out.insert(job.to_string());
            } else if is_newest_of_job || noted_count < LISTED_MAX {
                self.notes.push(cautions::unused(record, job, &paths));
                noted_count += 1;
            }
        }
    }
}

/// Whether a snapshot is the one file of a stream. Another job's file of the same name has unrelated data.
fn is_stream(snapshot: &Snapshot) -> bool {
    repo::is_stream(snapshot) && repo::sources(snapshot).all(|source| source.parent() == Some(Path::new("/")))
}

/// Reads the manifest of each snapshot.
async fn read_manifests(client: &mut Client, all: &[SnapshotRecord]) -> Vec<Result<Snapshot, RepoError>> {
    let mut shown = Vec::new();
    for alike in all.chunk_by(|one, next| one.repository == next.repository) {
        // A reader takes the oldest first.
        let oldest_first: Vec<_> = alike.iter().rev().cloned().collect();
        let read = client.show_all(&oldest_first).await;
        shown.extend(read.unwrap_or_else(|error| vec![Err(error); alike.len()]).into_iter().rev());
    }
    shown
}

/// Reads the snapshots that `state` asks for. Returns the layers, and the errors with their indexes in `records`. An
/// outage ends the search, and is then the last error.
async fn search_layers(
    client: &mut Client,
    mut state: LastState<'_>,
    records: &[SnapshotRecord],
) -> (Vec<repo::SnapshotLayer>, Vec<(usize, RepoError)>) {
    let mut failures = Vec::new();
    let mut open: Option<(&SnapshotRecord, SnapshotView)> = None;
    while let Some(index) = state.next_needed() {
        let record = &records[index];
        let added = async {
            let (opened_for, view) = match open.take() {
                Some((newer, view)) if client.can_share_context(newer, record) => (newer, view),
                _ => (record, view_of(client, record).await?),
            };
            let added = state.add_snapshot(index, &view).await;
            open = Some((opened_for, view));
            added
        };
        if let Err(error) = Box::pin(added).await {
            let is_storage_down = is_outage(record, &records[0], &error);
            failures.push((index, error));
            if is_storage_down {
                break;
            }
        }
    }
    failures.splice(..0, state.take_damage());
    (state.into_layers(), failures)
}

async fn view_of(client: &mut Client, record: &SnapshotRecord) -> Result<SnapshotView, RepoError> {
    Ok(SnapshotView::new(client.context_to_read(record).await?, client.segments(record).await?))
}

fn with_records(
    layers: Vec<repo::SnapshotLayer>,
    records: &[SnapshotRecord],
    snapshots: &[Snapshot],
) -> Vec<RecoveryLayer> {
    let with_record = |layer: repo::SnapshotLayer| RecoveryLayer {
        record: records[layer.snapshot_position].clone(),
        region: Arc::new(layer.region),
        job: job_of(&snapshots[layer.snapshot_position]),
    };
    layers.into_iter().map(with_record).collect()
}

/// The client's complete snapshots, the newest first. The list is never empty.
pub async fn complete_snapshots(client: &Client) -> Result<Vec<SnapshotRecord>, CliError> {
    let all = client.snapshots().await?;
    // Those of a client that it was a clone of are under other keys.
    let Ok(newest_first) = latest_candidates(&all, |snapshot| snapshot.client == client.enrollment().client) else {
        return Err(CliError::not_found("this client has no complete snapshot, so nothing was restored").hint(
            format!(
                "{} shows partial snapshots, and with --forgotten those that an admin can undelete.",
                command!("nuthatch snapshot list")
            ),
        ));
    };
    Ok(newest_first.into_iter().cloned().collect())
}

/// Whether an error is a passing fault of the current storage. An earlier storage may be gone for good.
fn is_outage(record: &SnapshotRecord, newest: &SnapshotRecord, error: &RepoError) -> bool {
    error.kind == RepoErrorKind::Retry && record.repository == newest.repository
}

pub fn paths_text<'a>(mut paths: impl Iterator<Item = &'a Path>) -> String {
    let first: Vec<String> = paths.by_ref().take(LISTED_MAX).map(safe_path).collect();
    match paths.count() {
        0 => first.join(", "),
        more => format!("{} and {}", first.join(", "), human::counted(more as u64, "more path")),
    }
}
