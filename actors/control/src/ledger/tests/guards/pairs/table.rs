//! The verdict on each pair.
//!
//! Invariant: no match has a wildcard, so a new action or state does not compile until its pairs are judged.

use self::Verdict::{Elsewhere, Impossible, Named, Spared, Untested};
use super::{
    Action,
    State::{self, *},
};

/// The fate of the target when an action meets a state.
pub enum Verdict {
    /// It stays, and would be gone without the state.
    Spared,
    /// The state is not meant to stop the action. The target is gone, and a preview has named it.
    Named,
    /// The two cannot meet, for this reason.
    Impossible(&'static str),
    /// Another crate decides. These are the text of the file that tests the pair, and the name of the test.
    Elsewhere(&'static str, &'static str),
    /// Another crate decides, and no test is known to cover the pair.
    Untested(&'static str),
}

impl Verdict {
    pub fn is_played(&self) -> bool {
        matches!(self, Spared | Named)
    }
}

macro_rules! tested_in {
    ($path:literal, $test:ident) => {
        Elsewhere(include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../", $path)), stringify!($test))
    };
}

const LEDGER_ONLY: Verdict = Impossible("the action deletes no object, so only the prune after it meets the lock");
const PURGED: Verdict = Impossible("a purged snapshot has no mark that could change, and gets no replacement");

const LOCKED_PRUNE: Verdict =
    tested_in!("node/tests/cli/storage/object_lock/mod.rs", renewed_locks_outlast_an_attack_by_the_buckets_owner);
const LOCKED_SPACE_STAYS: Verdict =
    tested_in!("node/tests/cli/storage/object_lock/mod.rs", locked_bucket_is_not_called_freed_or_erased);
const LEAVER_STAYS: Verdict =
    tested_in!("node/admin/src/client/leavers.rs", the_longest_fixed_keep_within_of_a_name_keeps_its_snapshots);
const ORIGINAL_IN_USE: Verdict = tested_in!(
    "node/admin/src/erase/tests.rs",
    a_shared_or_recovering_original_stays_and_a_held_one_needs_a_replacement
);
const ERASURE_WAITS: Verdict =
    tested_in!("node/admin/src/erase/tests.rs", originals_wait_until_every_replacement_is_checked_and_whole);
const ORIGINAL_STANDS_IN: Verdict = tested_in!(
    "node/tests/cli/safety/copies/takeovers.rs",
    an_original_waits_for_the_copy_and_stands_in_after_a_promotion
);
const REMOVAL_REFUSED: Verdict =
    tested_in!("node/tests/cli/storage/removal.rs", a_storage_and_a_domain_are_removed_only_when_nothing_needs_them);
const COPY_KEEPS_LISTED: Verdict =
    tested_in!("node/tests/cli/safety/copies/upkeep.rs", pruned_packs_leave_the_copy_only_after_the_delay);
const FULL_COPY_WARNS: Verdict =
    tested_in!("node/tests/cli/cures/disks.rs", advice_cures_a_formatted_a_full_and_a_small_disk);
const DAMAGE_STOPS_FREEING: Verdict =
    tested_in!("node/admin/src/storage/free/tests.rs", the_trash_stays_while_any_orchestrator_has_a_suspect_object);
const DAMAGE_IS_NAMED: Verdict = tested_in!(
    "node/tests/cli/safety/copies/takeovers.rs",
    damage_stops_emptying_the_trash_and_warns_of_removing_a_copy
);

pub fn verdict(action: Action, state: State) -> Verdict {
    match action {
        Action::Retention
        | Action::ReleaseOtherHolds
        | Action::ForgetExpired
        | Action::RemoveJobs
        | Action::RemoveMachine => by_rules(state),
        Action::Prune => prune(state),
        Action::FreeStorage => free_storage(state),
        Action::ShortenRule => shorten_rule(state),
        Action::DisableHolds => disable_holds(state),
        Action::ReleaseHolds => release_holds(state),
        Action::AcceptImports => accept_imports(state),
        Action::Unpin => unpin(state),
        Action::Forget => forget(state),
        Action::ForgetJob => forget_job(state),
        Action::ForgetMachine => forget_machine(state),
        Action::ForgetRevoked => forget_revoked(state),
        Action::Rewrite => rewrite(state),
        Action::Erase => erase(state),
        Action::Promote => promote(state),
        Action::Rebuild => rebuild(state),
        Action::RemoveCopy => remove_copy(state),
        Action::RemoveStorage | Action::RemoveDomain => remove_unused(state),
        Action::FreeCopy => free_copy(state),
        Action::EmptyTrash => empty_trash(state),
    }
}

/// The rules decide, and every state that keeps a snapshot outlasts the action.
#[rustfmt::skip]
fn by_rules(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor
        | RunningBackup | UncopiedRewrite | DamagedReplacement | RecentPromotion | PrunedBeforePromotion
        | JobPrunedBeforePromotion => Spared,
        LaggingCopy | RecentRebuild => Named,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn prune(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor
        | RunningBackup | UncopiedRewrite | DamagedReplacement | RecentRebuild | RecentPromotion
        | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        LaggingCopy => Named,
        ObjectLock => LOCKED_PRUNE,
    }
}

/// The preview counts the snapshots of each machine.
#[rustfmt::skip]
fn free_storage(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | DamagedSuccessor | ForgottenSuccessor | RunningBackup | UncopiedRewrite
        | RecentRecovery | Clones | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        LaggingCopy | DamagedReplacement | RecentRebuild => Named,
        ObjectLock => LOCKED_SPACE_STAYS,
    }
}

#[rustfmt::skip]
fn shorten_rule(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup
        | UncopiedRewrite | DamagedReplacement | RecentPromotion | PrunedBeforePromotion
        | JobPrunedBeforePromotion => Spared,
        LongerRule | LaggingCopy | RecentRebuild => Named,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn disable_holds(state: State) -> Verdict {
    match state {
        Pin | OtherJob | RemovedJob | LongerRule | LegalHold | Share | UnfinishedRecovery | RecentRecovery
        | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup | UncopiedRewrite | DamagedReplacement
        | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        Hold | Unmeasured | LaggingCopy | RecentRebuild => Named,
        Import | LastOfSeries => Impossible("only a backup that has a successor is held"),
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn release_holds(state: State) -> Verdict {
    match state {
        Pin | Unmeasured | OtherJob | RemovedJob | LongerRule | LegalHold | Share | UnfinishedRecovery
        | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup | UncopiedRewrite
        | DamagedReplacement | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        Hold | LaggingCopy | RecentRebuild => Named,
        Import | LastOfSeries => Impossible("only a backup that has a successor is held"),
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn accept_imports(state: State) -> Verdict {
    match state {
        Pin | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold | Share | UnfinishedRecovery
        | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup | UncopiedRewrite
        | DamagedReplacement | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        Import | LaggingCopy | RecentRebuild => Named,
        Hold | Unmeasured => Impossible("imports are not measured, and get no hold"),
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn unpin(state: State) -> Verdict {
    match state {
        Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup
        | RecentPromotion => Spared,
        Pin | LaggingCopy | UncopiedRewrite | DamagedReplacement | RecentRebuild => Named,
        PrunedBeforePromotion | JobPrunedBeforePromotion => PURGED,
        ObjectLock => LEDGER_ONLY,
    }
}

/// An admin who names a snapshot overrules every reason of retention but a pin.
#[rustfmt::skip]
fn forget(state: State) -> Verdict {
    match state {
        Pin | RunningBackup | UncopiedRewrite => Spared,
        Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | LaggingCopy
        | DamagedReplacement | RecentRebuild | RecentPromotion => Named,
        PrunedBeforePromotion | JobPrunedBeforePromotion => PURGED,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn forget_job(state: State) -> Verdict {
    match state {
        Pin | OtherJob | RemovedJob | RunningBackup | UncopiedRewrite | DamagedReplacement => Spared,
        Hold | Unmeasured | Import | LastOfSeries | LongerRule | LegalHold | Share | UnfinishedRecovery
        | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | LaggingCopy | RecentRebuild
        | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Named,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn forget_machine(state: State) -> Verdict {
    match state {
        Pin | RunningBackup | UncopiedRewrite | DamagedReplacement => Spared,
        Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | LaggingCopy
        | RecentRebuild | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Named,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn forget_revoked(state: State) -> Verdict {
    match state {
        Pin | RunningBackup | UncopiedRewrite | DamagedReplacement => Spared,
        Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | LaggingCopy
        | RecentRebuild | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Named,
        LegalHold => LEAVER_STAYS,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn rewrite(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor
        | RunningBackup | LaggingCopy | UncopiedRewrite | RecentPromotion => Spared,
        RecentRebuild => Named,
        DamagedReplacement => Impossible("a damaged snapshot gets no replacement"),
        PrunedBeforePromotion | JobPrunedBeforePromotion => PURGED,
        ObjectLock => Impossible("a rewrite only adds objects"),
    }
}

/// The command also refuses a held original. The ledger does not, and passes the hold on.
#[rustfmt::skip]
fn erase(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup | UncopiedRewrite
        | RecentPromotion => Spared,
        LaggingCopy | RecentRebuild => Named,
        Share | UnfinishedRecovery => ORIGINAL_IN_USE,
        DamagedReplacement => ERASURE_WAITS,
        PrunedBeforePromotion | JobPrunedBeforePromotion => PURGED,
        ObjectLock => LOCKED_SPACE_STAYS,
    }
}

#[rustfmt::skip]
fn promote(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor
        | RunningBackup | LaggingCopy | DamagedReplacement => Spared,
        RecentRebuild => Named,
        UncopiedRewrite => ORIGINAL_STANDS_IN,
        RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => {
            Impossible("the only other location is the lost primary")
        }
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn rebuild(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup
        | UncopiedRewrite | DamagedReplacement | RecentPromotion | PrunedBeforePromotion
        | JobPrunedBeforePromotion => Spared,
        LaggingCopy | RecentRebuild => Named,
        ObjectLock => LEDGER_ONLY,
    }
}

/// The command deletes no object, so the copy still restores with `--from-storage`.
#[rustfmt::skip]
fn remove_copy(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | ForgottenSuccessor | RunningBackup
        | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => Spared,
        LaggingCopy | UncopiedRewrite | RecentRebuild => Named,
        DamagedSuccessor | DamagedReplacement => DAMAGE_IS_NAMED,
        ObjectLock => LEDGER_ONLY,
    }
}

#[rustfmt::skip]
fn remove_unused(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LongerRule | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | DamagedSuccessor | ForgottenSuccessor | RunningBackup
        | LaggingCopy | UncopiedRewrite | DamagedReplacement | RecentRebuild | RecentPromotion
        | PrunedBeforePromotion | JobPrunedBeforePromotion | ObjectLock => {
            Impossible("the command is refused while any snapshot is listed, and deletes no object")
        }
        LastOfSeries => REMOVAL_REFUSED,
    }
}

#[rustfmt::skip]
fn free_copy(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LongerRule | LegalHold | Share
        | UnfinishedRecovery | RecentRecovery | Clones | ForgottenSuccessor | RunningBackup | UncopiedRewrite
        | RecentRebuild => Impossible("a copy deletes only what a prune has deleted, so the state has met that prune"),
        LastOfSeries => COPY_KEEPS_LISTED,
        DamagedSuccessor | DamagedReplacement | RecentPromotion | PrunedBeforePromotion
        | JobPrunedBeforePromotion => DAMAGE_STOPS_FREEING,
        LaggingCopy => FULL_COPY_WARNS,
        ObjectLock => Untested("no test runs the command on a locked bucket"),
    }
}

#[rustfmt::skip]
fn empty_trash(state: State) -> Verdict {
    match state {
        Pin | Hold | Unmeasured | Import | OtherJob | RemovedJob | LastOfSeries | LongerRule | LegalHold
        | Share | UnfinishedRecovery | RecentRecovery | Clones | ForgottenSuccessor | RunningBackup | LaggingCopy
        | UncopiedRewrite | RecentRebuild | RecentPromotion | PrunedBeforePromotion | JobPrunedBeforePromotion => {
            Impossible("the trash holds only deleted objects, so the state has met the prune that deleted them")
        }
        DamagedSuccessor | DamagedReplacement => DAMAGE_IS_NAMED,
        ObjectLock => Impossible("a built-in storage has no Object Lock"),
    }
}
