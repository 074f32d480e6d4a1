//! Leads the walk through a container engine's excluded layers to the writable ones, which are data.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use env::files::{Directory, Names};
use protocol::path::{OsStr, OsString, Path, PathBuf};

use super::WalkRules;
use crate::backup::{rules::container_layers::writable_layers, scan::output::report::WalkReport};

/// The directories above the writable layers, each with its entries that lead to one.
pub type LayerRoutes = BTreeMap<PathBuf, BTreeSet<OsString>>;

impl WalkRules {
    /// Returns true if an entry that the defaults exclude has an engine's layers, so that the walk enters it after all.
    pub(super) fn enter_layers(&mut self, parent_dir: &dyn Directory, path: &Path) -> bool {
        let Some(layers) = writable_layers(parent_dir, path) else { return false };
        self.layer_routes.entry(path.into()).or_default();
        for layer in &layers {
            for step in layer.ancestors().take_while(|step| *step != path) {
                if let (Some(parent), Some(name)) = (step.parent(), step.file_name()) {
                    self.layer_routes.entry(parent.into()).or_default().insert(name.to_owned());
                }
            }
        }
        true
    }

    /// Whether a path lies below an engine's directory of layers.
    pub fn is_in_layers(&self, path: &Path) -> bool {
        path.ancestors().skip(1).any(|ancestor| self.layer_routes.contains_key(ancestor))
    }

    /// Lists the sorted names that lead to writable layers. Returns `None` if the directory is not above any.
    pub(super) fn list_layers(
        &self,
        path: &Path,
        directory: &dyn Directory,
        report: &mut WalkReport,
    ) -> Option<io::Result<Names>> {
        let route = self.layer_routes.get(path)?;
        Some(directory.names().map(|mut names| {
            names.sort();
            let is_on_route = |name: &&OsStr| route.contains(*name);
            let others: Names = names.iter().filter(|name| !is_on_route(name)).collect();
            if !self.is_in_layers(path) {
                report.count_excluded(1);
            }
            if !others.is_empty()
                && let Some(dry_run) = report.dry_run()
            {
                dry_run.list_excluded_contents(
                    path,
                    Some((directory, &others)),
                    "it holds the layers of container images",
                );
            }
            names.iter().filter(is_on_route).collect()
        }))
    }
}
