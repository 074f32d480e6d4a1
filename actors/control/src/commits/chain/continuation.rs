//! Turns commits that a ledger has lost into the snapshots that continue a client's chain.

use protocol::{
    format::commit::{CommitBody, CommitFacts},
    ids::{RepositoryId, SnapshotId},
    names::ObjectName,
    replicated::{Enrollment, SnapshotRecord},
    time::UnixMillis,
};

use super::{DateEvidence, sort_oldest_first};

/// The largest accepted gap in sequence numbers, so that a malicious client cannot exhaust the counter.
const GAP_MAX: u64 = 1 << 20;

/// The record of a verified commit, if its client has signed it for this repository and for the lease in its name.
pub fn record_of(
    body: &CommitBody,
    name: ObjectName,
    owner: &Enrollment,
    repository: RepositoryId,
) -> Option<SnapshotRecord> {
    let fits_name = body.client == owner.client
        && body.repository == repository
        && body.domain == owner.domain
        && body.lease == name.lease;
    // The ledger enforces the same rule.
    let has_own_segments = body.segments.iter().all(|segment| segment.lease == name.lease);
    let record = SnapshotRecord {
        id: SnapshotId(name.hash.0),
        client: owner.client,
        repository,
        at: body.at,
        epoch: 0,
        commit: body.facts(name),
        adopted: Vec::new(),
        more: Default::default(),
    };
    (fits_name && has_own_segments).then(|| record.with_imported(body.original_time))
}

/// Whether a commit can come after `tip`, possibly with a gap.
pub fn follows(tip: Option<&SnapshotRecord>, commit: &CommitFacts) -> bool {
    match commit.sequence.checked_sub(tip.map_or(0, |tip| tip.commit.sequence)) {
        None | Some(0) => false,
        Some(1) => commit.previous == tip.map(|tip| tip.id),
        Some(gap) => gap <= GAP_MAX,
    }
}

/// Selects the commits that continue a client's chain after `tip`, its last snapshot in the ledger, oldest first. The
/// result may have gaps where commits were lost.
pub fn commits_after_tip(
    tip: Option<&SnapshotRecord>,
    mut commits: Vec<SnapshotRecord>,
    now: UnixMillis,
) -> Vec<SnapshotRecord> {
    let tip_id = tip.map(|tip| tip.id);
    commits.retain(|record| tip.is_none_or(|tip| tip.commit.lease != record.commit.lease));
    commits.extend(tip.cloned());
    // A rolled-back ledger grants leases again, so they alone give no order. The cluster's time in a commit is
    // encrypted.
    let sorted = sort_oldest_first(commits, &DateEvidence { now, ..DateEvidence::default() });

    let mut chain: Vec<SnapshotRecord> = Vec::new();
    for record in sorted.into_iter().rev().take_while(|record| Some(record.id) != tip_id) {
        let commit = &record.commit;
        // A client's leases do not overlap. If a later commit builds on an earlier snapshot, the commits in between
        // were never accepted, or only by a ledger that was lost.
        let precedes_next = chain.last().is_none_or(|next| match next.commit.sequence.checked_sub(commit.sequence) {
            None | Some(0) => false,
            Some(1) => next.commit.previous == Some(record.id),
            Some(_) => true,
        });
        if precedes_next && follows(tip, commit) {
            chain.push(record);
        }
    }
    chain.reverse();
    chain
}
