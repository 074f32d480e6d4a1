//! Detects within about a second that an orchestrator has stopped sending packets. Gossip takes several seconds.
//!
//! QUIC acknowledgements and keep-alives count, so a peer that waits for its disk is not silent.

use std::time::Duration;

use protocol::ids::NodeId;

use super::{DialState, PeerDialer};

/// Longer than the keep-alive interval, and twice the gossip interval.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(1);
/// The interval at which a waiting call checks its peer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The traffic from one peer.
#[derive(Default)]
pub(super) struct PeerTraffic {
    /// The bytes received on its current connections. The sum falls when one is closed.
    bytes_received: u64,
    /// The monotonic time of the first sample, or of the last one with new bytes.
    last_heard_at: Option<Duration>,
}

impl PeerTraffic {
    /// Takes a sample, and returns whether the peer is silent.
    fn sample(&mut self, received: u64, now: Duration) -> bool {
        let received_before = std::mem::replace(&mut self.bytes_received, received);
        if received > received_before {
            self.last_heard_at = Some(now);
        }
        now.saturating_sub(*self.last_heard_at.get_or_insert(now)) >= SILENCE_THRESHOLD
    }
}

impl PeerDialer {
    /// Whether no packet has arrived from a peer for a second. The caller must not hold the lock of the records.
    pub fn is_silent(&self, node: NodeId) -> bool {
        let key = self.0.records.read().keyset().and_then(|(_, keyset)| {
            keyset.orchestrators.iter().find(|other| other.id() == node).map(|other| other.key)
        });
        let incoming = key.map_or(0, |key| self.0.incoming.bytes_from(&key));
        self.with_peer_state(node, |state| {
            let outgoing = match &*state.dial.borrow() {
                DialState::Ready(peer) => peer.connection().stats().udp_rx.bytes,
                _ => 0,
            };
            state.traffic.sample(incoming + outgoing, self.0.endpoint.now())
        })
    }

    /// Returns when a peer is silent and `is_dispensable` holds.
    pub async fn until_silent(&self, node: NodeId, is_dispensable: impl Fn() -> bool) {
        while !(is_dispensable() && self.is_silent(node)) {
            self.0.endpoint.env.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_bytes_end_a_silence() {
        let mut contact = PeerTraffic::default();
        let mut is_silent = |received, ms| contact.sample(received, Duration::from_millis(ms));
        assert!(!is_silent(0, 5000), "a new peer has time to connect");
        assert!(!is_silent(900, 9000) && !is_silent(900, 9999));
        assert!(is_silent(900, 10_000));
        assert!(is_silent(400, 11_000), "a connection has timed out");
        assert!(!is_silent(401, 12_000));
    }
}
