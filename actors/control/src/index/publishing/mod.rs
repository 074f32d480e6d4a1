//! Plans the publisher's next step: the index segments to publish, merge or replace.
//!
//! The segments of one publication form a *run*, sorted by chunk id. Runs of similar size are merged when there are too
//! many, as in a log-structured merge tree (O'Neil, Cheng, Gawlick, O'Neil, 1996). Each row is rewritten once for each
//! size class, and the number of runs that a lookup reads is logarithmic in the size of the index.
//!
//! Invariant: the plan depends only on the ledger and the deferred work, so a new leader continues where the last one
//! stopped.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use protocol::{
    ids::{ClientId, LeaseId},
    limits,
    names::ObjectName,
    record::Trust,
};

use super::deferred::{DeferredIndexWork, IndexWorkItem, WorkReadiness};
use crate::ledger::{DedupState, PublishedSegment};

/// Runs with fewer rows all belong to the smallest size class.
const SMALL_ROWS: u64 = 8 << 10;
/// Above this many runs in one class, merging takes priority, so that lookups stay bounded under any backlog.
const URGENT_MERGE_RUNS: usize = 8 * limits::RUNS_PER_CLASS_MAX;
/// The limit on the segments in one merge, so that their names fit in a command.
const MERGED_SEGMENTS_MAX: usize = 2048;

/// The next piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexTask {
    /// Check and publish clients' segments.
    Publish {
        /// The only client that may use the result, or `None` for all members.
        scope: Option<ClientId>,
        /// At most `limits::PUBLISH_OWN_SEGMENTS_MAX` segments with their owners, oldest first for each client.
        segments: Vec<(ClientId, ObjectName)>,
    },
    /// Merge runs into one.
    Merge {
        /// The only client that may use the result, or `None` for all members.
        scope: Option<ClientId>,
        /// The segments of each run, in chunk id order.
        runs: Vec<Vec<ObjectName>>,
    },
    /// Reindex the packs of leases whose segments were lost.
    Repair {
        /// The only client that may use the result, or `None` for all members.
        scope: Option<ClientId>,
        /// At most `limits::PUBLISH_OWN_SEGMENTS_MAX` leases with their owners.
        leases: Vec<(ClientId, LeaseId)>,
    },
}

/// The next piece of work in one repository and domain, if any. Deferred work comes last, longest waiting first.
pub fn next_task(dedup: &DedupState, trust: Trust, deferred: &DeferredIndexWork, now: Duration) -> Option<IndexTask> {
    let may_merge = |runs: &[Vec<ObjectName>]| {
        let first = runs.iter().flatten().next();
        first.is_some_and(|first| deferred.readiness(IndexWorkItem::Runs(*first), now) != WorkReadiness::InBackoff)
    };
    if let Some(merge) = plan_merge(dedup, URGENT_MERGE_RUNS, may_merge) {
        return Some(merge);
    }
    let lost = dedup.leases_to_reindex().iter().map(|(client, lease)| IndexWorkItem::Lost(*client, *lease));
    let own = dedup.unpublished().iter().map(|(client, name)| IndexWorkItem::Own(*client, *name));
    let mut due = Vec::new();
    let mut retries = Vec::new();
    for item in lost.chain(own) {
        match deferred.readiness(item, now) {
            WorkReadiness::Ready => due.push(item),
            WorkReadiness::RetryWhenIdle(since) => retries.push((since, item)),
            WorkReadiness::InBackoff => {}
        }
        // After the loss of a published segment, every segment that was ever committed waits here.
        if due.len() == limits::PUBLISH_OWN_SEGMENTS_MAX {
            break;
        }
    }
    retries.sort_unstable();
    batch_into_task(due, trust)
        .or_else(|| plan_merge(dedup, limits::RUNS_PER_CLASS_MAX, may_merge))
        .or_else(|| batch_into_task(retries.into_iter().map(|(_, item)| item).collect(), trust))
}

/// The due segments of members other than `client`. In an untrusting domain, they can be validated together with its
/// own.
pub fn segments_of_other_members(
    dedup: &DedupState,
    client: &ClientId,
    deferred: &DeferredIndexWork,
    now: Duration,
) -> Vec<(ClientId, ObjectName)> {
    let others = dedup.unpublished().iter().filter(|(holder, _)| holder != client);
    let due = others
        .filter(|(holder, name)| deferred.readiness(IndexWorkItem::Own(*holder, *name), now) == WorkReadiness::Ready);
    due.take(limits::PUBLISH_OWN_SEGMENTS_MAX).copied().collect()
}

/// The chore for the first of these pieces, and for the others of the same kind and scope. `None` if there is none.
fn batch_into_task(items: Vec<IndexWorkItem>, trust: Trust) -> Option<IndexTask> {
    let scope_of = |client: ClientId| match trust {
        Trust::Trusting => None,
        Trust::Untrusting => Some(client),
    };
    let mut first_scope = None;
    let mut own = Vec::new();
    let mut lost = Vec::new();
    for item in items {
        let (IndexWorkItem::Own(client, _) | IndexWorkItem::Lost(client, _)) = item else { continue };
        let scope = scope_of(client);
        if *first_scope.get_or_insert(scope) != scope {
            continue;
        }
        match item {
            IndexWorkItem::Own(client, name) if lost.is_empty() => own.push((client, name)),
            IndexWorkItem::Lost(client, lease) if own.is_empty() => lost.push((client, lease)),
            _ => {}
        }
    }
    own.truncate(limits::PUBLISH_OWN_SEGMENTS_MAX);
    lost.truncate(limits::PUBLISH_OWN_SEGMENTS_MAX);
    let scope = first_scope?;
    Some(if lost.is_empty() {
        IndexTask::Publish { scope, segments: own }
    } else {
        IndexTask::Repair { scope, leases: lost }
    })
}

/// The only client that may use a segment, or `None` for all members of the domain.
type SegmentScope = Option<ClientId>;

/// Plans a merge for the first size class that has more than `runs_max` runs, and that `may_merge` accepts.
fn plan_merge(
    dedup: &DedupState,
    runs_max: usize,
    may_merge: impl Fn(&[Vec<ObjectName>]) -> bool,
) -> Option<IndexTask> {
    let mut runs: BTreeMap<(SegmentScope, LeaseId), Vec<(ObjectName, PublishedSegment)>> = BTreeMap::new();
    // Leave suspect segments published: readers may still find rows in them that exist nowhere else.
    for (name, segment) in dedup.published().iter().filter(|(name, _)| !dedup.is_segment_suspect(name)) {
        runs.entry((segment.scope, segment.run)).or_default().push((*name, *segment));
    }
    let mut classes: BTreeMap<(SegmentScope, u32), Vec<Vec<ObjectName>>> = BTreeMap::new();
    for ((scope, _), mut segments) in runs {
        // Segments can start with the same id prefix, so break ties by their ends.
        segments.sort_by_key(|(name, segment)| (segment.first_prefix, segment.last_prefix, *name));
        let rows = segments.iter().map(|(_, segment)| segment.rows).sum();
        let names = segments.into_iter().map(|(name, _)| name).collect();
        classes.entry((scope, size_class(rows))).or_default().push(names);
    }
    let ((scope, _), runs) = classes.into_iter().find(|(_, runs)| runs.len() > runs_max && may_merge(runs))?;
    Some(IndexTask::Merge { scope, runs: runs_fitting_command(runs) })
}

/// The oldest runs whose segment names fit in one command, but at least two.
fn runs_fitting_command(mut runs: Vec<Vec<ObjectName>>) -> Vec<Vec<ObjectName>> {
    runs.truncate(2 * limits::RUNS_PER_CLASS_MAX);
    while runs.len() > 2 && runs.iter().map(Vec::len).sum::<usize>() > MERGED_SEGMENTS_MAX {
        runs.pop();
    }
    runs
}

/// The size class of a run. Each class holds eight times the rows of the one before.
fn size_class(rows: u64) -> u32 {
    (rows / SMALL_ROWS).checked_ilog2().map_or(0, |log| log / 3 + 1)
}
