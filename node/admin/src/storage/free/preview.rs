//! The plan of `storage free` for the page, which cannot see the trash, and takes only the step that can be undone.

use control::prune::freeing::FreeingStep;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{
    replicated::PruneOptions,
    wire::{StoragePruning, StorageSpace},
};

use super::{PRUNE_OPTIONS, check_prune_is_unblocked, plan_and_survey, sum_over_domains, trash::TrashContents};

/// The space that can be freed, according to the last measurement.
pub struct FreeSpacePreview {
    /// The bytes, the action and the loss of each step that frees something.
    pub steps: Vec<(u64, String, String)>,
    /// The bytes that a prune alone would free, if it is worth its cost.
    pub prunable: Option<u64>,
}

impl FreeSpacePreview {
    /// The options with which to measure.
    pub const MEASURE_OPTIONS: PruneOptions = PRUNE_OPTIONS;

    /// Plans the steps. Fails if a prune would stop.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, measured: &StoragePruning) -> Result<Self, CliError> {
        check_prune_is_unblocked(measured)?;
        let (plan, survey) = plan_and_survey(session, measured, &TrashContents::default(), None).await?;
        let steps = plan.describe_steps(false, &survey.purges).into_iter().filter(|step| step.bytes > 0);
        let freeable = sum_over_domains(measured, |usage| usage.freeable);
        Ok(Self {
            steps: steps.map(|step| (step.bytes, step.action, step.loss)).collect(),
            prunable: (plan.includes(FreeingStep::Prune) && freeable > 0).then_some(freeable),
        })
    }

    /// The options of a prune after which nobody empties the trash. Repacking first needs more space, because the old
    /// packs stay in the trash, so it is left out unless the new ones fit twice.
    pub fn prune_options(measured: &StoragePruning, space: Option<StorageSpace>) -> PruneOptions {
        let to_copy = sum_over_domains(measured, |usage| usage.to_copy);
        let has_space = space.is_none_or(|space| to_copy.saturating_mul(2) < space.free);
        if has_space { PRUNE_OPTIONS } else { PruneOptions { max_unused: 100, ..PRUNE_OPTIONS } }
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Usage;

    use super::*;
    use crate::testing::measured;

    #[test]
    fn a_prune_from_the_page_never_fills_the_disk_and_is_never_irreversible() {
        let storage = measured(vec![Usage { to_copy: 30, ..Usage::default() }; 2]);
        for (free, max_unused) in [(0, 100), (100, 100), (121, 2)] {
            let space = StorageSpace { capacity: 1000, free, is_stated: false, growth_per_day: None };
            let options = FreeSpacePreview::prune_options(&storage, Some(space));
            assert_eq!((options.max_unused, options.irreversible, options.ignore_unknown), (max_unused, false, false));
        }
    }
}
