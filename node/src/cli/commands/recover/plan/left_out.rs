//! Decides which of a machine's jobs `recover --to` restores only on request.
//!
//! A job that waits for a path usually backs up a removable disk, whose files could fill the system disk. A job that the
//! policy no longer has may have been such a job, and its snapshots never expire.

use std::{collections::BTreeMap, sync::Arc};

use actors_client::{Client, snapshots::job_of};
use control::{
    policy::PolicyLayers,
    snapshots::{JobNames, is_of_job, newest_of_each_job},
};
use node_session::error::CliError;
use protocol::{
    job::{JobId, JobName},
    path::PathBuf,
    replicated::SnapshotRecord,
};

use super::{RecoveryLayer, RecoveryPlan};
use crate::cli::commands::recover::cautions;

/// The reason why a job is restored only on request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeftOutReason {
    /// It has `wait_for` with this path.
    WaitsFor(PathBuf),
    /// The policy no longer has it.
    Removed,
}

/// The choice of the jobs to restore.
#[derive(Default)]
pub struct JobChoice {
    /// The `wait_for` of each named job. None if the policy cannot be read, which must not hold back any file.
    wait_paths: Option<BTreeMap<JobId, Option<PathBuf>>>,
    requested: Vec<JobName>,
}

impl JobChoice {
    pub fn new(policy: Option<&PolicyLayers>, requested: &[JobName]) -> Self {
        let waits = |layers: &PolicyLayers| {
            layers.named_jobs().into_iter().filter_map(|job| Some((job.name.id()?, job.values.wait_for))).collect()
        };
        Self { wait_paths: policy.map(waits), requested: requested.to_vec() }
    }

    /// The reason to leave out a snapshot, if there is one. The job `main` is always restored.
    pub fn reason_to_leave_out(&self, snapshot: &SnapshotRecord) -> Option<LeftOutReason> {
        let id = snapshot.commit.series.job()?;
        if self.requested.iter().any(|job| is_of_job(snapshot, job)) {
            return None;
        }
        match self.wait_paths.as_ref()?.get(&id) {
            Some(wait_for) => wait_for.clone().map(LeftOutReason::WaitsFor),
            None => Some(LeftOutReason::Removed),
        }
    }
}

impl RecoveryPlan {
    /// Removes the layers of the jobs that are restored only on request, and returns them.
    pub(super) async fn leave_out_jobs(
        &mut self,
        client: &mut Client,
        newest: &SnapshotRecord,
    ) -> Result<Vec<RecoveryLayer>, CliError> {
        let names: JobNames = self.snapshots.iter().filter_map(job_of).collect();
        let mut left_out = Vec::new();
        for layer in &self.layers {
            let Some(reason) = self.job_choice.reason_to_leave_out(&layer.record) else { continue };
            let job = names.label(&layer.record);
            self.notes.push(cautions::left_out(layer, &job, &reason));
            self.jobs_left_out.insert(job);
            left_out.push(layer.clone());
        }
        if left_out.is_empty() {
            return Ok(left_out);
        }

        self.layers = Box::pin(self.assign_without(client, &left_out, newest)).await?;
        if self.layers.is_empty() {
            let options: Vec<String> = self.jobs_left_out.iter().map(|job| format!("--with-job {job}")).collect();
            let hint = format!("This machine has taken over the client. Run this again with {}.", options.join(" "));
            let cause = "each job waits for a path or is no longer in the policy, so nothing was restored";
            return Err(CliError::not_found(cause).hint(hint));
        }
        Ok(left_out)
    }

    /// Assigns the paths again without the jobs that are left out, because another job may back up the same paths. Only
    /// that job's newest snapshot may supply them: an older one may be from before a disk got its own job.
    async fn assign_without(
        &mut self,
        client: &mut Client,
        left_out: &[RecoveryLayer],
        newest: &SnapshotRecord,
    ) -> Result<Vec<RecoveryLayer>, CliError> {
        let all = self.records.iter().cloned().zip(self.snapshots.iter().cloned());
        let (records, snapshots): (Vec<_>, Vec<_>) =
            all.filter(|(record, _)| self.job_choice.reason_to_leave_out(record).is_none()).unzip();
        let mut layers = self.assign_paths(client, &records, &snapshots, newest).await?;

        let newest_of_jobs = newest_of_each_job(records.iter().rev());
        for layer in layers.iter_mut().filter(|layer| !newest_of_jobs.contains(&&layer.record)) {
            for other in left_out {
                layer.region = Arc::new(layer.region.minus(&other.region));
            }
        }
        layers.retain(|layer| !layer.region.is_empty());
        Ok(layers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::testing::snapshot;

    #[test]
    fn only_a_removed_or_waiting_job_is_left_out_and_only_if_it_was_not_requested() {
        let job = |name: &str| name.parse::<JobName>().unwrap();
        let reason = |choice: &JobChoice, name: &str| {
            let mut record = snapshot(1);
            record.commit.series = record.commit.series.in_job(&job(name));
            choice.reason_to_leave_out(&record)
        };
        let disk = PathBuf::from("/mnt/disk");
        let policy = [("plain", None), ("disk", Some(disk.clone())), ("wanted-disk", Some(disk.clone()))];
        let choice = JobChoice {
            wait_paths: Some(policy.map(|(name, path)| (job(name).id().unwrap(), path)).into()),
            requested: vec![job("wanted-disk"), job("wanted-removed")],
        };
        for name in ["main", "plain", "wanted-disk", "wanted-removed"] {
            assert_eq!(reason(&choice, name), None, "{name}");
        }
        assert_eq!(reason(&choice, "disk"), Some(LeftOutReason::WaitsFor(disk)));
        assert_eq!(reason(&choice, "removed"), Some(LeftOutReason::Removed));
        assert_eq!(reason(&JobChoice::new(None, &[]), "removed"), None, "an unreadable policy holds back nothing");
    }
}
