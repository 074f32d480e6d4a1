//! Counts a link's failovers and traffic, across all the connections that it has had.

use std::time::Duration;

use protocol::record::Orchestrator;

use super::{ClusterLink, CurrentConnection, lock};
use crate::PeerConnection;

/// A link's state and statistics.
#[derive(Debug, Clone, Default)]
pub struct LinkReport {
    /// The orchestrator in use.
    pub connected: Option<Orchestrator>,
    /// The number of connections made after the first.
    pub failovers: u64,
    /// The monotonic time at which the last failover finished.
    pub last_failover_at: Option<Duration>,
    /// Bytes sent to orchestrators in all, on the wire.
    pub bytes_sent: u64,
    /// Bytes received from orchestrators in all, on the wire.
    pub bytes_received: u64,
}

#[derive(Default)]
pub(super) struct LinkHistory {
    pub(super) report: LinkReport,
    pub(super) open_peer: Option<PeerConnection>,
    pub(super) has_ever_connected: bool,
}

impl ClusterLink {
    /// The link's state and statistics.
    pub fn report(&self) -> LinkReport {
        let history = lock(&self.0.history);
        let mut report = history.report.clone();
        if let Some(peer) = &history.open_peer {
            let stats = peer.connection().stats();
            report.bytes_sent += stats.udp_tx.bytes;
            report.bytes_received += stats.udp_rx.bytes;
        }
        report
    }

    /// The connection in use, for a call whose failure should not cause a failover.
    pub fn current_peer(&self) -> Option<PeerConnection> {
        lock(&self.0.history).open_peer.clone()
    }

    /// Adds the traffic of the abandoned connection to the totals.
    pub(super) fn record_disconnection(&self) {
        let mut history = lock(&self.0.history);
        if let Some(peer) = history.open_peer.take() {
            let stats = peer.connection().stats();
            history.report.bytes_sent += stats.udp_tx.bytes;
            history.report.bytes_received += stats.udp_rx.bytes;
            history.report.connected = None;
        }
    }

    /// Records a new connection in the link's report. Every connection after the first counts as a failover.
    pub(super) fn record_connection(&self, connected: &CurrentConnection, orchestrator: Orchestrator) {
        let mut history = lock(&self.0.history);
        history.open_peer = Some(connected.peer.clone());
        history.report.connected = Some(orchestrator);
        if history.has_ever_connected {
            probe::sometimes("a client fails over");
            history.report.failovers += 1;
            history.report.last_failover_at = Some(self.0.env.clock.monotonic());
        }
        history.has_ever_connected = true;
    }
}
