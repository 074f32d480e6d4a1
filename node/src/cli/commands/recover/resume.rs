//! The file `recovery` in the data directory, with which a repeated `recover --to` continues an unfinished one.
//!
//! Invariant: a path that was announced as ready is not written again while it exists, because its owner may have
//! edited it since.

use std::collections::BTreeSet;

use actors_client::snapshots::StateLayer;
use actors_client::state::RECOVERY;
use env::{Env, run_blocking};
use node_host::{read_json_or_warn, text::safe_path};
use protocol::{
    path::{Path, PathBuf},
    time::UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::{destination::RecoveryDestination, plan::job_name};

/// The progress of a restore. Paths are stored as they are shown.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RecoveryProgress {
    destination: String,
    /// Whether the destination had none of the files when the restore began, so that it has written those that exist.
    pub was_free: bool,
    /// The urgent paths that are restored.
    ready: Vec<String>,
    /// The start of the first run that wrote to the destination.
    #[serde(default)]
    pub began: Option<UnixMillis>,
    /// Whether a run has taken files from older snapshots because of damage.
    #[serde(default)]
    pub has_older_files: bool,
    /// The copies that runs have left of files which they could restore only in part.
    #[serde(default)]
    pub partial_copies: BTreeSet<String>,
    /// The jobs that a finished recovery has restored, if it left out others.
    #[serde(default)]
    restored_jobs: Vec<String>,
}

impl RecoveryProgress {
    /// The progress of an unfinished restore to this destination, or else a new start.
    pub async fn load(env: &Env, destination: String) -> Self {
        let disk = env.disk.clone();
        let read = move || read_json_or_warn::<Self>(&*disk, RECOVERY.name, "an unfinished recovery starts again");
        let saved = run_blocking(&*env.blocking, read).await.filter(|saved| saved.destination == destination);
        saved.unwrap_or(Self { destination, ..Self::default() })
    }

    /// Drops the layers that a finished recovery has restored and that are still there, so that a run with `--with-job`
    /// adds only the other jobs. Returns the names of their jobs.
    pub async fn skip_restored(
        env: &Env,
        destination: &RecoveryDestination,
        layers: &mut Vec<StateLayer>,
    ) -> BTreeSet<String> {
        let restored_jobs = Self::load(env, destination.text()).await.restored_jobs;
        let mut skipped = BTreeSet::new();
        for layer in layers.iter().filter(|layer| restored_jobs.contains(&job_name(layer))) {
            let roots: Vec<PathBuf> = layer.region.roots().map(|root| destination.restored_path(root)).collect();
            let files = env.files.clone();
            if run_blocking(&*env.blocking, move || roots.iter().any(|root| files.stat(root).is_ok())).await {
                skipped.insert(job_name(layer));
            }
        }
        layers.retain(|layer| !skipped.contains(&job_name(layer)));
        skipped
    }

    /// Records the jobs of a recovery that has finished without some others.
    pub async fn save_restored(env: &Env, destination: &RecoveryDestination, jobs: impl Iterator<Item = String>) {
        Self { destination: destination.text(), restored_jobs: jobs.collect(), ..Self::default() }.save(env).await;
    }

    pub fn is_ready(&self, path: &Path) -> bool {
        self.ready.contains(&safe_path(path))
    }

    pub fn set_ready(&mut self, path: &Path) {
        self.ready.push(safe_path(path));
    }

    /// Saves the progress. A failure must not stop the recovery.
    pub async fn save(&self, env: &Env) {
        let disk = env.disk.clone();
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        if let Err(error) = run_blocking(&*env.blocking, move || disk.replace(RECOVERY.name, &bytes)).await {
            tracing::warn!("cannot save the progress; after an interruption, continue with --overwrite never: {error}");
        }
    }
}
