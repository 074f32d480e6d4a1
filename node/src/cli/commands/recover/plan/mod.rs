//! Chooses the snapshots from which `recover --to` restores a machine, and describes that choice.

mod exclusions;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use actors_client::{
    Client, UnfinishedRecovery,
    policy::is_device_name,
    snapshots::{MachineState, StateLayer, StateSearch, examined_snapshots, job_of, jobs_without_snapshot},
};
use control::{
    advice::Cure,
    series::SeriesNote,
    snapshots::{JobNames, Moment, latest_candidates},
};
pub use node_session::restore::layers::paths_text;
use node_session::{command, error::CliError, selection::CautionWording, terminal::input};
use protocol::{
    format::guest,
    job::JobName,
    path::{Path, PathBuf},
    replicated::SnapshotRecord,
};
use repo::{PathRegion, Snapshot};

use super::{
    RecoverArgs,
    cautions::{self, snapshot_label},
};

/// The most paths of one snapshot, and the most unused snapshots, that a message lists.
const LISTED_MAX: usize = 8;
const ALL_LEFT_OUT: &str = "All jobs wait for a path or are no longer in the policy";

/// The paths of a layer, with the snapshot's id and date, and its job unless that is `main`.
pub fn layer_text(layer: &StateLayer) -> String {
    let job = layer.job.as_ref().filter(|job| !job.is_main()).map(|job| format!(" (job {job})"));
    format!("{} from {}{}", paths_text(layer.region.roots()), snapshot_label(&layer.record), job.unwrap_or_default())
}

/// The name of a layer's job.
pub fn job_name(layer: &StateLayer) -> String {
    layer.job.clone().unwrap_or_else(JobName::main).to_string()
}

/// The snapshots that a recovery restores.
#[derive(Default)]
pub struct RecoveryPlan {
    pub state: MachineState,
    /// Notes on snapshots that have files which are not restored.
    pub notes: Vec<CautionWording>,
    /// Warnings about snapshots that may belong to the state and cannot be read.
    pub unreadable: Vec<CautionWording>,
    /// The jobs that have files which are not restored. Each has a note.
    pub jobs_left_out: BTreeSet<String>,
}

impl RecoveryPlan {
    /// Reads as much of the recovery's snapshots as it takes to assign each path to one. `moment` is the one that this
    /// run has chosen, and `args` name the jobs to restore although they would be left out.
    pub async fn of(
        client: &mut Client,
        recovery: &UnfinishedRecovery,
        moment: Option<Moment>,
        args: &RecoverArgs,
    ) -> Result<Self, CliError> {
        let mut plan = Self::default();
        let all = examined_snapshots(client).await?;
        let mut newest_first = complete_snapshots(client, &all, Moment::Now)?;
        let count = newest_first.len();
        plan.limit_to(recovery, &mut newest_first)?;
        if moment.is_none() && newest_first.len() < count {
            plan.notes.push(cautions::later_unused(recovery, count - newest_first.len()));
        }

        let requested_jobs = args.with_jobs.iter().filter_map(JobName::id).collect();
        let search = StateSearch { newest_first: &newest_first, requested_jobs, folders: None };
        plan.state = search_state(client, search).await?;
        if args.is_guided && plan.state.layers.is_empty() && !plan.state.left_out.is_empty() {
            confirm_left_out(&plan.state, args.may_ask).await?;
            let left_out = plan.state.left_out.iter();
            let requested_jobs = left_out.filter_map(|(layer, _)| layer.record.commit.series.job()).collect();
            let search = StateSearch { newest_first: &newest_first, requested_jobs, folders: None };
            plan.state = search_state(client, search).await?;
        }
        plan.note_unreadable();
        plan.note_left_out(moment.unwrap_or_default());
        plan.require_layers()?;

        let own: Vec<_> = all.into_iter().filter(|snapshot| snapshot.client == client.enrollment().client).collect();
        for job in jobs_without_snapshot(client, &own, &newest_first, &PathRegion::of(["/".into()])).await {
            plan.notes.push(CautionWording::of(&control::snapshots::SnapshotCaution::JobAbsent(job.clone())));
            plan.jobs_left_out.insert(job.to_string());
        }
        let left_out: Vec<StateLayer> = plan.state.left_out.iter().map(|(layer, _)| layer.clone()).collect();
        plan.note_unused(&left_out);
        plan.note_exclusions(&left_out);
        Ok(plan)
    }

    fn note_unreadable(&mut self) {
        for (record, error) in &self.state.unreadable {
            // A job that is left out anyway must not keep the recovery from finishing.
            let is_left_out = self.state.job_choice.reason_to_leave_out(record).is_some();
            let list = if is_left_out { &mut self.notes } else { &mut self.unreadable };
            list.push(cautions::unreadable(record, error));
        }
    }

    fn note_left_out(&mut self, moment: Moment) {
        let names: JobNames = self.state.snapshots.iter().filter_map(job_of).collect();
        for (layer, reason) in &self.state.left_out {
            let job = names.label(&layer.record);
            self.notes.push(cautions::left_out(layer, &job, reason, moment));
            self.jobs_left_out.insert(job);
        }
    }

    /// Fails if there is nothing to restore.
    fn require_layers(&self) -> Result<(), CliError> {
        if !self.state.layers.is_empty() {
            return Ok(());
        }
        if self.jobs_left_out.is_empty() {
            let reason = self.unreadable.first().map_or("", |warning| warning.text.as_str());
            return Err(CliError::not_found(format!("no snapshot can be read, so nothing was restored. {reason}")));
        }
        let options: Vec<String> = self.jobs_left_out.iter().map(|job| format!("--with-job {job}")).collect();
        let hint = format!("This machine has taken over the client. Run this again with {}.", options.join(" "));
        let cause = "each job waits for a path or is no longer in the policy, so nothing was restored";
        Err(CliError::not_found(cause).hint(hint))
    }

    /// The sources of the last state that were read from block devices or named as guests, each with its snapshot.
    pub fn device_images(&self) -> impl Iterator<Item = (&SnapshotRecord, PathBuf)> {
        self.state.records.iter().zip(&self.state.snapshots).flat_map(move |(record, snapshot)| {
            let layer = self.state.layers.iter().find(|layer| layer.record.id == record.id);
            let named = SeriesNote::of(&snapshot.manifest).map(|note| note.sources).unwrap_or_default();
            // A guest whose images are at their own paths comes back with those.
            let is_named_guest = move |source: &PathBuf| {
                let is_named = |path: &Path| named.iter().any(|named| named.0 == path.as_os_str().as_encoded_bytes());
                guest::name_in(source).is_some() && (is_named(source) || is_named(&guest::directory(guest::ALL)))
            };
            let is_image = move |source: &PathBuf| {
                (is_device_name(source) || is_named_guest(source))
                    && layer.is_some_and(|layer| layer.region.contains(source))
            };
            repo::sources(snapshot).filter(is_image).map(move |source| (record, source))
        })
    }

    /// Drops the snapshots that follow the recovery's moment.
    fn limit_to(&mut self, recovery: &UnfinishedRecovery, records: &mut Vec<SnapshotRecord>) -> Result<(), CliError> {
        let candidates: BTreeSet<_> = recovery.candidates.iter().collect();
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
        let gone = recovery.used.iter().filter(|id| records.iter().all(|record| record.id != **id));
        self.unreadable.extend(gone.map(|id| cautions::forgotten(*id)));
        Ok(())
    }

    /// Adds a note for each series that supplies no path, up to `LISTED_MAX`. The newest snapshot of a named job gets
    /// its note beyond that limit too. If it is a stream whose name a newer snapshot has taken, its job counts as left
    /// out.
    fn note_unused(&mut self, left_out: &[StateLayer]) {
        let mut seen_series: BTreeSet<_> =
            self.state.layers.iter().chain(left_out).map(|layer| layer.record.commit.series).collect();
        let mut seen_jobs = BTreeSet::new();
        let mut noted_count = 0;
        for (record, snapshot) in self.state.records.iter().zip(&self.state.snapshots) {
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
                is_newest_of_job && is_stream(snapshot) && self.state.job_choice.reason_to_leave_out(record).is_none();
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

async fn search_state(client: &mut Client, search: StateSearch<'_>) -> Result<MachineState, CliError> {
    search.run(client).await.map_err(|error| {
        CliError::from(error)
            .hint("This machine has taken over the client, but no file was restored. Run this again to continue.")
    })
}

/// Fails unless the user wants the jobs that are left out. A guided run has no `--with-job`.
async fn confirm_left_out(state: &MachineState, may_ask: bool) -> Result<(), CliError> {
    let paths = paths_text(state.left_out.iter().flat_map(|(layer, _)| layer.region.roots()));
    let question = format!("{ALL_LEFT_OUT}. They have {paths}. Mount their disks first. Restore these jobs?");
    if may_ask && input::confirm_or_stop(&question).await? {
        return Ok(());
    }
    Err(CliError::not_found("no job was chosen, so nothing was restored").hint(format!(
        "{ALL_LEFT_OUT}. To restore them, run this again on a terminal, without --yes. To do without them, run {}.",
        Cure::AbandonRecovery
    )))
}

/// Whether a snapshot is the one file of a stream. Another job's file of the same name has unrelated data.
fn is_stream(snapshot: &Snapshot) -> bool {
    repo::is_stream(snapshot) && repo::sources(snapshot).all(|source| source.parent() == Some(Path::new("/")))
}

/// The client's complete snapshots at a moment, the newest first. The list is never empty.
pub(super) fn complete_snapshots(
    client: &Client,
    all: &[SnapshotRecord],
    moment: Moment,
) -> Result<Vec<SnapshotRecord>, CliError> {
    let list = command!("nuthatch snapshot list");
    // Those of a client that it was a clone of are under other keys.
    let Ok(newest_first) = latest_candidates(all, |snapshot| snapshot.client == client.enrollment().client) else {
        return Err(CliError::not_found("this client has no complete snapshot, so nothing was restored")
            .hint(format!("{list} shows partial snapshots, and with --forgotten those that an admin can undelete.")));
    };
    let of_moment: BTreeSet<_> = moment.snapshots(all).iter().map(|snapshot| snapshot.id).collect();
    let newest_first: Vec<_> = newest_first.into_iter().filter(|snapshot| of_moment.contains(&snapshot.id)).collect();
    if newest_first.is_empty() {
        return Err(CliError::not_found(
            "this client has no snapshot from that moment or before, so nothing was restored",
        )
        .hint(format!("This machine has taken over the client. Run this again with a time that {list} shows.")));
    }
    Ok(newest_first.into_iter().cloned().collect())
}
