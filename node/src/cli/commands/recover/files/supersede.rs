//! Takes back the files that an earlier run has restored from older snapshots, once the newer ones can be read.
//!
//! Invariant: a file that was edited since stays. The recovery is unfinished while an older file may be left.

use std::sync::Arc;

use actors_client::SnapshotReader as _;
use env::run_blocking;
use node_host::human;
use node_session::{error::CliError, render::run_result, restore::summary};
use protocol::{ids::SnapshotId, replicated::SnapshotRecord};
use repo::{
    OverwritePolicy, PathChange, PathRegion, RepoErrorKind, RestoreOutcome, SupersededEntry, WithdrawalOutcome,
};

use super::{RecoveryRestore, RecoveryStep};
use crate::cli::commands::recover::cautions;

impl RecoveryRestore<'_> {
    /// Replaces or removes the untouched files of the snapshots in `used` that a layer has superseded.
    pub async fn supersede_older_files(&mut self, used: &[SnapshotId]) -> Result<(), CliError> {
        if !self.has_older_files {
            return Ok(());
        }
        let plan = self.plan;
        let mut is_settled = used.iter().all(|id| plan.state.can_read(id));
        for step in self.steps.clone() {
            for older in plan.state.older_than(&step.layer).filter(|record| used.contains(&record.id)) {
                is_settled &= Box::pin(self.supersede_one(older, &step)).await?;
            }
        }
        self.has_older_files = !is_settled;
        Ok(())
    }

    /// Returns whether nothing of the older snapshot is left in the paths of the step.
    async fn supersede_one(&mut self, older: &SnapshotRecord, step: &RecoveryStep) -> Result<bool, CliError> {
        let (entries, is_compared) = self.superseded_entries(older, step).await?;
        let files = self.env.files.clone();
        let target = step.route.target.clone();
        let continued = self.overwrite_for_older;
        let withdraw = move || repo::withdraw_superseded(&*files, &target, continued, entries);
        let WithdrawalOutcome { outdated, removed, problems } = run_blocking(&*self.env.blocking, withdraw).await;

        let mut outcome = RestoreOutcome::default();
        if !outdated.is_empty() {
            let mut request = self.request(step, Vec::new(), &[]);
            request.options.selection.region = Some(Arc::new(PathRegion::of(outdated)));
            request.options.overwrite = OverwritePolicy::Always;
            outcome = self.restore(request).await?.outcome;
        }
        let replaced = outcome.files + outcome.unchanged + outcome.others;
        if replaced + removed > 0 {
            self.output.note(&format!(
                "An earlier run took files from {}. This run has replaced {} with newer versions, and removed {removed} \
                 that had been deleted since.",
                cautions::snapshot_label(older),
                human::counted(replaced, "item")
            ));
        }
        summary::finish(&outcome, self.output);
        run_result::report_file_errors(&problems, "could not be removed", self.output);
        Ok(is_compared && outcome.problems.count + problems.count == 0)
    }

    /// The entries of the older snapshot that the step's layer has superseded, and whether all could be compared.
    async fn superseded_entries(
        &mut self,
        older: &SnapshotRecord,
        step: &RecoveryStep,
    ) -> Result<(Vec<SupersededEntry>, bool), CliError> {
        let destination = self.destination;
        let mut entries = Vec::new();
        let mut visit = |change: &PathChange<'_>| {
            if step.layer.region.contains(change.path)
                && let Ok(restored) = destination.restored_path(change.path).strip_prefix(&step.route.target)
            {
                entries.extend(SupersededEntry::of(change, restored));
            }
            true
        };
        match self.client.diff(older, &step.layer.record, "/".into(), &mut visit).await {
            Ok(_) => Ok((entries, true)),
            // One of them is still damaged, or they are in different storages.
            Err(error)
                if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound | RepoErrorKind::Invalid) =>
            {
                Ok((entries, false))
            }
            Err(error) => Err(CliError::from(error).hint("Run the same command again to continue.")),
        }
    }
}
