//! Keeps two processes with one orchestrator's key from both taking part.
//!
//! This happens when a data directory or a virtual machine is copied, and both run. A copy that won an
//! election would keep the others from electing anyone else, while their proposals went to the original.
//!
//! Invariant: calls are accepted only from the process that this node's own calls reach. Another process
//! is refused with `Superseded`, and then stops taking part until it is restarted. If the others have
//! settled on different processes, both are refused, and the cluster goes on without that voter.

use std::{net::SocketAddr, time::Duration};

use protocol::{
    failure::{Code, Failure},
    ids::{NodeId, PublicKey},
    record::Orchestrator,
    wire,
};
use quinn::Connection;
use tokio::{sync::watch, task::AbortHandle};

use super::{DIAL_TIMEOUT, DialState, PeerDialer};
use crate::{KeepAlivePace, PeerConnection, QuicEndpoint, tls::ProcessId};

/// The time that a process has to show that it is still running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A copy counts as stopped after this many dials in a row have failed.
const FAILED_DIALS_MAX: u32 = 3;

/// The process at the other end of a connection.
#[derive(Debug, Clone, Copy)]
pub struct PeerProcess {
    id: ProcessId,
    address: SocketAddr,
}

impl PeerProcess {
    pub(crate) fn of(connection: &Connection) -> Self {
        Self { id: ProcessId::of(connection), address: crate::canonical_address(connection.remote_address()) }
    }

    /// Connects to this process. Returns nothing if another one, or none, answers at its address.
    async fn dial(self, endpoint: &QuicEndpoint, key: PublicKey) -> Option<PeerConnection> {
        let peer = endpoint.dial(&self.address.to_string(), Some(key), KeepAlivePace::Busy, DIAL_TIMEOUT).await.ok()?;
        (ProcessId::of(peer.connection()) == self.id).then_some(peer)
    }
}

/// A second process with an orchestrator's key, which is watched for as long as it runs.
pub(super) struct WatchedDuplicate {
    process: PeerProcess,
    is_running: watch::Receiver<bool>,
    task: AbortHandle,
}

impl Drop for WatchedDuplicate {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PeerDialer {
    /// Refuses a call of `node` that comes from another process than the one that this node reaches.
    #[env::boxed]
    pub async fn refuse_duplicate_process(&self, node: NodeId, caller: PeerProcess) -> Result<(), Failure> {
        let reached = self.with_peer_state(node, |state| match &*state.dial.borrow() {
            DialState::Ready(peer) if peer.is_open() => Some(peer.clone()),
            _ => None,
        });
        let Some(reached) = reached.filter(|peer| ProcessId::of(peer.connection()) != caller.id) else { return Ok(()) };
        // After a restart the connection leads to a process that has ended, and cannot answer a new call.
        match reached.call(wire::GetVersions {}, PROBE_TIMEOUT).await {
            Ok(supported) if supported.active.is_some() => {
                self.watch_duplicate(node, *reached.key(), caller);
                let at = reached.address();
                Err(Failure::new(Code::Superseded, format!("another process with the same keys is active at {at}")))
            }
            // The process that this node reaches takes no part in the cluster, so the caller replaces it.
            Ok(_) => self.switch_to_caller(node, &reached, caller).await,
            Err(_) if !reached.is_open() => Ok(()),
            Err(_) => Err(Failure::retry("an earlier process with the same keys may still be running: try again")),
        }
    }

    /// Returns the orchestrators of which a second process is running, each with the address of that process.
    pub fn duplicate_processes(&self) -> Vec<(Orchestrator, SocketAddr)> {
        let running = |other: Orchestrator| {
            let address = self.with_peer_state(other.id(), |state| {
                state
                    .duplicate
                    .as_ref()
                    .filter(|duplicate| *duplicate.is_running.borrow())
                    .map(|duplicate| duplicate.process.address)
            })?;
            Some((other, address))
        };
        self.others().into_iter().filter_map(running).collect()
    }

    /// Yields the orchestrator that has refused this process in favour of another with the same key, once one has.
    pub fn refused_by(&self) -> watch::Receiver<Option<NodeId>> {
        self.0.refused_by.subscribe()
    }

    /// Redirects this node's calls to the `caller`, because the `idle` process that they reached takes no part in the
    /// cluster. Fails if the caller cannot be dialed.
    async fn switch_to_caller(&self, node: NodeId, idle: &PeerConnection, caller: PeerProcess) -> Result<(), Failure> {
        self.watch_duplicate(node, *idle.key(), PeerProcess::of(idle.connection()));
        let Some(peer) = caller.dial(&self.0.endpoint, *idle.key()).await else {
            return Err(Failure::retry(format!(
                "only another process with the same keys responds, at {}",
                idle.address()
            )));
        };
        self.notify_moved(&peer);
        self.with_peer_state(node, |state| {
            state.last_address = Some(caller.address);
            state.dial.send_replace(DialState::Ready(peer));
        });
        Ok(())
    }

    /// Holds a connection to a copy, so that it is reported exactly while it runs. A late call of a process
    /// that has ended is never reported, because that process cannot be dialed.
    fn watch_duplicate(&self, node: NodeId, key: PublicKey, process: PeerProcess) {
        self.with_peer_state(node, |state| {
            if state
                .duplicate
                .as_ref()
                .is_some_and(|duplicate| duplicate.process.id == process.id && !duplicate.task.is_finished())
            {
                return;
            }
            let endpoint = self.0.endpoint.clone();
            let (report, is_running) = watch::channel(false);
            let task = self.0.tasks.spawn(async move {
                let mut failed_dials = 0;
                while failed_dials < FAILED_DIALS_MAX {
                    let Some(peer) = process.dial(&endpoint, key).await else {
                        report.send_replace(false);
                        failed_dials += 1;
                        continue;
                    };
                    let was_running = report.send_replace(true);
                    if !was_running {
                        probe::sometimes("a second process with an orchestrator's keys is shut out");
                        tracing::warn!(
                            %node,
                            address = %process.address,
                            "a second process is running with an orchestrator's keys"
                        );
                    }
                    failed_dials = 0;
                    peer.connection().closed().await;
                }
            });
            state.duplicate = Some(WatchedDuplicate { process, is_running, task });
        });
    }
}
