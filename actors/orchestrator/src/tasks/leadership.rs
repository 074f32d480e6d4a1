//! Follows the quorum and logs its changes, and moves the leadership away from a node that cannot reach a storage.

use std::{collections::BTreeSet, time::Duration};

use control::voting::handover;
use futures_util::future::join_all;
use protocol::{ids::NodeId, wire};

use crate::{context::Context, health::status, rounds};

const QUORUM_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a leader is known but not its quorum, as just after an election.
const UNSETTLED_INTERVAL: Duration = Duration::from_millis(200);
const STORAGE_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after the orchestrators have compared their storages, because providers charge for each request.
const COMPARISON_DELAY: Duration = Duration::from_secs(30);
/// Longer than the timeout of a request to a storage.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the task.
pub async fn run(context: Context) {
    tokio::join!(follow_quorum(&context), Box::pin(follow_storages(&context)));
}

/// Hands over before an orderly stop, so that clients need not wait for an election timeout.
pub async fn resign(context: &Context) {
    let successors = context.log.successors();
    if !successors.is_empty() {
        hand_over(context, &successors, "it is stopping").await;
    }
}

async fn hand_over(context: &Context, successors: &[(u64, NodeId)], reason: &str) {
    match context.log.hand_over(successors).await {
        Ok(node) => {
            let successor = name_of(context, node);
            tracing::info!(target: "events", successor, reason, "this orchestrator has handed over the leadership");
        }
        Err(failure) => tracing::info!(target: "events", %failure, reason, "this orchestrator could not hand over"),
    }
}

fn name_of(context: &Context, node: NodeId) -> String {
    let roster = context.records.set().read().roster();
    roster.into_iter().find(|member| member.id() == node).map_or_else(|| node.short(), |member| member.name)
}

async fn follow_quorum(context: &Context) {
    let log = &context.log;
    let mut logged = LoggedLeadership::default();
    loop {
        let change = log.next_role_change();
        log.refresh_quorum().await;
        logged.log_changes(context);

        let quorum = log.quorum();
        let is_unsettled = quorum.leader.is_some() && !quorum.has_quorum() && !log.is_cut_off();
        let interval = if is_unsettled { UNSETTLED_INTERVAL } else { QUORUM_INTERVAL };
        tokio::select! {
            biased;
            () = change => {}
            () = rounds::wait(&*context.env.clock, interval) => {}
        }
    }
}

/// The state that the log lines have last described.
#[derive(Default)]
struct LoggedLeadership {
    /// The term and the voter id of the leader.
    election: Option<(u64, u64)>,
    voters: Vec<NodeId>,
    is_cut_off: bool,
}

impl LoggedLeadership {
    fn log_changes(&mut self, context: &Context) {
        let status = context.log.status();
        if status.voters != self.voters {
            let names: Vec<String> = status.voters.iter().map(|node| name_of(context, *node)).collect();
            tracing::info!(target: "events", voters = names.join(", "), "these orchestrators vote");
            self.voters = status.voters;
        }

        let quorum = context.log.quorum();
        let term = status.term;
        if let Some(voter) = quorum.leader
            && quorum.has_quorum()
            && self.election != Some((term, voter))
        {
            let roster = context.records.set().read().roster();
            let leader = roster.into_iter().find(|node| node.voter == voter).map(|node| node.name);
            tracing::info!(target: "events", leader, term, "a leader has been elected");
            self.election = Some((term, voter));
        }

        let is_cut_off = context.log.is_cut_off() && context.log.is_member();
        if is_cut_off && !self.is_cut_off {
            tracing::warn!(target: "events", "this orchestrator has no quorum; it serves restores, but no backups");
        } else if self.is_cut_off && !is_cut_off {
            tracing::info!(target: "events", "this orchestrator has a quorum again");
        }
        self.is_cut_off = is_cut_off;
    }
}

/// After storage trouble on the leader, hands the leadership to a voter that reaches a storage which this node does
/// not.
async fn follow_storages(context: &Context) {
    loop {
        rounds::wait(&*context.env.clock, STORAGE_INTERVAL).await;
        let successors = context.log.successors();
        if successors.is_empty() || !status::take_storage_trouble(context) {
            continue;
        }
        if let Some(successor) = better_connected_voter(context, &successors).await {
            hand_over(context, &[successor], "it cannot reach a storage").await;
        }
        rounds::wait(&*context.env.clock, COMPARISON_DELAY).await;
    }
}

/// A voter that reaches a storage which this node does not.
async fn better_connected_voter(context: &Context, successors: &[(u64, NodeId)]) -> Option<(u64, NodeId)> {
    let before = status::probe_storages(context).await;
    if before.is_empty() {
        return None;
    }
    let probe = |successor: (u64, NodeId)| async move {
        let unreachable = context.peers.call(successor.1, wire::ProbeStorages {}, PROBE_TIMEOUT).await.ok()?;
        Some((successor, BTreeSet::from_iter(unreachable)))
    };
    let candidates = join_all(successors.iter().copied().map(probe)).await;

    // The storage may have returned for everyone since the first probe.
    let unreachable = status::probe_storages(context).await.into_iter().filter(|name| before.contains(name)).collect();
    handover::successor(&unreachable, candidates.into_iter().flatten())
}
