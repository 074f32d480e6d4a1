//! Fills the directories that are damaged in a snapshot of the last state from older snapshots.
//!
//! Invariant: an older version never replaces an existing file, and the user is told which paths are older.

use node_session::error::CliError;
use protocol::path::PathBuf;
use repo::Kind;

use super::{Done, Files, Job, RestoredSnapshot};
use crate::cli::commands::recover::{cautions, job::StoredJob};

impl Files<'_> {
    /// Restores what a step has lost to damaged directories, except for the paths in `restored_first`.
    pub(super) async fn fill(
        &mut self,
        damaged: &Job,
        restored_first: &[PathBuf],
        stored_recovery: &mut StoredJob,
    ) -> Result<Vec<RestoredSnapshot>, CliError> {
        let fillers = match Box::pin(self.plan.fillers(self.client, &damaged.layer)).await {
            Ok(fillers) => fillers,
            // The step has already reported the damage.
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => Vec::new(),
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
            let routes = self.destination.routes(&layer.region);
            let Some(route) = routes.into_iter().find(|route| *route == damaged.route) else { continue };
            let step = Job { layer, route };
            let mut request = self.request(&step, Vec::new(), restored_first);
            request.options.overwrite = self.filling;
            let Done { outcome, seconds, .. } = self.restore(request).await?;
            if !outcome.is_empty() {
                self.reporter.show_worded(cautions::filled(&damaged.layer.record, &step.layer));
            }
            restored.push(self.summarize(&step, &outcome, seconds));
        }
        Ok(restored)
    }
}
