//! The plan of `storage free` for the page, which cannot see the trash, and takes only the step that can be undone.

use control::prune::freeing::FreeingStep;
use node_session::{error::CliError, session::OperatorSession};
use protocol::{replicated::PruneOptions, wire::StoragePruning};

use super::{
    PRUNE_OPTIONS, check_prune_is_unblocked, plan::FreeSpacePlan, plan_and_survey, sum_over_domains,
    survey::ClientPurge, trash::TrashContents, unfinished,
};

/// The space that can be freed, according to the last measurement.
pub struct FreeSpacePreview {
    /// The bytes, the action and the loss of each step that frees something.
    pub steps: Vec<(u64, String, String)>,
    /// The bytes that a prune alone would free, if it is worth its cost.
    pub prunable: Option<u64>,
    /// Whether the measurement has counted on repacking, so that a prune with [`Self::OPTIONS`] frees less.
    pub counts_repacking: bool,
    /// For each backup that waits for space or has left partial snapshots, its state and the steps that give it up.
    pub unfinished: Vec<(String, Vec<String>)>,
}

impl FreeSpacePreview {
    /// The options with which to measure and to prune. Nobody empties the trash afterwards, so repacking would only use
    /// space up for 14 days.
    pub const OPTIONS: PruneOptions = PruneOptions { max_unused: 100, ..PRUNE_OPTIONS };

    /// Plans the steps. Fails if a prune would stop.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession, measured: &StoragePruning) -> Result<Self, CliError> {
        check_prune_is_unblocked(measured)?;
        let (plan, survey) = plan_and_survey(session, measured, &TrashContents::default(), None).await?;
        let backups = unfinished::find(session, measured.repository, &survey.partial_snapshots).await?;
        let stuck = backups.iter().filter(|backup| backup.waits_for_space || backup.bytes_in_parts > 0);
        let unfinished = stuck.map(|backup| (backup.introduction(), backup.steps_to_give_up(&measured.name))).collect();
        Ok(Self { unfinished, ..Self::of(measured, &plan, &survey.purges) })
    }

    /// Plans only the prune, which needs no review of the snapshots. Fails if it would stop.
    pub fn without_survey(measured: &StoragePruning) -> Result<Self, CliError> {
        check_prune_is_unblocked(measured)?;
        let plan = FreeSpacePlan::new(measured, &TrashContents::default(), None).without_purge(measured, None);
        Ok(Self::of(measured, &plan, &[]))
    }

    fn of(measured: &StoragePruning, plan: &FreeSpacePlan, purges: &[ClientPurge]) -> Self {
        let steps = plan.describe_steps(false, purges).into_iter().filter(|step| step.bytes > 0);
        let freeable = sum_over_domains(measured, |usage| usage.freeable);
        Self {
            steps: steps.map(|step| (step.bytes, step.action, step.loss)).collect(),
            prunable: (plan.includes(FreeingStep::Prune) && freeable > 0).then_some(freeable),
            counts_repacking: sum_over_domains(measured, |usage| usage.to_copy) > 0,
            unfinished: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::Usage;

    use super::*;
    use crate::testing::measured;

    #[test]
    fn a_preview_without_a_survey_has_only_the_prune_and_notices_repacking() {
        for to_copy in [0, 30] {
            let usage = Usage { stored: 1000, freeable: 400, forgotten: 300, to_copy, ..Usage::default() };
            let preview = FreeSpacePreview::without_survey(&measured(vec![usage; 2])).unwrap();
            assert_eq!((preview.prunable, preview.steps.len(), preview.counts_repacking), (Some(800), 1, to_copy > 0));
        }
        let blocked = Usage { blocked: Some("a commit is unknown".into()), ..Usage::default() };
        assert!(FreeSpacePreview::without_survey(&measured(vec![blocked])).is_err());
    }
}
