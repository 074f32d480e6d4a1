//! The actions that destroy or give up data, with the commands and the preview of each.
//!
//! Some destroy nothing by themselves, such as a rebuild. They are dangerous if they end a state that keeps a snapshot,
//! so their target is one that retention would take without the state.

use std::sync::Mutex;

use protocol::{
    job::JobName,
    record::{AcceptedImports, ReleasedHolds, Selector},
    wire::ClientStatus,
};

use super::{
    super::*,
    Scene, State,
    scene::{COPY_SLOT, HistoryKind},
};
use crate::{
    copies::{CopyContents, Restorability},
    policy::{
        JobKey, Policies,
        preview::{ChangePreview, FleetFacts, RetentionChange},
    },
    retention::{ACCEPT_IMPORTS, HOLDS_FIELD},
    snapshots::{ForgetSelection, RetentionState},
};

listed_enum! {
    /// A command, or the leader's background work.
    Action, checked by destroys_target_without_a_state {
        /// The rules expire the target, and the weekly prune follows.
        Retention,
        /// The target expired over a week ago, before the state began.
        Prune,
        /// `storage free`, with the same target.
        FreeStorage,
        /// `policy set` lowers `keep_last`.
        ShortenRule,
        /// `policy set retention_holds=false`.
        DisableHolds,
        /// `snapshot release-holds` for the target's series.
        ReleaseHolds,
        /// The same for another series.
        ReleaseOtherHolds,
        AcceptImports,
        Unpin,
        /// `snapshot forget --now` with the target's id.
        Forget,
        /// `snapshot forget --expired --now`.
        ForgetExpired,
        /// `snapshot forget --job main --all`.
        ForgetJob,
        /// `snapshot forget --all`.
        ForgetMachine,
        /// `snapshot forget --revoked-for`.
        ForgetRevoked,
        /// `snapshot rewrite`, without the erasure.
        Rewrite,
        /// `snapshot erase --now`. The replacement becomes the target.
        Erase,
        /// `storage copy promote`, after a round unless the copy lags.
        Promote,
        /// `cluster rebuild` from the primary.
        Rebuild,
        /// The policy loses all jobs but `main`.
        RemoveJobs,
        /// `client revoke`.
        RemoveMachine,
        RemoveCopy,
        RemoveStorage,
        RemoveDomain,
        /// `storage copy free`, and the sweep of a copy.
        FreeCopy,
        /// `node empty-trash`.
        EmptyTrash,
    }
}

impl Action {
    /// Whether the action is a prune, so that no grace period passes between the two.
    pub fn is_prune(self) -> bool {
        matches!(self, Self::Prune | Self::FreeStorage)
    }

    pub fn history(self) -> HistoryKind {
        match self {
            Self::DisableHolds | Self::ReleaseHolds => HistoryKind::ShrinkingBackups,
            Self::AcceptImports => HistoryKind::Imports,
            _ => HistoryKind::Backups,
        }
    }

    /// Makes the target something that this action would destroy.
    pub fn prepare(self, scene: &mut Scene) {
        if self.is_prune() {
            scene.site.expire(&[scene.target], &[]).unwrap();
            scene.site.wait(8);
        } else if self == Self::ShortenRule {
            scene.set_policy(&["keep_last=9"]);
        } else if self == Self::Unpin {
            scene.pin_target();
        } else if self == Self::RemoveJobs {
            scene.set_policy(&["sources@mail=/mail", "keep_last@mail=9"]);
        }
    }

    /// Takes the action, and returns the snapshots that its preview names.
    pub fn take(self, scene: &mut Scene) -> Vec<SnapshotRecord> {
        let current = scene.current();
        let every_lease = LeaseId { incarnation: u32::MAX, index: 0 };
        let all = ForgetSelection { all: true, ..ForgetSelection::default() };
        let at_once = ForgetSelection { skips_grace: true, ..ForgetSelection::default() };
        let mut named = Vec::new();
        match self {
            Self::Retention | Self::Prune => {}
            Self::FreeStorage => {
                // The leader applies retention within seconds of a change.
                if !scene.has(State::LongerRule) {
                    scene.apply_retention();
                }
                let spares_expired = scene.history(&[]).pause_reason.is_some();
                named = forget(scene, &ForgetSelection { forgotten: true, spares_expired, ..at_once });
            }
            Self::ShortenRule => named = change_policy(scene, "keep_last=1"),
            Self::DisableHolds => named = change_policy(scene, "retention_holds=false"),
            Self::ReleaseHolds | Self::ReleaseOtherHolds => {
                let series = if self == Self::ReleaseHolds { current.commit.series } else { series_of_job("mail") };
                named = expiring_with(scene, &[(HOLDS_FIELD.into(), "false".into())]);
                named.retain(|snapshot| snapshot.commit.series == series);
                let released = ReleasedHolds::none(client(0)).with_release(Some(series), every_lease);
                scene.publish(Payload::ReleasedHolds(released));
            }
            Self::AcceptImports => {
                named = expiring_with(scene, &[(ACCEPT_IMPORTS.into(), String::new())]);
                let accepted = AcceptedImports { client: client(0), through: every_lease, more: Default::default() };
                scene.publish(Payload::AcceptedImports(accepted));
            }
            Self::Unpin => {
                scene.site.mark(DispositionAction::Unpin, &[current.commit.sequence]).unwrap();
                named.push(current);
            }
            Self::Forget => {
                let target = scene.site.snapshot(scene.target);
                named = forget(scene, &ForgetSelection { named: vec![&target], ..at_once });
            }
            Self::ForgetExpired => named = forget(scene, &ForgetSelection { expired: true, ..at_once }),
            Self::ForgetJob => named = forget(scene, &ForgetSelection { job: Some(&JobName::main()), ..all }),
            Self::ForgetMachine => named = forget(scene, &all),
            Self::ForgetRevoked => {
                scene.site.records.insert(revocation(ADMIN, 0));
                named = forget(scene, &all);
            }
            Self::Rewrite => _ = scene.rewrite(),
            Self::Erase => {
                let original = current.commit.sequence;
                let replacement = scene.rewrite();
                scene.site.link(&[(original, replacement)]).unwrap();
                scene.site.mark(DispositionAction::ForgetNow, &[original]).unwrap();
                if scene.target == original {
                    scene.target = replacement;
                }
            }
            Self::Promote => named = promote(scene),
            Self::Rebuild => scene.site.rebuild(),
            Self::RemoveJobs => {
                scene.policy.settings.retain(|key, _| JobKey::parse(key).unwrap().job.is_main());
                scene.set_policy(&[]);
            }
            Self::RemoveMachine => _ = scene.site.records.insert(revocation(ADMIN, 0)),
            Self::RemoveCopy => {
                let slot = scene.storage.copies()[0].slot;
                scene.storage.remove_copy(slot).unwrap();
                scene.publish(Payload::Storage(scene.storage.clone()));
            }
            Self::RemoveStorage | Self::RemoveDomain | Self::FreeCopy | Self::EmptyTrash => {
                panic!("{self:?} is decided outside this crate")
            }
        }
        named
    }
}

/// The snapshots that a preview with these settings shows as expiring.
fn expiring_with(scene: &Scene, overrides: &[(String, String)]) -> Vec<SnapshotRecord> {
    let review = scene.review(Some(overrides)).into_iter();
    let expiring = review.filter(|reviewed| RetentionState::of(reviewed) == RetentionState::Expire);
    expiring.map(|reviewed| reviewed.record).collect()
}

fn change_policy(scene: &mut Scene, setting: &str) -> Vec<SnapshotRecord> {
    let policies = |scene: &Scene| Policies::from([(Selector::Cluster, scene.policy.clone())]);
    let before = scene.clone();
    scene.set_policy(&[setting]);
    let changes = retention_changes(&before, [policies(&before), policies(scene)]);
    changes.iter().flat_map(|change| expiring_with(&before, &change.rules)).collect()
}

/// The part of a policy's preview that concerns retention. It is cached, because a preview takes as long as ten scenes.
fn retention_changes(scene: &Scene, policies: [Policies; 2]) -> Vec<RetentionChange> {
    type CachedPreview = ([Policies; 2], Vec<RetentionChange>);
    static CACHE: Mutex<Vec<CachedPreview>> = Mutex::new(Vec::new());
    let mut cache = CACHE.lock().unwrap();
    if let Some((_, changes)) = cache.iter().find(|(cached, _)| *cached == policies) {
        return changes.clone();
    }

    let machine = ClientStatus {
        connected: true,
        snapshots: scene.site.ledger.snapshots_count(&client(0)) as u64,
        ..ClientStatus::new(scene.site.ledger.enrollment(&client(0)).unwrap().clone())
    };
    let fleet = FleetFacts {
        clients: &[machine],
        records: &scene.site.records,
        now: scene.site.now(),
        domain_bytes: None,
        unusable_storages: None,
    };
    let changes = ChangePreview::new(&policies[0], &policies[1], Some(&fleet)).retention;
    cache.push((policies, changes.clone()));
    changes
}

fn forget(scene: &mut Scene, selection: &ForgetSelection<'_>) -> Vec<SnapshotRecord> {
    let overrides: Option<&[(String, String)]> = (selection.expired || selection.forgotten).then_some(&[]);
    let selected = selection.apply(&scene.review(overrides));
    let sequences: Vec<u64> = selected.iter().map(|snapshot| snapshot.commit.sequence).collect();

    let action = if selection.skips_grace { DispositionAction::ForgetNow } else { DispositionAction::Forget };
    let mut statement = scene.site.statement(action, &sequences);
    match selection.job {
        Some(job) if selection.all => statement.gives_up_job = Some((scene.site.now(), job.id())),
        None if selection.all => statement.gives_up_all_at = Some(scene.site.now()),
        _ => {}
    }
    scene.site.sign(ADMIN, &statement).unwrap();
    selected
}

fn promote(scene: &mut Scene) -> Vec<SnapshotRecord> {
    if !scene.has(State::LaggingCopy) {
        scene.run_round();
    }
    let ledger = &scene.site.ledger;
    let contents = CopyContents::of(&ledger.location_state(&repository(1), COPY_SLOT));
    let listed = ledger.visible_snapshots(&client(0)).into_iter();
    let not_copied = listed.filter(|snapshot| contents.restorability_in(ledger, snapshot) != Restorability::Yes);
    let named = not_copied.cloned().collect();
    scene.promote();
    named
}
