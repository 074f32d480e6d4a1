//! Reads that go on without a quorum, from the replica of an isolated orchestrator.
//!
//! Invariant: a link makes such reads only after [`ClusterLink::accept_isolated`]. Before it settles for an isolated
//! orchestrator, it asks all others for an answer that a quorum confirms.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use protocol::{
    failure::{Code, Failure},
    ids::SnapshotId,
    wire::{ReadReplica, ReplicaAnswer, ReplicaData, ReplicaQuery, Request},
};

use super::{CALL_TIMEOUT, ClusterLink, lock};
use crate::PeerConnection;

/// The time allowed for another orchestrator's answer. It covers a dial, and that node's own wait for an election.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(7);
/// The least time between two searches for a quorum, because each one waits for the orchestrators that are down.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// A link's memory of these reads.
#[derive(Default)]
pub(super) struct ReplicaReads {
    accepts_isolated: bool,
    /// Whether the last page of snapshots came from an isolated orchestrator.
    is_listing_isolated: bool,
    /// The newest snapshot of the last listing. A view without it would make its data seem lost.
    newest_listed: Option<SnapshotId>,
    /// The monotonic time of the last search, unless a quorum has answered since.
    searched_at: Option<Duration>,
}

impl ReplicaReads {
    /// Remembers whether a listing came from an isolated orchestrator, and its newest snapshot. An answer that a quorum
    /// confirms allows the next search at once.
    fn record(&mut self, answer: &ReplicaAnswer) {
        let is_isolated = answer.isolated_at.is_some();
        if !is_isolated {
            self.searched_at = None;
        }
        match &answer.data {
            ReplicaData::Snapshots(page) => {
                self.is_listing_isolated = is_isolated;
                self.newest_listed = page.items.last().map(|snapshot| snapshot.id);
            }
            ReplicaData::Review(_) => self.is_listing_isolated = is_isolated,
            ReplicaData::View(_) | ReplicaData::Attests(_) => {}
        }
    }
}

impl ClusterLink {
    /// Lets an orchestrator without a quorum answer the later calls that are a [`ReplicaQuery`]. Only an enrolled
    /// client may do this, and it must tell its user when [`ClusterLink::is_listing_isolated`].
    pub fn accept_isolated(&self) {
        lock(&self.0.replica_reads).accepts_isolated = true;
    }

    /// Whether the last list of snapshots came from an orchestrator without a quorum, and so may lack the newest.
    pub fn is_listing_isolated(&self) -> bool {
        lock(&self.0.replica_reads).is_listing_isolated
    }

    /// The query to send in place of a call, if that needs no quorum on this link.
    pub(super) fn replica_query(&self, request: &Request) -> Option<ReplicaQuery> {
        let is_accepted = lock(&self.0.replica_reads).accepts_isolated;
        if is_accepted { ReplicaQuery::of(request.clone()) } else { None }
    }

    /// Asks the current orchestrator. If that one is isolated and a search is due, asks the others for a better answer.
    pub(super) async fn best_answer(&self, query: ReplicaQuery) -> Result<ReplicaAnswer, Failure> {
        let newest_listed = lock(&self.0.replica_reads).newest_listed;
        let needs = if matches!(query, ReplicaQuery::View(_)) { newest_listed } else { None };
        let read = ReadReplica { query, needs };

        let ask = |peer: PeerConnection| {
            let read = read.clone();
            async move { peer.call(read, CALL_TIMEOUT).await }
        };
        let mut answer = self.with_failover(ask).await?;
        if answer.isolated_at.is_some() && self.begin_search() {
            answer = self.search_for_quorum(&read, answer).await?;
        }
        lock(&self.0.replica_reads).record(&answer);
        Ok(answer)
    }

    /// Returns whether a search for an orchestrator with a quorum is due. If so, records that one begins now.
    fn begin_search(&self) -> bool {
        let now = self.0.env.clock.monotonic();
        let mut reads = lock(&self.0.replica_reads);
        let is_due = reads.searched_at.is_none_or(|last| now >= last + SEARCH_INTERVAL);
        if is_due {
            reads.searched_at = Some(now);
        }
        is_due
    }

    /// Asks the other orchestrators concurrently. Moves to one with a quorum, or else to the one that knows most.
    async fn search_for_quorum(&self, read: &ReadReplica, mut best: ReplicaAnswer) -> Result<ReplicaAnswer, Failure> {
        let current = self.0.current.lock().await.clone();
        let mut others: Vec<String> = lock(&self.0.candidates).addresses().map(str::to_owned).collect();
        others.retain(|other| current.as_ref().is_none_or(|current| current.address != *other));
        let mut answers = FuturesUnordered::new();
        for address in others {
            answers.push(async move {
                let answer = tokio::time::timeout(SEARCH_TIMEOUT, self.read_replica_at(&address, read)).await;
                (address, answer)
            });
        }

        let mut best_address = None;
        while best.isolated_at.is_some()
            && let Some((address, answer)) = answers.next().await
        {
            match answer {
                Ok(Ok(answer)) if answer.isolated_at.is_none() || answer.isolated_at > best.isolated_at => {
                    best = answer;
                    best_address = Some(address);
                }
                // It knows of a revocation that the isolated orchestrator has missed. A retry must ask it again.
                Ok(Err(failure)) if failure.code == Code::Denied => {
                    lock(&self.0.replica_reads).searched_at = None;
                    return Err(failure);
                }
                _ => {}
            }
        }
        drop(answers);

        if let Some(address) = best_address {
            if let Some(current) = current {
                self.abandon_connection(current).await;
            }
            lock(&self.0.candidates).record_success(&address);
        }
        Ok(best)
    }

    async fn read_replica_at(&self, address: &str, read: &ReadReplica) -> Result<ReplicaAnswer, Failure> {
        let (peer, _) = self.dial_and_verify(address).await?;
        let answer = peer.call(read.clone(), CALL_TIMEOUT).await;
        peer.close();
        answer
    }
}
