//! Takes retired packs out of the index, and puts spared ones back.
//!
//! A retired pack has been chosen for deletion, and a spared one has turned out to be needed after all. The fence is
//! the point in the log after which no new backup can reuse a retired pack.

use std::collections::{BTreeMap, BTreeSet};

use control::ledger::PublishedSegment;
use protocol::{
    failure::Failure,
    ids::{ClientId, LeaseId},
    limits,
    names::ObjectName,
    replicated::PruneStep,
};

use super::PruneRun;
use crate::index::{
    lookup,
    merge::merge_runs,
    reindex::{index_packs, publish_rows},
    store::{IndexPublisher, ObjectRead, WholeSegment, with_retries},
};

impl PruneRun<'_> {
    /// Rewrites every published run that names a retired pack, and then sets the fence.
    pub async fn fence(&self) -> Result<(), Failure> {
        let retired = self.with_reuse(|reuse| reuse.pruning().retired_packs().clone());
        let mut clean = BTreeSet::new();
        loop {
            let runs = self.runs_before_batch(&clean);
            if runs.is_empty() || retired.is_empty() {
                return self.commit_step(PruneStep::Fence).await;
            }

            self.activity.begin("removing unneeded packs from the index", runs.len());
            for (scope, names) in runs {
                if self.packs_named_by(&names).await?.is_disjoint(&retired) {
                    clean.extend(names);
                } else {
                    let _publishing = self.context.publish_lock.lock().await;
                    // The publisher may have merged the run meanwhile, which leaves retired packs out as well.
                    if self.with_reuse(|reuse| names.iter().all(|name| reuse.published().contains_key(name))) {
                        merge_runs(&self.open_publisher().await?, scope, vec![names]).await?;
                    }
                }
                if self.with_reuse(|reuse| reuse.needs_reindex()) {
                    return Err(Failure::retry("an index segment is damaged, and the index is being rebuilt"));
                }
                self.activity.advance(1);
            }
            self.check_current().await?;
        }
    }

    /// The published runs that are older than the batch and not known to be clean, each in the order of its chunk ids.
    fn runs_before_batch(&self, clean: &BTreeSet<ObjectName>) -> Vec<(Option<ClientId>, Vec<ObjectName>)> {
        let batch = self.with_reuse(|reuse| reuse.pruning().batch().map(|batch| batch.id));
        let mut segments = self.store.published_segments(|_| true);
        segments.retain(|(name, _)| Some(name.lease) < batch && !clean.contains(name));
        segments.sort_by_key(|(name, segment)| (segment.first_prefix, segment.last_prefix, *name));
        let mut runs: BTreeMap<(Option<ClientId>, LeaseId), Vec<ObjectName>> = BTreeMap::new();
        for (name, segment) in segments {
            runs.entry((segment.scope, segment.run)).or_default().push(name);
        }
        runs.into_iter().map(|((scope, _), names)| (scope, names)).collect()
    }

    /// The packs that these published segments name.
    async fn packs_named_by(&self, segments: &[ObjectName]) -> Result<BTreeSet<ObjectName>, Failure> {
        let store = &self.store;
        let mut named = BTreeSet::new();
        for name in segments.iter().copied() {
            match with_retries(&store.env, || lookup::packs_in_segment(store, name)).await? {
                Some(packs) => named.extend(packs.into_iter().map(|pack| pack.name)),
                None => return Err(store.unreadable_segment_failure(name).await),
            }
        }
        Ok(named)
    }

    /// Takes packs out of the batch, and returns all spared packs to the index. Their rows come from the segments that
    /// the fence replaced, or else from the packs' own tables.
    pub(super) async fn spare_packs(&self, packs: &[ObjectName]) -> Result<(), Failure> {
        for batch in packs.chunks(limits::MARKS_AT_ONCE) {
            let _publishing = self.context.publish_lock.lock().await;
            self.commit_step(PruneStep::Spare { packs: batch.to_vec() }).await?;
        }

        let (spared, replaced): (BTreeSet<ObjectName>, BTreeMap<ObjectName, PublishedSegment>) = self
            .with_reuse(|reuse| (reuse.pruning().spared_packs().clone(), reuse.pruning().replaced_segments().clone()));
        if spared.is_empty() {
            return Ok(());
        }

        self.activity.begin("returning needed packs to the index", replaced.len());
        let store = &self.store;
        let mut unindexed = spared.clone();
        let mut is_any_lost = false;
        for (name, segment) in replaced {
            self.activity.advance(1);
            let ObjectRead::Sound(bytes) =
                with_retries(&store.env, || store.read_verified(store.segment_key(name))).await?
            else {
                is_any_lost = true;
                continue;
            };
            let whole = WholeSegment::open(bytes, &store.index_keys)?;
            let mut rows = Vec::new();
            for block in 0..whole.block_count() {
                rows.extend(whole.block_locations(block)?.into_iter().filter(|row| spared.contains(&row.pack.name)));
            }
            for row in &rows {
                unindexed.remove(&row.pack.name);
            }
            if !rows.is_empty() {
                let _publishing = self.context.publish_lock.lock().await;
                publish_rows(&self.open_publisher().await?, segment.scope, rows).await?;
            }
        }

        if is_any_lost {
            // The unreadable segment may have had further rows of any spared pack.
            unindexed = spared;
        } else if !unindexed.is_empty() {
            // Before the fence, some runs were never rewritten.
            let older: Vec<ObjectName> =
                self.runs_before_batch(&BTreeSet::new()).into_iter().flat_map(|(_, names)| names).collect();
            let named = self.packs_named_by(&older).await?;
            unindexed.retain(|pack| !named.contains(pack));
        }
        if unindexed.is_empty() {
            return Ok(());
        }

        let mut packs = store.list("pack").await?;
        packs.retain(|(name, _)| unindexed.contains(name));
        let _publishing = self.context.publish_lock.lock().await;
        index_packs(&self.open_publisher().await?, packs).await
    }

    async fn open_publisher(&self) -> Result<IndexPublisher, Failure> {
        IndexPublisher::open(self.context, self.store.repository, self.store.domain).await
    }
}
