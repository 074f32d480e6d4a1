//! Tracks which voters have recently acknowledged the current leader.
//!
//! The leader records the replies to its heartbeats, and each follower asks it for the result every second.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use actors_net::shared::SingleWriter;
use control::voting::quorum::LeaderSupport;
use env::Clock;
use protocol::{failure::Failure, ids::NodeId, wire};

use super::{RaftCore, RaftLog, retries};

type Vote = openraft::Vote<u64>;

/// The time for which an acknowledgement counts. It spans five heartbeats, so that a lost one changes nothing.
const ACKNOWLEDGEMENT_LIFETIME: Duration = Duration::from_secs(2);
/// The time for which the leader's report counts on a follower. It spans two requests.
const REPORT_LIFETIME: Duration = Duration::from_millis(2500);
/// The time without a quorum after which no election is expected to end soon.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// The interval at which a waiting request checks for that, and thus the shortest wait.
const CUT_OFF_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The acknowledgements that this node knows of. Clones share them.
#[derive(Clone)]
pub struct AcknowledgementTracker {
    clock: Arc<dyn Clock>,
    state: SingleWriter<AcknowledgementState>,
}

/// Times are by the monotonic clock.
struct AcknowledgementState {
    /// The last vote of this node that each voter has accepted, and when.
    received: BTreeMap<u64, (Vote, Duration)>,
    leader_report: Option<LeaderReport>,
    /// The last time that there was a quorum, or else this node's start.
    last_quorum_at: Duration,
}

/// The leader's last answer to this follower.
struct LeaderReport {
    vote: Vote,
    acknowledging: BTreeSet<u64>,
    received_at: Duration,
}

impl AcknowledgementTracker {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let state =
            AcknowledgementState { received: BTreeMap::new(), leader_report: None, last_quorum_at: clock.monotonic() };
        Self { clock, state: SingleWriter::new(state) }
    }

    /// Records that a voter has accepted a message of this leader.
    pub fn record(&self, voter: u64, vote: Vote) {
        let now = self.clock.monotonic();
        self.state.write(|state| {
            state.received.retain(|_, (_, at)| now < *at + ACKNOWLEDGEMENT_LIFETIME);
            state.received.insert(voter, (vote, now));
        });
    }

    fn is_recent(&self, voter: u64, vote: &Vote) -> bool {
        let now = self.clock.monotonic();
        self.state
            .read()
            .received
            .get(&voter)
            .is_some_and(|(accepted, at)| accepted == vote && now < *at + ACKNOWLEDGEMENT_LIFETIME)
    }

    /// The voters that the leader with this vote last reported as acknowledging it. `None` if there is no recent
    /// report.
    fn reported_by_leader(&self, vote: &Vote) -> Option<BTreeSet<u64>> {
        let now = self.clock.monotonic();
        let state = self.state.read();
        let report = state.leader_report.as_ref()?;
        (report.vote == *vote && now < report.received_at + REPORT_LIFETIME).then(|| report.acknowledging.clone())
    }
}

/// Raft's view of the leader and the voters.
struct RaftRoles {
    vote: Vote,
    leader: Option<(u64, NodeId)>,
    voters: BTreeMap<u64, NodeId>,
}

impl RaftCore {
    fn roles(&self) -> RaftRoles {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let with_node = |voter| Some((voter, membership.get_node(&voter)?.node));
        RaftRoles {
            vote: metrics.vote,
            leader: metrics.current_leader.and_then(with_node),
            voters: membership.voter_ids().filter_map(with_node).collect(),
        }
    }

    pub(super) fn quorum(&self) -> LeaderSupport {
        let RaftRoles { vote, leader, voters } = self.roles();
        let acknowledging = match leader {
            Some((leader, _)) if leader == self.voter => {
                let acknowledges =
                    |voter, node| self.acknowledgements.is_recent(voter, &vote) && self.is_responsive(voter, node);
                let recent = voters.iter().filter(|(voter, node)| **voter == leader || acknowledges(**voter, **node));
                Some(recent.map(|(voter, _)| *voter).collect())
            }
            Some((leader, node)) if self.is_responsive(leader, node) => self.acknowledgements.reported_by_leader(&vote),
            _ => None,
        };
        let Some(acknowledging) = acknowledging else { return LeaderSupport::without_leader(voters.len()) };

        let quorum = LeaderSupport { leader: leader.map(|(voter, _)| voter), voter_count: voters.len(), acknowledging };
        if quorum.has_quorum() {
            let now = self.env.clock.monotonic();
            self.acknowledgements.state.write(|state| state.last_quorum_at = now);
        }
        quorum
    }

    /// Whether a voter is this node, or a peer that has not gone silent.
    fn is_responsive(&self, voter: u64, node: NodeId) -> bool {
        voter == self.voter || !self.peers.is_silent(node)
    }

    fn is_cut_off(&self) -> bool {
        !self.quorum().has_quorum()
            && self.acknowledgements.state.read().last_quorum_at + CUT_OFF_AFTER <= self.env.clock.monotonic()
    }

    /// Returns when waiting for a leader has become pointless, so that the caller can try another orchestrator.
    pub(super) async fn until_cut_off(&self) {
        loop {
            self.env.clock.sleep(CUT_OFF_POLL_INTERVAL).await;
            if self.is_cut_off() {
                return;
            }
        }
    }
}

impl RaftLog {
    /// The voters that have recently acknowledged the leader. The caller must not hold the lock of the records.
    pub fn quorum(&self) -> LeaderSupport {
        self.core.quorum()
    }

    /// Whether this node has been without a quorum for longer than an election takes. The same lock must be free.
    pub fn is_cut_off(&self) -> bool {
        self.core.is_cut_off()
    }

    /// Abandons work that ends in a commit, and may wait for the storage before, once this node is cut off.
    pub async fn unless_cut_off<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            done = work => done,
            () = self.core.until_cut_off() => Err(retries::no_quorum()),
        }
    }

    /// Answers `GetAcknowledgements`. The list is empty unless this node leads.
    pub fn own_acknowledgements(&self) -> Vec<u64> {
        let quorum = self.quorum();
        if quorum.leader == Some(self.core.voter) { quorum.acknowledging.into_iter().collect() } else { Vec::new() }
    }

    /// Asks the leader for its acknowledgements, if this node follows one.
    pub async fn refresh_quorum(&self) {
        let core = &self.core;
        let RaftRoles { vote, leader, voters } = core.roles();
        let Some((_, node)) = leader.filter(|(voter, _)| *voter != core.voter) else { return };
        let Ok(reported) = core.peers.call(node, wire::GetAcknowledgements {}, ACKNOWLEDGEMENT_LIFETIME).await else {
            return;
        };
        let acknowledging = reported.into_iter().filter(|voter| voters.contains_key(voter)).collect();

        let received_at = core.env.clock.monotonic();
        core.acknowledgements
            .state
            .write(|state| state.leader_report = Some(LeaderReport { vote, acknowledging, received_at }));
    }

    /// Returns at the next change of the vote, the leader or the membership after this call.
    pub fn next_role_change(&self) -> impl Future<Output = ()> + use<> {
        let mut metrics = self.core.raft.server_metrics();
        metrics.mark_unchanged();
        async move {
            if metrics.changed().await.is_err() {
                // Raft has stopped, and the supervisor is about to stop the caller.
                std::future::pending::<()>().await;
            }
        }
    }
}
