//! The `found-sources` file: the folders and disks that the default sources have come to include, and those that wait.

use control::policy::PolicyLayers;
use env::Env;
use protocol::{path::Path, replicated::WaitingDisks};
use repo::BackupRules;

use crate::{
    policy::path_rules,
    state::{self, formats::FoundSources},
};

/// A longer path is not reported, because reports must stay small.
const PATH_BYTES_MAX: usize = 255;

impl FoundSources {
    pub fn load(env: &Env) -> Self {
        state::FOUND_SOURCES.load(&*env.disk).unwrap_or_default()
    }

    /// Saves it under the backup lock. After a failure, the next backup judges the new paths again.
    pub async fn save(self, env: &Env) {
        if self != Self::load(env)
            && let Err(failure) = state::FOUND_SOURCES.save(env, self).await
        {
            tracing::warn!(%failure, "cannot remember which disks are backed up");
        }
    }

    /// Whether a disk or a folder is included already.
    pub fn has(&self, path: &Path, is_disk: bool) -> bool {
        let path = path.to_string_lossy();
        self.disks.contains(&*path) || !is_disk && self.folders.contains(&*path)
    }

    /// The waiting paths about which the policy has not decided since the last backup.
    pub(super) fn undecided(mut self, policy: Option<&PolicyLayers>) -> Option<WaitingDisks> {
        if let Some(layers) = policy.filter(|_| !self.waiting.is_empty()) {
            let discovery = layers.discovery()?;
            let rules = BackupRules {
                path_rules: path_rules(layers, |resolved| resolved),
                ignores_case: layers.system.ignores_case(),
                ..BackupRules::default()
            };
            let is_excluded = |path: &str| {
                matches!(rules.deciding_pattern(Path::new("/"), Path::new(path), true), Ok(Some((true, _))))
            };
            self.waiting.retain(|path| discovery.is_undecided(path) && !is_excluded(path));
        }
        let first_path = self.waiting.first()?;
        let first_path = if first_path.len() <= PATH_BYTES_MAX { first_path.clone() } else { String::new() };
        Some(WaitingDisks { count: self.waiting.len() as u64, first_path })
    }
}
