//! Fills the directories that are damaged in a snapshot of the last state from older snapshots.
//!
//! Invariant: an older version never replaces an existing file, and the user is told which paths are older.

use node_session::error::CliError;
use protocol::path::PathBuf;
use repo::RepoErrorKind;

use super::{FinishedStep, RecoveryRestore, RecoveryStep, RestoredSnapshot};
use crate::cli::commands::recover::{cautions, job::StoredRecovery};

impl RecoveryRestore<'_> {
    /// Restores what a step has lost to damaged directories, except for the paths in `restored_first`.
    pub(super) async fn fill_from_older(
        &mut self,
        damaged: &RecoveryStep,
        restored_first: &[PathBuf],
        stored_recovery: &mut StoredRecovery,
    ) -> Result<Vec<RestoredSnapshot>, CliError> {
        let fillers = match Box::pin(self.plan.state.layers_to_fill(self.client, &damaged.layer)).await {
            Ok(fillers) => fillers,
            // The step has already reported the damage.
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => Vec::new(),
            Err(error) => return Err(CliError::from(error).hint("Run the same command again to continue.")),
        };
        if fillers.is_empty() {
            return Ok(Vec::new());
        }
        stored_recovery.save(self.client, &fillers).await;
        self.resume.has_older_files = true;
        self.resume.save(self.env).await;

        let mut restored = Vec::new();
        for layer in fillers {
            // Each drive of the layer has a step of its own.
            if !damaged.route.is_in_place() && !self.destination.routes(&layer.region).contains(&damaged.route) {
                continue;
            }
            let step = RecoveryStep { layer, route: damaged.route.clone() };
            let mut request = self.request(&step, Vec::new(), restored_first);
            request.options.overwrite = self.overwrite_for_older;
            let FinishedStep { outcome, seconds, .. } = self.restore(request).await?;
            if !outcome.is_empty() {
                self.reporter.show_worded(cautions::filled_from_older(&damaged.layer.record, &step.layer));
            }
            restored.push(self.summarize(&step, &outcome, seconds));
        }
        Ok(restored)
    }
}
