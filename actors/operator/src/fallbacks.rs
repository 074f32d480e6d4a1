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
        let originals = rewrites.iter().map(|rewrite| rewrite.original.id).collect();
        let replacements = rewrites.iter().map(|rewrite| rewrite.replacement).collect();
        // An undelete pins, so either the original or the replacement has a pin too many.
        let surplus_pin =
            |uncopied: &UncopiedRewrite| if uncopied.is_pinned { uncopied.replacement } else { uncopied.original.id };
        let steps: [(DispositionAction, Vec<SnapshotId>); 3] = [
            (DispositionAction::Undelete, originals),
            (DispositionAction::Unpin, rewrites.iter().map(surplus_pin).collect()),
            // The new primary lacks them, so they would stop every prune for as long as they can be undeleted.
            (DispositionAction::ForgetNow, replacements),
        ];
        for (action, snapshots) in steps.iter().filter(|(_, snapshots)| !snapshots.is_empty()) {
            let review = self.review_snapshots(client, None).await?;
            self.change_dispositions((client, &review), *action, snapshots).await?;
        }
        Ok(())
    }
}
