//! Lists the originals of rewritten snapshots again before a copy that lacks the replacements is promoted (I27).

use std::collections::BTreeMap;

use control::{
    copies::CopyContents,
    snapshots::{FallbackOriginal, fallback_originals},
};
use protocol::{
    failure::Failure,
    ids::{ClientId, RepositoryId, SnapshotId},
    replicated::{Disposition, DispositionAction, LocationState, SnapshotRecord},
    wire::SnapshotReview,
};

use super::Operator;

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
        let in_storage = || review.snapshots.items.iter().filter(|reviewed| reviewed.record.repository == repository);
        let records: Vec<&SnapshotRecord> = in_storage().map(|reviewed| &reviewed.record).collect();
        let dispositions: BTreeMap<SnapshotId, Disposition> =
            in_storage().filter_map(|reviewed| Some((reviewed.record.id, reviewed.disposition?))).collect();
        let holdings = CopyContents::of(state);
        let is_listed =
            |record: &SnapshotRecord| dispositions.get(&record.id).and_then(Disposition::forgotten).is_none();
        let is_stored = |record: &SnapshotRecord| {
            let is_purged = dispositions.get(&record.id).is_some_and(Disposition::is_purged);
            !is_purged && holdings.restorability(record, record.at).is_possible()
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
    /// Lists each original with the pin of its replacement, and forgets the replacement. An interruption only ever
    /// leaves more listed or pinned.
    pub(super) async fn relist_originals(&self, client: ClientId, rewrites: &[UncopiedRewrite]) -> Result<(), Failure> {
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
        let round = Some(CopyRound { began: day(10), ..CopyRound::default() });
        let rewrites = UncopiedRewrite::find(&review, REPOSITORY, &LocationState { round, ..LocationState::default() });

        let ids = |numbers: [u8; 2]| numbers.map(|number| snapshot(number).id).to_vec();
        let expected = [
            (DispositionAction::Undelete, ids([1, 2])),
            (DispositionAction::Unpin, ids([1, 12])),
            (DispositionAction::ForgetNow, ids([11, 12])),
        ];
        assert_eq!(relisting_steps(&rewrites), expected);
    }
}
