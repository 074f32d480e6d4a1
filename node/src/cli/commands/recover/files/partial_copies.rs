//! Remembers the partial copies of damaged files, so that the run which finishes the recovery can name them.
//!
//! They are never deleted, because their owners may have edited them.

use env::run_blocking;
use protocol::path::Path;
use repo::RestoreOutcome;

use super::RecoveryRestore;
use crate::cli::commands::recover::plan::paths_text;

impl RecoveryRestore<'_> {
    pub(super) async fn record_partial_copies(&mut self, outcome: &RestoreOutcome) {
        let copies = outcome.problems.listed.iter().map(|problem| repo::damaged_copy_path(Path::new(&problem.path)));
        let copies = self.existing_paths(copies.map(|copy| copy.to_string_lossy().into_owned()).collect()).await;
        if !copies.is_empty() {
            self.resume.partial_copies.extend(copies);
            self.resume.save(self.env).await;
        }
    }

    pub(super) async fn note_partial_copies(&self) {
        let copies = self.existing_paths(self.resume.partial_copies.iter().cloned().collect()).await;
        if !copies.is_empty() {
            self.output.note_verbatim(&format!(
                "Note: An earlier run has left partial copies. Delete them, unless somebody has edited them: {}",
                paths_text(copies.iter().map(Path::new))
            ));
        }
    }

    async fn existing_paths(&self, mut paths: Vec<String>) -> Vec<String> {
        let files = self.env.files.clone();
        let filter = move || {
            paths.retain(|path| files.stat(Path::new(path)).is_ok());
            paths
        };
        run_blocking(&*self.env.blocking, filter).await
    }
}
