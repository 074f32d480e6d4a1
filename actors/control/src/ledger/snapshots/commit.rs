//! Commits: a commit that fits its open lease becomes the next snapshot of its client's chain, and ends that lease.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    failure::{Code, Failure},
    format::commit::CommitFacts,
    ids::{ClientId, LeaseId, SnapshotId},
    limits,
    replicated::SnapshotRecord,
    time::UnixMillis,
};

use super::lease::{OpenLease, fenced_failure};
use crate::{commits::chain, ledger::Ledger};

impl Ledger {
    /// Makes a commit object a snapshot and ends its lease. An import has an `original` time.
    pub(in crate::ledger) fn commit_snapshot(
        &mut self,
        client: &ClientId,
        commit: &CommitFacts,
        original: Option<UnixMillis>,
    ) -> Result<SnapshotId, Failure> {
        let id = SnapshotId(commit.object.hash.0);
        let lease = match self.open_lease(&commit.lease) {
            Some(lease) if lease.client == *client => lease,
            _ => return self.late_commit_outcome(client, commit),
        };
        check_fits_lease(lease, commit)?;
        let is_id_taken = self.chains(client).any(|chain| chain.snapshots.values().any(|snapshot| snapshot.id == id));
        if is_id_taken {
            return Err(Failure::invalid(format!("commit {} was made under another lease", id.short())));
        }

        let repository = lease.repository;
        let domain = lease.domain;
        let epoch = lease.suspect_epoch;
        let at = self.cluster_clock.cluster_time();
        let unpublished =
            self.dedup_states.get(&(repository, domain)).map_or(0, |dedup| dedup.unpublished_of(client).count());
        if unpublished + commit.segments.len() > limits::VIEW_SEGMENTS_MAX {
            return Err(Failure::new(
                Code::Unavailable,
                format!(
                    "{unpublished} index segments of this client must be published first: try again in a few minutes"
                ),
            ));
        }

        let Some(chain) =
            self.clients.get_mut(client).and_then(|client| Arc::make_mut(client).chains.get_mut(&repository))
        else {
            return Err(fenced_failure(&commit.lease));
        };
        chain.open_lease = None;
        // The commit has adopted all useful packs of the closed leases.
        let adopted = std::mem::take(&mut chain.closed_leases);
        self.open_lease_index.remove(&commit.lease);

        let snapshot = SnapshotRecord {
            id,
            client: *client,
            repository,
            at,
            epoch,
            commit: commit.clone(),
            adopted,
            more: Default::default(),
        };
        chain.snapshots.insert(commit.sequence, snapshot.with_imported(original));

        let tracks_usage = self.rules().has_retention;
        let dedup = self.dedup_states.entry((repository, domain)).or_default();
        dedup.queue_segments(client, &commit.segments);
        if tracks_usage {
            dedup.usage_state.committed_bytes = dedup.usage_state.committed_bytes.saturating_add(commit.bytes_stored);
        }
        self.sample_usage(repository, domain);
        Ok(id)
    }

    /// Lists a backup of the lost cluster that a copy has returned after a rebuild. It must follow its client's newest
    /// snapshot, because each later commit has signed its place in the chain.
    pub(in crate::ledger) fn list_returned_snapshot(
        &mut self,
        returned: &SnapshotRecord,
        position: LeaseId,
    ) -> Result<(), Failure> {
        let SnapshotRecord { client, repository, commit, .. } = returned;
        let is_of_lost_cluster = commit.lease.incarnation < self.incarnation()
            && commit.object.lease == commit.lease
            && returned.id == SnapshotId(commit.object.hash.0)
            && commit.segments.len() <= limits::SEGMENTS_PER_COMMIT_MAX
            && commit.segments.iter().all(|segment| segment.lease == commit.lease);
        let is_covered = self.floor(client, repository).is_some_and(|floor| floor.covers(commit.lease));
        let now = self.cluster_time();
        let state = self.enrolled_client_mut(client)?;
        let domain = state.enrollment.domain;
        let chain = state.chains.get(repository);
        let tip = chain.and_then(|chain| chain.newest());
        let is_idle = chain.is_none_or(|chain| chain.open_lease.is_none());
        let is_newer = tip.is_none_or(|tip| tip.commit.lease < commit.lease) && chain::follows(tip, commit);
        if !(is_of_lost_cluster && is_idle && is_newer) || is_covered {
            return Err(Failure::invalid(format!(
                "commit {} does not continue its client's chain",
                returned.id.short()
            )));
        }

        let at = returned.at.max(tip.map(|tip| tip.at).unwrap_or_default()).min(now);
        let chain = state.chains.entry(*repository).or_default();
        let mut adopted: Vec<_> = chain.closed_leases.extract_if(.., |lease| *lease <= commit.lease).collect();
        adopted.retain(|lease| *lease != commit.lease);
        let mut listed = SnapshotRecord { at, epoch: 0, adopted, more: Default::default(), ..returned.clone() };
        listed.more.set(SnapshotRecord::RELISTED, &now);
        chain.snapshots.insert(commit.sequence, listed.with_imported(returned.original_time()));
        let dedup = self.dedup_states.entry((*repository, domain)).or_default();
        dedup.queue_segments(client, &commit.segments);
        // It may need packs that the lost cluster has repacked, or that an unlisted backup has uploaded.
        dedup.pruning.core.has_ever_run = true;
        dedup.pruning.core.reindex_request = Some(position);
        Ok(())
    }

    /// The outcome of a commit whose lease is not open: it is a snapshot already, or never will be one.
    pub fn late_commit_outcome(&self, client: &ClientId, commit: &CommitFacts) -> Result<SnapshotId, Failure> {
        if self.is_committed(client, commit) {
            probe::sometimes("a commit is proposed again after it was decided");
            return Ok(SnapshotId(commit.object.hash.0));
        }
        probe::sometimes("a commit comes after its lease has ended");
        Err(self.lease_ended_failure(client, &commit.lease))
    }

    /// Whether exactly this commit of this client is a snapshot already.
    fn is_committed(&self, client: &ClientId, commit: &CommitFacts) -> bool {
        self.chains(client)
            .any(|chain| chain.snapshots.get(&commit.sequence).is_some_and(|snapshot| snapshot.commit == *commit))
    }
}

/// Fails unless a commit fits the open lease under which it was made.
fn check_fits_lease(lease: &OpenLease, commit: &CommitFacts) -> Result<(), Failure> {
    let invalid = |message: String| Err(Failure::invalid(message));
    if commit.sequence != lease.sequence {
        return invalid(format!(
            "this commit has sequence number {}, but {} was expected",
            commit.sequence, lease.sequence
        ));
    }
    if commit.previous != lease.previous {
        return invalid("this commit does not follow the newest snapshot of its client".into());
    }
    if commit.series != lease.series {
        return invalid("this commit belongs to another series than its lease".into());
    }

    if commit.object.lease != lease.id {
        return invalid(format!("the commit object {} belongs to another lease", commit.object));
    }
    if commit.segments.len() > limits::SEGMENTS_PER_COMMIT_MAX {
        return invalid(format!(
            "a commit adds at most {} index segments, and this one has {}: commit in parts",
            limits::SEGMENTS_PER_COMMIT_MAX,
            commit.segments.len()
        ));
    }
    if let Some(foreign) = commit.segments.iter().find(|segment| segment.lease != lease.id) {
        return invalid(format!("the index segment {foreign} belongs to another lease"));
    }
    let distinct_segments: BTreeSet<_> = commit.segments.iter().collect();
    if distinct_segments.len() < commit.segments.len() {
        return invalid("this commit names an index segment twice".into());
    }
    Ok(())
}
