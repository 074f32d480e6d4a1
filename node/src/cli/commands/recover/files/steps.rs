//! The steps of a recovery's restore, and their requests.

use std::sync::Arc;

use actors_client::{ResourceLimits, RestoreRequest, snapshots::StateLayer};
use env::Files;
use node_session::error::CliError;
use protocol::path::PathBuf;
use repo::{OverwritePolicy, PathRegion, RestoreOptions, RestoreOutcome, RestoreSelection};

use super::{FinishedStep, RecoveryRestore};
use crate::cli::commands::recover::{
    destination::{RecoveryDestination, RestoreRoute},
    plan::{RecoveryPlan, paths_text},
};

/// One step of the restore: a layer, or a part of it, on one of its routes.
pub(super) struct RecoveryStep {
    pub layer: StateLayer,
    pub route: RestoreRoute,
}

pub(super) fn all_steps(plan: &RecoveryPlan, destination: &RecoveryDestination) -> Vec<RecoveryStep> {
    let parts = plan.state.layers.iter().flat_map(|layer| destination.split(layer));
    parts.map(|(layer, route)| RecoveryStep { layer, route }).collect()
}

/// The requests by which the space for the whole plan is measured. They are not for a restore.
pub fn requests_to_measure(
    files: &dyn Files,
    plan: &RecoveryPlan,
    destination: &RecoveryDestination,
    options: &RestoreOptions,
) -> Vec<RestoreRequest> {
    let steps = all_steps(plan, destination);
    let request_of = |step: &RecoveryStep| step.request(destination, options, Vec::new(), &[]);
    let mut requests: Vec<RestoreRequest> = steps.iter().map(request_of).collect();
    let RecoveryDestination::InPlace(_, placement) = destination else { return requests };

    // A file that is set aside keeps its space, so the backup's version counts as if it went to a new directory.
    for (unused_path, set_aside) in placement.set_aside_by_disk(files) {
        for step in steps.iter().filter(|step| step.route.is_in_place()) {
            let region = step.layer.region.intersection(&set_aside);
            if !region.is_empty() {
                let mut request = request_of(step);
                request.options.selection.region = Some(Arc::new(region));
                request.target.clone_from(&unused_path);
                requests.push(request);
            }
        }
    }
    requests
}

impl RecoveryStep {
    /// See [`RecoveryRestore::request`].
    pub(super) fn request(
        &self,
        destination: &RecoveryDestination,
        options: &RestoreOptions,
        paths: Vec<PathBuf>,
        except: &[PathBuf],
    ) -> RestoreRequest {
        let selection = RestoreSelection {
            paths,
            except: except.iter().filter_map(|path| self.route.below_start(path)).collect(),
            region: Some(self.layer.region.clone()),
            ..options.selection.clone()
        };
        let overwrite = match destination {
            // The region leaves out what differed in the comparison, and the policy keeps what has changed since.
            RecoveryDestination::InPlace(_, placement) if self.route.is_in_place() => {
                OverwritePolicy::after_comparison(placement.compared_at)
            }
            _ => options.overwrite,
        };
        RestoreRequest {
            snapshot: self.layer.record.clone(),
            path: self.route.start.clone(),
            target: self.route.target.clone(),
            options: RestoreOptions { selection, overwrite, ..options.clone() },
            limits: ResourceLimits::default(),
        }
    }
}

impl RecoveryRestore<'_> {
    /// Restores to the new folder the files that a step in place has kept, because they changed while it ran. Returns
    /// whether all of them are there.
    pub(super) async fn restore_kept(
        &mut self,
        step: &RecoveryStep,
        in_place: &mut RestoreOutcome,
    ) -> Result<bool, CliError> {
        let kept = std::mem::take(&mut in_place.kept_paths);
        let are_all_named = std::mem::take(&mut in_place.kept) == kept.len() as u64;
        self.output.note_verbatim(&format!(
            "Kept, with the backup's version below {}: {}",
            self.destination.text(),
            paths_text(kept.iter().map(PathBuf::as_path))
        ));
        let layer = StateLayer { region: Arc::new(PathRegion::of(kept)), ..step.layer.clone() };
        let mut is_complete = are_all_named;
        for route in self.destination.routes(&layer.region) {
            let step = RecoveryStep { layer: layer.clone(), route };
            let FinishedStep { outcome, seconds, .. } = self.restore(self.request(&step, Vec::new(), &[])).await?;
            self.summarize(&step, &outcome, seconds);
            is_complete &= outcome.problems.count == 0;
        }
        Ok(is_complete)
    }
}
