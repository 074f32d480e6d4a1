//! The steps that `storage free` takes, with an estimate and a description of each.

use control::prune::freeing::{FreeingStep, last_step};
use node_host::human;
use protocol::wire::StoragePruning;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    sum_over_domains,
    survey::{ClientPurge, NAMED_MAX},
    trash::TrashContents,
};

pub struct FreeSpacePlan {
    /// The bytes that each step would free.
    estimates: [(FreeingStep, u64); 3],
    /// The plan consists of this step and the milder ones before it. None if no step helps.
    pub last_step: Option<FreeingStep>,
}

#[derive(Serialize, JsonSchema)]
pub struct FreeStepJson {
    step: &'static str,
    pub bytes: u64,
    pub action: String,
    pub loss: String,
}

impl FreeSpacePlan {
    pub fn new(measured: &StoragePruning, in_trash: &TrashContents, bytes_needed: Option<u64>) -> Self {
        let estimates = [
            (FreeingStep::EmptyTrash, in_trash.own_bytes),
            (FreeingStep::Prune, sum_over_domains(measured, |usage| usage.freeable)),
            (FreeingStep::Purge, sum_over_domains(measured, |usage| usage.forgotten)),
        ];
        let stored = sum_over_domains(measured, |usage| usage.stored);
        Self { estimates, last_step: last_step(&estimates, stored, bytes_needed) }
    }

    /// The plan for a storage that turns out to have no snapshot to purge.
    pub fn without_purge(&self, measured: &StoragePruning, bytes_needed: Option<u64>) -> Self {
        let estimates = self.estimates.map(|(step, bytes)| (step, if step == FreeingStep::Purge { 0 } else { bytes }));
        let stored = sum_over_domains(measured, |usage| usage.stored);
        Self { estimates, last_step: last_step(&estimates, stored, bytes_needed) }
    }

    pub fn includes(&self, step: FreeingStep) -> bool {
        self.last_step.is_some_and(|last| step <= last)
    }

    /// Describes the planned steps that this machine can take.
    pub fn describe_steps(&self, has_trash: bool, purges: &[ClientPurge]) -> Vec<FreeStepJson> {
        let mut reports = Vec::new();
        for (step, bytes) in self.estimates {
            let is_possible = step != FreeingStep::EmptyTrash || has_trash;
            if self.includes(step) && is_possible {
                reports.push(describe_step(step, bytes, purges));
            }
        }
        reports
    }
}

/// Whether another prune would free enough to be worth its cost.
pub fn is_prune_worthwhile(measured: &StoragePruning) -> bool {
    let freeable = sum_over_domains(measured, |usage| usage.freeable);
    let stored = sum_over_domains(measured, |usage| usage.stored);
    last_step(&[(FreeingStep::Prune, freeable)], stored, None).is_some()
}

fn describe_step(step: FreeingStep, bytes: u64, purges: &[ClientPurge]) -> FreeStepJson {
    match step {
        FreeingStep::EmptyTrash => FreeStepJson {
            step: "empty_trash",
            bytes,
            action: "Empty the trash.".into(),
            loss: "No prune up to now can be undone any more.".into(),
        },
        FreeingStep::Prune => FreeStepJson {
            step: "prune",
            bytes,
            action: "Prune without waiting a day.".into(),
            loss: "Interrupted backups upload their data again, and running restores may have to be repeated.".into(),
        },
        FreeingStep::Purge => {
            FreeStepJson { step: "purge", bytes, action: purge_action(purges), loss: purge_loss(purges) }
        }
    }
}

fn purge_action(purges: &[ClientPurge]) -> String {
    let count = purges.iter().map(|purge| purge.snapshots.len() as u64).sum();
    let snapshots = human::counted(count, "forgotten or expired snapshot");
    format!("Purge {snapshots} of {}.", client_names(purges.iter()))
}

fn purge_loss(purges: &[ClientPurge]) -> String {
    let mut loss = "Purged snapshots cannot be undeleted.".to_owned();
    for purge in purges.iter().filter(|purge| purge.leaves_no_complete_snapshot) {
        loss += &format!(" No complete snapshot of {:?} is left here.", purge.name);
    }
    loss
}

fn client_names<'a>(mut purges: impl Iterator<Item = &'a ClientPurge>) -> String {
    let mut names: Vec<String> = purges.by_ref().take(NAMED_MAX).map(|purge| format!("{:?}", purge.name)).collect();
    let unnamed = purges.count();
    if unnamed > 0 {
        names.push(format!("and {unnamed} more"));
    }
    names.join(", ")
}
