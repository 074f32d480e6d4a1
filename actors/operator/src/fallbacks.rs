//! Lists the originals of rewritten snapshots again before copies that lack the replacements take the primary's place,
//! by a promotion or a refill (I27).

use std::collections::BTreeMap;

use control::{
    copies::CopyContents,
    snapshots::{FallbackOriginal, fallback_originals},
};
use env::store::StoreError;
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    names::MARKER,
    record::{Slot, Storage, StorageCredential},
    replicated::{Disposition, DispositionAction, LocationState, SnapshotRecord},
    wire::SnapshotReview,
};

use super::{Operator, storages_and_tokens::unusable_storage_error};

/// A forgotten original that a copy has, and the listed replacement that it lacks.
#[derive(Debug, Clone)]
pub struct UncopiedRewrite {
    /// The original.
    pub original: SnapshotRecord,
    /// The replacement.
    pub replacement: SnapshotId,
    is_pinned: bool,
}

impl UncopiedRewrite {
    /// Those of one client in a copy with this state. A purged original no longer counts.
    pub fn find(review: &SnapshotReview, repository: RepositoryId, state: &LocationState) -> Vec<Self> {
        Self::find_among(review, repository, &[CopyContents::of(state)])
    }

    /// Those whose replacement is in none of these copies.
    fn find_among(review: &SnapshotReview, repository: RepositoryId, copies: &[CopyContents]) -> Vec<Self> {
        let in_storage = || review.snapshots.items.iter().filter(|reviewed| reviewed.record.repository == repository);
        let records: Vec<&SnapshotRecord> = in_storage().map(|reviewed| &reviewed.record).collect();
        let dispositions: BTreeMap<SnapshotId, Disposition> =
            in_storage().filter_map(|reviewed| Some((reviewed.record.id, reviewed.disposition?))).collect();
        let is_listed =
            |record: &SnapshotRecord| dispositions.get(&record.id).and_then(Disposition::forgotten).is_none();
        let is_stored = |record: &SnapshotRecord| {
            let is_purged = dispositions.get(&record.id).is_some_and(Disposition::is_purged);
            !is_purged && copies.iter().any(|copy| copy.restorability(record, record.at).is_possible())
        };
        let rewrite = |FallbackOriginal { original, replacement }: FallbackOriginal<'_>| Self {
            original: original.clone(),
            replacement: replacement.id,
            is_pinned: dispositions.get(&replacement.id) == Some(&Disposition::Pinned),
        };
        fallback_originals(&records, &is_listed, &is_stored).into_iter().map(rewrite).collect()
    }
}

impl Operator {
    /// Lists the originals that must stand in once an empty primary is filled from its copies, and returns them.
    ///
    /// Call it before the marker is written. A location with a marker has not been lost, or has been prepared already.
    #[env::boxed]
    pub async fn prepare_refill(
        &self,
        new_primary: &Storage,
        credential: &StorageCredential,
    ) -> Result<Vec<SnapshotRecord>, Failure> {
        let store = self.env.storages.store(new_primary, credential).map_err(unusable_storage_error)?;
        match store.head(MARKER).await {
            Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(unusable_storage_error(error)),
            Ok(_) => return Ok(Vec::new()),
        }
        let repository = new_primary.repository;
        let slots: Vec<Slot> = self.storage(repository).await?.copies().iter().map(|copy| copy.slot).collect();
        self.relist_uncopied_originals(repository, &slots).await
    }

    /// Lists the originals whose replacements are in none of these copies, and returns them.
    pub(super) async fn relist_uncopied_originals(
        &self,
        repository: RepositoryId,
        slots: &[Slot],
    ) -> Result<Vec<SnapshotRecord>, Failure> {
        let mut copies = Vec::new();
        for slot in slots {
            copies.push(CopyContents::of(&self.location_state(repository, *slot).await?));
        }
        let mut originals = Vec::new();
        for status in self.clients().await? {
            let client = status.enrollment.client;
            let review = self.review_snapshots(client, None).await?;
            let rewrites = UncopiedRewrite::find_among(&review, repository, &copies);
            self.relist_originals(client, &rewrites).await?;
            originals.extend(rewrites.into_iter().map(|rewrite| rewrite.original));
        }
        Ok(originals)
    }

    /// Lists each original with the pin of its replacement, and forgets the replacement. An interruption only ever
    /// leaves more listed or pinned.
    async fn relist_originals(&self, client: ClientId, rewrites: &[UncopiedRewrite]) -> Result<(), Failure> {
        let steps = relisting_steps(rewrites);
        for (action, snapshots) in steps.iter().filter(|(_, snapshots)| !snapshots.is_empty()) {
            let review = self.review_snapshots(client, None).await?;
            self.change_dispositions((client, &review), *action, snapshots).await?;
        }
        Ok(())
    }
}

fn relisting_steps(rewrites: &[UncopiedRewrite]) -> [(DispositionAction, Vec<SnapshotId>); 3] {
    let originals = rewrites.iter().map(|rewrite| rewrite.original.id).collect();
    let replacements = rewrites.iter().map(|rewrite| rewrite.replacement).collect();
    // An undelete pins, so either the original or the replacement has a pin too many.
    let surplus_pin =
        |uncopied: &UncopiedRewrite| if uncopied.is_pinned { uncopied.replacement } else { uncopied.original.id };
    [
        (DispositionAction::Undelete, originals),
        (DispositionAction::Unpin, rewrites.iter().map(surplus_pin).collect()),
        // The new primary lacks them, so they would stop every prune for as long as they can be undeleted.
        (DispositionAction::ForgetNow, replacements),
    ]
}

#[cfg(test)]
mod tests {
    use protocol::{
        replicated::{CopyRound, ForgottenBy},
        wire::{Page, ReviewedSnapshot},
    };

    use super::*;
    use crate::fixtures::{LEASE, REPOSITORY, day, forgotten, snapshot};

    #[test]
    fn originals_that_a_copy_has_take_the_place_and_the_pin_of_replacements_that_it_lacks() {
        let given_up = Some(forgotten(ForgottenBy::Admin, None));
        let rewrite = |number, of| snapshot(number).with_imported(Some(day(of)));
        let elsewhere = |record| SnapshotRecord { repository: RepositoryId([9; 16]), ..record };
        // The last round began on day 10.
        let history = [
            (snapshot(1), given_up),
            (snapshot(2), given_up),
            (snapshot(3), Some(forgotten(ForgottenBy::Admin, Some(LEASE)))),
            (snapshot(4), given_up),
            (snapshot(5), given_up),
            (elsewhere(snapshot(6)), given_up),
            (rewrite(9, 4), None),
            (snapshot(10), given_up),
            (rewrite(11, 1), None),
            (rewrite(12, 2), Some(Disposition::Pinned)),
            (rewrite(13, 3), None),
            (rewrite(14, 5), given_up),
            (elsewhere(rewrite(15, 6)), None),
            (rewrite(16, 10), None),
        ];
        let items = history.map(|(record, disposition)| ReviewedSnapshot { record, disposition, keep: None }).into();
        let review = SnapshotReview {
            incarnation: 1,
            statements: 0,
            rules: Vec::new(),
            hold: None,
            shares: 0,
            separated: Vec::new(),
            snapshots: Page { items, more: false },
        };
        let copied_on = |number| LocationState {
            round: Some(CopyRound { began: day(number), ..CopyRound::default() }),
            ..LocationState::default()
        };
        let rewrites = UncopiedRewrite::find(&review, REPOSITORY, &copied_on(10));

        let ids = |numbers: [u8; 2]| numbers.map(|number| snapshot(number).id).to_vec();
        let expected = [
            (DispositionAction::Undelete, ids([1, 2])),
            (DispositionAction::Unpin, ids([1, 12])),
            (DispositionAction::ForgetNow, ids([11, 12])),
        ];
        assert_eq!(relisting_steps(&rewrites), expected);

        // A second copy has the first of those replacements.
        let copies = [10, 12].map(|number| CopyContents::of(&copied_on(number)));
        let rewrites = UncopiedRewrite::find_among(&review, REPOSITORY, &copies);
        assert_eq!(Vec::from_iter(rewrites.iter().map(|rewrite| rewrite.original.id)), ids([2, 10]));
    }
}
