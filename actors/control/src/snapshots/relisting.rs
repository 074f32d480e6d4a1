//! Decides which snapshots are listed again when an older location takes the primary's place. A rebuild, a promotion and
//! a refill differ only in how they learn what that location has.
//!
//! Invariant: a snapshot that was given up in favour of another is listed again if the location lacks the other, even
//! after a purge (I27). One that a person has forgotten for its own sake is not.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{
    ids::{ClientId, SnapshotId},
    replicated::{ForgottenBy, SnapshotRecord},
};

use super::{FallbackOriginal, MarkedSnapshot, fallback_originals, originals_of_rewrites};

/// The original of a rewrite, and its replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewrittenSnapshot<'a> {
    /// The snapshot that has the removed files.
    pub original: MarkedSnapshot<'a>,
    /// The one without them.
    pub replacement: MarkedSnapshot<'a>,
}

/// The forgotten snapshots that must stand in for listed ones which a location lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SnapshotsToRelist<'a> {
    /// The originals whose replacements it lacks. Each takes the pin of its replacement.
    pub rewritten: Vec<RewrittenSnapshot<'a>>,
    /// The snapshots that expired because of later ones. They may be all that an old disk has.
    pub expired: Vec<MarkedSnapshot<'a>>,
}

impl<'a> SnapshotsToRelist<'a> {
    /// Finds them among the snapshots of one repository. `is_stored` says whether the location has a snapshot.
    pub fn find(history: &[MarkedSnapshot<'a>], is_stored: &dyn Fn(&MarkedSnapshot<'a>) -> bool) -> Self {
        let lost = history.iter().filter(|snapshot| snapshot.is_listed() && !is_stored(snapshot));
        let lagging_clients: BTreeSet<ClientId> = lost.map(|snapshot| snapshot.record.client).collect();
        if lagging_clients.is_empty() {
            return Self::default();
        }

        let by_id = by_id(history);
        let records: Vec<&SnapshotRecord> = history.iter().map(|snapshot| snapshot.record).collect();
        let is_listed = |record: &SnapshotRecord| by_id[&record.id].is_listed();
        let marked = |FallbackOriginal { original, replacement }: FallbackOriginal<'_>| RewrittenSnapshot {
            original: by_id[&original.id],
            replacement: by_id[&replacement.id],
        };
        let fallbacks = fallback_originals(&records, &is_listed, &|record| is_stored(&by_id[&record.id]));
        let rewritten: Vec<RewrittenSnapshot<'a>> = fallbacks.into_iter().map(marked).collect();

        let originals: BTreeSet<SnapshotId> = rewritten.iter().map(|pair| pair.original.record.id).collect();
        let stands_in = |snapshot: &&MarkedSnapshot<'a>| {
            let has_expired = snapshot.forgotten().is_some_and(|mark| matches!(mark.by, ForgottenBy::Policy(_)));
            has_expired
                && lagging_clients.contains(&snapshot.record.client)
                && !originals.contains(&snapshot.record.id)
                && is_stored(snapshot)
        };
        Self { rewritten, expired: history.iter().filter(stands_in).copied().collect() }
    }
}

fn by_id<'a>(history: &[MarkedSnapshot<'a>]) -> BTreeMap<SnapshotId, MarkedSnapshot<'a>> {
    history.iter().map(|snapshot| (snapshot.record.id, *snapshot)).collect()
}

/// Every rewrite among these snapshots, whatever has become of its two sides.
pub fn rewritten_snapshots<'a>(history: &[MarkedSnapshot<'a>]) -> Vec<RewrittenSnapshot<'a>> {
    let by_id = by_id(history);
    let records: Vec<&SnapshotRecord> = history.iter().map(|snapshot| snapshot.record).collect();
    let mut pairs = Vec::new();
    for (replacement, original) in originals_of_rewrites(&records) {
        let replacement = by_id[&replacement];
        // Two listed imports with one time may both come from another program.
        if original.original_time().is_none() || replacement.record.replaces().is_some() || !replacement.is_listed() {
            pairs.push(RewrittenSnapshot { original: by_id[&original.id], replacement });
        }
    }
    pairs
}

/// The snapshots that are listed although a rewrite has removed files from them, in the order of their chains.
pub fn listed_originals(history: &[MarkedSnapshot<'_>]) -> Vec<SnapshotRecord> {
    let originals = rewritten_snapshots(history).into_iter().map(|pair| pair.original);
    let mut listed: Vec<SnapshotRecord> =
        originals.filter(MarkedSnapshot::is_listed).map(|original| original.record.clone()).collect();
    listed.sort_by_key(|record| (record.client, record.repository, record.commit.sequence));
    listed.dedup();
    listed
}
