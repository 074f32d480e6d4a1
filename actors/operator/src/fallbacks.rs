//! Lists snapshots again before older copies take the primary's place, by a promotion or a refill (I27).
//!
//! `control::snapshots::SnapshotsToRelist` chooses them. A disk may be unplugged at this point, so the ledger's record of
//! its rounds says what it has.

use std::{cmp::Reverse, collections::BTreeSet};

use control::{
    copies::CopyContents,
    snapshots::{MarkedSnapshot, RewrittenSnapshot, SnapshotsToRelist, listed_originals, rewritten_snapshots},
};
use env::store::StoreError;
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    names::MARKER,
    record::{Location, Storage, StorageCredential},
    replicated::{Disposition, DispositionAction, LocationState, SnapshotRecord},
    time::UnixMillis,
    wire::SnapshotReview,
};

use super::{Operator, storages_and_tokens::unusable_storage_error};

/// The snapshots of one client that a takeover lists again.
#[derive(Debug, Clone)]
pub struct ClientRelisting {
    /// The client.
    pub client: ClientId,
    /// The originals that the copies have, each with the listed replacement that they lack.
    pub rewritten: Vec<(SnapshotRecord, SnapshotId)>,
    /// The snapshots that have expired and were purged, and that the copies still have.
    pub expired: Vec<SnapshotId>,
    /// Those of `expired` that are older than a rewrite, and so may have the files that it has removed.
    pub possibly_unerased: Vec<SnapshotRecord>,
    /// The purged ones among the originals and the expired. They stay pinned, because the prune records of a location
    /// that returns would otherwise make a later rebuild forget them.
    pub purged: Vec<SnapshotId>,
    /// The snapshots that have a pin too many after the undelete.
    surplus_pins: Vec<SnapshotId>,
}

/// The ledger's knowledge of a copy that is about to take over.
struct SurvivingCopy {
    contents: CopyContents,
    has_had_round: bool,
    /// The time after which it has missed every purge. None if it has had no round.
    unpurged_after: Option<UnixMillis>,
}

impl SurvivingCopy {
    /// `since` is the time at which it became a copy. Before that, it may have been the primary that was pruned.
    fn of(state: &LocationState, since: UnixMillis) -> Self {
        // A round brings the prune records, and a sweep may delete after a round that has failed at its end.
        let deleting_sweep = state.sweep.as_ref().filter(|sweep| sweep.objects > 0);
        let swept_at = deleting_sweep.map(|sweep| sweep.at).unwrap_or_default();
        let last_update = state.round.map(|round| round.began.max(round.ended).max(swept_at).max(since));
        Self { contents: CopyContents::of(state), has_had_round: state.round.is_some(), unpurged_after: last_update }
    }

    fn may_have(&self, snapshot: &MarkedSnapshot<'_>) -> bool {
        let is_purged_here = |purged_at| self.unpurged_after.is_none_or(|after| purged_at <= after);
        if snapshot.purged_at().is_some_and(is_purged_here) {
            return false;
        }
        if !self.has_had_round {
            // Its contents are unknown. Any round that has brought a replacement has brought its unpurged original too.
            return !snapshot.is_listed();
        }
        self.contents.restorability(snapshot.record, snapshot.record.at).is_possible()
    }
}

fn history_in(review: &SnapshotReview, repository: RepositoryId) -> Vec<MarkedSnapshot<'_>> {
    let in_storage = review.snapshots.items.iter().filter(|reviewed| reviewed.record.repository == repository);
    in_storage.map(MarkedSnapshot::from).collect()
}

/// The originals of which a later version is listed and stored.
fn superseded_originals<'a>(
    history: &[MarkedSnapshot<'a>],
    is_stored: &dyn Fn(&MarkedSnapshot<'a>) -> bool,
) -> BTreeSet<SnapshotId> {
    let mut rewrites = rewritten_snapshots(history);
    rewrites.sort_by_key(|pair| Reverse(pair.replacement.record.commit.sequence));
    let mut superseded = BTreeSet::new();
    for RewrittenSnapshot { original, replacement } in rewrites {
        if superseded.contains(&replacement.record.id) || (replacement.is_listed() && is_stored(&replacement)) {
            superseded.insert(original.record.id);
        }
    }
    superseded
}

impl ClientRelisting {
    fn plan(client: ClientId, history: &[MarkedSnapshot<'_>], copies: &[SurvivingCopy]) -> Self {
        let is_stored = |snapshot: &MarkedSnapshot<'_>| copies.iter().any(|copy| copy.may_have(snapshot));
        let SnapshotsToRelist { rewritten, mut expired } = SnapshotsToRelist::find(history, &is_stored);
        // Retention brings back the unpurged ones by itself, once their successors turn out to be damaged.
        expired.retain(|snapshot| snapshot.purged_at().is_some());
        let superseded = superseded_originals(history, &is_stored);
        expired.retain(|snapshot| !superseded.contains(&snapshot.record.id));

        let last_rewrite =
            rewritten_snapshots(history).iter().map(|pair| pair.replacement.record.commit.sequence).max();
        let predates_rewrite = |snapshot: &&MarkedSnapshot<'_>| Some(snapshot.record.commit.sequence) < last_rewrite;
        let possibly_unerased = expired.iter().filter(predates_rewrite).map(|it| it.record.clone()).collect();

        let expired: Vec<SnapshotId> = expired.iter().map(|snapshot| snapshot.record.id).collect();
        let mut purged = expired.clone();
        let mut surplus_pins = Vec::new();
        for RewrittenSnapshot { original, replacement } in &rewritten {
            let is_purged = original.purged_at().is_some();
            if is_purged {
                purged.push(original.record.id);
            }
            // An undelete pins the original, which thereby takes the pin of its replacement.
            if replacement.disposition == Some(Disposition::Pinned) {
                surplus_pins.push(replacement.record.id);
            } else if !is_purged {
                surplus_pins.push(original.record.id);
            }
        }
        let rewritten = rewritten.iter().map(|pair| (pair.original.record.clone(), pair.replacement.record.id));
        Self { client, rewritten: rewritten.collect(), expired, possibly_unerased, purged, surplus_pins }
    }

    /// The snapshots to undelete before the takeover.
    pub fn relisted(&self) -> Vec<SnapshotId> {
        let originals = self.rewritten.iter().map(|(original, _)| original.id);
        originals.chain(self.expired.iter().copied()).collect()
    }

    /// The statements to sign after the takeover. Until then, a replacement may be the primary's only version.
    fn final_steps(&self) -> [(DispositionAction, Vec<SnapshotId>); 2] {
        [
            (DispositionAction::Unpin, self.surplus_pins.clone()),
            // The new primary lacks them, so they would stop every prune for as long as they can be undeleted.
            (DispositionAction::ForgetNow, self.rewritten.iter().map(|(_, replacement)| *replacement).collect()),
        ]
    }
}

impl Operator {
    /// Whether a location has no marker. One that has a marker has not been lost, or has been prepared already.
    #[env::boxed]
    pub async fn is_unmarked(&self, location: &Storage, credential: &StorageCredential) -> Result<bool, Failure> {
        let store = self.env.storages.store(location, credential).map_err(unusable_storage_error)?;
        match store.head(MARKER).await {
            Ok(_) => Ok(false),
            Err(StoreError::NotFound { .. }) => Ok(true),
            Err(error) => Err(unusable_storage_error(error)),
        }
    }

    /// The snapshots that are listed again if only these copies of a storage survive. Nothing is changed.
    #[env::boxed]
    pub async fn plan_relisting(
        &self,
        repository: RepositoryId,
        copies: &[Location],
    ) -> Result<Vec<ClientRelisting>, Failure> {
        let mut survivors = Vec::new();
        for copy in copies {
            let state = self.location_state(repository, copy.slot).await?;
            survivors.push(SurvivingCopy::of(&state, copy.since));
        }
        let mut plans = Vec::new();
        for status in self.clients().await? {
            let client = status.enrollment.client;
            let review = self.review_snapshots(client, None).await?;
            plans.push(ClientRelisting::plan(client, &history_in(&review, repository), &survivors));
        }
        Ok(plans)
    }

    /// Lists the snapshots that must stand in once only these copies survive. Call it before they take over, and pass
    /// its result to `finish_relisting` afterwards. An interruption only ever leaves more listed or pinned.
    #[env::boxed]
    pub async fn relist_for_copies(
        &self,
        repository: RepositoryId,
        copies: &[Location],
    ) -> Result<Vec<ClientRelisting>, Failure> {
        let plans = self.plan_relisting(repository, copies).await?;
        for plan in &plans {
            let snapshots = plan.relisted();
            if snapshots.is_empty() {
                continue;
            }
            let review = self.review_snapshots(plan.client, None).await?;
            if plan.purged.is_empty() {
                self.change_dispositions((plan.client, &review), DispositionAction::Undelete, &snapshots).await?;
            } else {
                self.undo_purges((plan.client, &review), &snapshots).await?;
            }
        }
        Ok(plans)
    }

    /// Forgets the replacements whose originals stand in. Call it once the storage's new record is accepted.
    #[env::boxed]
    pub async fn finish_relisting(&self, plans: &[ClientRelisting]) -> Result<(), Failure> {
        let explain = |failure: Failure| {
            let done = "the primary was replaced, but rewritten snapshots that it lacks may still be listed";
            Failure::new(failure.code, format!("{done}: {}", failure.message))
        };
        for plan in plans {
            for (action, snapshots) in plan.final_steps().iter().filter(|(_, snapshots)| !snapshots.is_empty()) {
                let review = self.review_snapshots(plan.client, None).await.map_err(explain)?;
                self.change_dispositions((plan.client, &review), *action, snapshots).await.map_err(explain)?;
            }
        }
        Ok(())
    }

    /// The snapshots in a storage that are listed although a rewrite has removed files from them.
    #[env::boxed]
    pub async fn listed_originals(&self, repository: RepositoryId) -> Result<Vec<SnapshotRecord>, Failure> {
        let mut originals = Vec::new();
        for status in self.clients().await? {
            let review = self.review_snapshots(status.enrollment.client, None).await?;
            originals.extend(listed_originals(&history_in(&review, repository)));
        }
        Ok(originals)
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{CopyRound, CopySweep, Forgotten, ForgottenBy};

    use super::*;
    use crate::fixtures::{CLIENT, LEASE, day, forgotten, snapshot};

    fn rewrite(number: u8, of: u8) -> SnapshotRecord {
        snapshot(number).with_imported(Some(day(of)))
    }

    fn purged(by: ForgottenBy, on: u8) -> Option<Disposition> {
        Some(Disposition::Forgotten(Forgotten { at: day(on), by, purged: Some(LEASE) }))
    }

    fn round_on(number: u8) -> LocationState {
        LocationState { round: Some(CopyRound { began: day(number), ..CopyRound::default() }), ..Default::default() }
    }

    fn copied_on(number: u8) -> SurvivingCopy {
        SurvivingCopy::of(&round_on(number), day(0))
    }

    fn plan(history: &[(SnapshotRecord, Option<Disposition>)], copies: &[SurvivingCopy]) -> ClientRelisting {
        let history: Vec<_> =
            history.iter().map(|(record, disposition)| MarkedSnapshot { record, disposition: *disposition }).collect();
        ClientRelisting::plan(CLIENT, &history, copies)
    }

    /// The numbers of the snapshots that are undeleted, unpinned and forgotten, and whether that undoes a purge.
    fn steps(history: &[(SnapshotRecord, Option<Disposition>)], copies: &[SurvivingCopy]) -> ([Vec<u8>; 3], bool) {
        let plan = plan(history, copies);
        let [(_, unpinned), (_, forgotten)] = plan.final_steps();
        let numbers = |snapshots: Vec<SnapshotId>| snapshots.iter().map(|id| id.0[0]).collect();
        ([plan.relisted(), unpinned, forgotten].map(numbers), !plan.purged.is_empty())
    }

    #[test]
    fn an_expired_snapshot_from_before_a_rewrite_is_reported_unless_its_replacement_makes_it_needless() {
        let expired = purged(ForgottenBy::Policy(1), 8);
        let history = [
            (snapshot(1), expired),
            (snapshot(2), expired),
            (rewrite(3, 2), None),
            (snapshot(4), expired),
            (snapshot(6), None),
        ];
        let plan = plan(&history, &[copied_on(5)]);
        assert_eq!(plan.expired, [snapshot(1).id, snapshot(4).id]);
        assert_eq!(plan.possibly_unerased, [snapshot(1)]);
    }

    #[test]
    fn originals_that_a_copy_has_take_the_place_and_the_pin_of_replacements_that_it_lacks() {
        let given_up = Some(forgotten(ForgottenBy::Admin, None));
        let history = [
            (snapshot(1), given_up),
            (snapshot(2), given_up),
            (snapshot(3), purged(ForgottenBy::Admin, 9)),
            (snapshot(4), given_up),
            (snapshot(5), given_up),
            (rewrite(9, 4), None),
            (snapshot(10), given_up),
            (rewrite(11, 1), None),
            (rewrite(12, 2), Some(Disposition::Pinned)),
            (rewrite(13, 3), None),
            (rewrite(14, 5), given_up),
            (rewrite(16, 10), None),
        ];
        assert_eq!(steps(&history, &[copied_on(10)]), ([vec![1, 2], vec![1, 12], vec![11, 12]], false));
        // A second copy has the first of those replacements.
        assert_eq!(steps(&history, &[copied_on(10), copied_on(12)]).0[0], [2, 10]);
        let unknown = SurvivingCopy::of(&LocationState::default(), day(0));
        assert_eq!(steps(&history, &[unknown]).0[0], [4, 1, 2, 10]);
    }

    #[test]
    fn purged_snapshots_are_listed_again_only_for_a_copy_that_has_missed_the_purge() {
        let history = [
            (snapshot(1), purged(ForgottenBy::Policy(1), 4)),
            (snapshot(2), purged(ForgottenBy::Policy(1), 8)),
            (snapshot(3), purged(ForgottenBy::Admin, 8)),
            (snapshot(4), purged(ForgottenBy::AdminNow, 8)),
            (snapshot(6), purged(ForgottenBy::Policy(1), 8)),
            (rewrite(7, 4), None),
        ];
        assert_eq!(steps(&history, &[copied_on(5)]), ([vec![4, 2], vec![], vec![7]], true));

        let sweep = CopySweep { at: day(9), objects: 1, ..CopySweep::default() };
        for (copy, case) in [
            (copied_on(9), "it is up to date"),
            (SurvivingCopy::of(&LocationState { sweep: Some(sweep), ..round_on(5) }, day(0)), "it was swept"),
            (SurvivingCopy::of(&round_on(5), day(9)), "it was the primary at the time"),
            (SurvivingCopy::of(&LocationState::default(), day(0)), "its contents are unknown"),
        ] {
            assert_eq!(steps(&history, &[copy]), Default::default(), "{case}");
        }
    }
}
