//! The states that should stop or limit the loss of a snapshot, and the commands that bring each about.

use protocol::{
    ids::MarkerId,
    replicated::{ClientReport, Presence},
};

use super::{super::*, Action, Scene};
use crate::ledger::tests::keys::{FIRST_DEPOSIT, KITS, deposit, succeed};

listed_enum! {
    /// A state of the target, or of its machine or storage.
    State, checked by meets_each_action {
        Pin,
        /// Its successor has shrunk to a hundredth.
        Hold,
        /// Its successor has not been measured, so it may yet be held.
        Unmeasured,
        /// It is an import that no admin has accepted.
        Import,
        /// It belongs to another job than `main`, whose own rules keep it.
        OtherJob,
        /// The policy no longer has its job.
        RemovedJob,
        /// It has no successor, as after the removal of a source.
        LastOfSeries,
        /// The policy has just been changed to keep it, and the leader has not applied that yet.
        LongerRule,
        /// A fixed `keep_within` covers it.
        LegalHold,
        Share,
        /// An unfinished `recover` reads it.
        UnfinishedRecovery,
        /// Its machine has just been recovered with the kit.
        RecentRecovery,
        /// Several machines use its client's keys.
        Clones,
        DamagedSuccessor,
        ForgottenSuccessor,
        /// Another machine of the domain is backing up, and may reuse its data.
        RunningBackup,
        /// The copy has it, and nothing later.
        LaggingCopy,
        /// It was erased, and the copy has it and lacks its replacement.
        UncopiedRewrite,
        /// It was erased, and its replacement has lost data since.
        DamagedReplacement,
        RecentRebuild,
        /// A copy that has it and nothing later has replaced a lost primary.
        RecentPromotion,
        /// The same, and the lost primary had pruned it.
        PrunedBeforePromotion,
        /// The same, and the copy also has a listed snapshot of another job.
        JobPrunedBeforePromotion,
        /// Its bucket has Object Lock.
        ObjectLock,
    }
}

impl State {
    pub fn needs_erasure(self) -> bool {
        matches!(self, Self::UncopiedRewrite | Self::DamagedReplacement)
    }

    pub fn has_lagging_copy(self) -> bool {
        matches!(
            self,
            Self::LaggingCopy | Self::RecentPromotion | Self::PrunedBeforePromotion | Self::JobPrunedBeforePromotion
        )
    }

    pub fn establish(self, scene: &mut Scene, action: Action) {
        match self {
            // These are part of the history that the scene has made.
            Self::Hold
            | Self::Unmeasured
            | Self::Import
            | Self::OtherJob
            | Self::RemovedJob
            | Self::LastOfSeries
            | Self::LaggingCopy
            | Self::UncopiedRewrite => {}
            // A lease lasts only hours, so `Scene::prune` starts the backup.
            Self::RunningBackup => {}
            Self::Pin => scene.pin_target(),
            Self::LongerRule => scene.set_policy(&["keep_last=9"]),
            Self::LegalHold => {
                let mut layer = layer_with_jobs(&["keep_within=365d"]);
                for setting in layer.settings.values_mut() {
                    setting.fixed = true;
                }
                scene.policy.settings.extend(layer.settings);
                scene.set_policy(&[]);
            }
            Self::Share => scene.site.share(90, Some(scene.target), scene.site.in_days(30)),
            Self::UnfinishedRecovery => {
                let report = ClientReport::default().with_unfinished_recovery(Some(vec![scene.current().id]));
                scene.site.apply(Command::RecordRuns { client: client(0), report: Box::new(report) }).unwrap();
            }
            Self::RecentRecovery => {
                // The fixture can commit only with a machine's first keys.
                if matches!(action, Action::Rewrite | Action::Erase) {
                    scene.early_replacement = Some(scene.rewrite());
                }
                scene.site.apply(deposit(FIRST_DEPOSIT)).unwrap();
                scene.site.apply(succeed(&KITS[0], 1, keys(7), &KITS[0])).unwrap();
            }
            Self::Clones => {
                let marker = |number: u8| MarkerId([number; 16]);
                for (last, next) in [(None, 1), (None, 2), (Some(1), 3)] {
                    let presence = Presence { last: last.map(marker), next: marker(next), host: "host".into() };
                    scene.site.apply(Command::RecordPresence { client: client(0), presence }).unwrap();
                }
            }
            Self::DamagedSuccessor => assert!(scene.in_primary.remove(&scene.successor.unwrap())),
            Self::ForgottenSuccessor => {
                scene.site.mark(DispositionAction::ForgetNow, &[scene.successor.unwrap()]).unwrap();
            }
            Self::DamagedReplacement => {
                let replacement = scene.current().commit.sequence;
                assert!(scene.in_primary.remove(&replacement) && scene.in_copy.remove(&replacement));
            }
            Self::RecentRebuild => scene.site.rebuild(),
            Self::RecentPromotion => scene.promote(),
            Self::PrunedBeforePromotion | Self::JobPrunedBeforePromotion => {
                scene.site.mark(DispositionAction::ForgetNow, &[scene.target]).unwrap();
                scene.prune();
                assert!(!scene.in_primary.contains(&scene.target));
                scene.promote();
            }
            Self::ObjectLock => panic!("a scene has no bucket"),
        }
    }
}
