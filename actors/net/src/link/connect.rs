//! Chooses an orchestrator, connects to it, and abandons it after a failure.
//!
//! Invariant: a connection is used only after a verified keyset has listed the node at its other end, and only if that
//! node runs this release or a later one.

use control::{
    advice::sentences::{self, OrchestratorRemedy},
    network::{addresses, failover::FailoverStep},
    overlap,
};
use probe::Point;
use protocol::{
    failure::{Code, Failure},
    record::Orchestrator,
    wire::{Hello, Inspect, Readiness},
};

use super::{ClusterLink, DIAL_TIMEOUT, LinkReport, lock};
use crate::{AGENT, PeerConnection, endpoint::first_success};

#[derive(Clone)]
pub(super) struct CurrentConnection {
    /// Its entry in `candidates`.
    pub(super) address: String,
    pub(super) peer: PeerConnection,
}

impl ClusterLink {
    /// The open connection, or a new one.
    #[env::boxed]
    pub(super) async fn ensure_connected(&self) -> Result<CurrentConnection, Failure> {
        let mut current = self.0.current.lock().await;
        if let Some(connected) = current.as_ref() {
            if connected.peer.is_open() && !probe::buggify(Point::LinkLeaves) {
                return Ok(connected.clone());
            }
            self.mark_address_failed(&connected.address);
            *current = None;
        }
        self.record_disconnection();
        let address = self.next_address().await?;
        match Box::pin(self.dial_upgraded(&address)).await {
            Ok((address, peer, orchestrator)) => {
                Box::pin(self.probe_initial_addresses()).await;
                // The keyset that it sent may have changed its entry in `candidates`.
                let lists_peer = |entry: &&String| addresses::split_list(entry).any(|one| one == peer.address());
                let address = lock(&self.0.trust).addresses.iter().find(lists_peer).cloned().unwrap_or(address);
                lock(&self.0.candidates).record_success(&address);
                let connected = CurrentConnection { address, peer };
                *current = Some(connected.clone());
                self.record_connection(&connected, orchestrator);
                self.record_route(connected.peer.route());
                Ok(connected)
            }
            Err(failure) => {
                self.mark_address_failed(&address);
                Box::pin(self.record_problem(&address, &failure)).await;
                Err(failure)
            }
        }
    }

    /// Connects to `chosen`, or to an upgraded orchestrator if that one runs an earlier release. The package of an
    /// orchestrator also replaces the agent and the admin's program on its machine, in the middle of a rolling upgrade.
    async fn dial_upgraded(&self, chosen: &str) -> Result<(String, PeerConnection, Orchestrator), Failure> {
        let (address, peer, orchestrator) = self.dial_chosen_or_other(chosen).await?;
        let Err(refusal) = require_this_release(&peer) else { return Ok((address, peer, orchestrator)) };

        let dials = self.trust().addresses.into_iter().map(|address| async move {
            let (peer, orchestrator) = self.dial_and_verify(&address).await?;
            require_this_release(&peer).map(|()| (address, peer, orchestrator))
        });
        // An orchestrator that did not answer may be an upgraded one that is restarting.
        first_success(dials).await.map_err(|failure| match failure.code {
            Code::Retry => Failure::retry(refusal.message),
            _ => refusal,
        })
    }

    /// Makes the next call use another orchestrator, unless a failover has happened since the report `since`.
    #[env::boxed]
    pub async fn fail_over(&self, since: &LinkReport) {
        if self.report().failovers == since.failovers {
            let connected = self.0.current.lock().await.clone();
            if let Some(connected) = connected {
                self.abandon_connection(connected).await;
            }
        }
    }

    /// Gives up a connection, unless someone else already has.
    #[env::boxed]
    pub(super) async fn abandon_connection(&self, from: CurrentConnection) {
        let mut current = self.0.current.lock().await;
        let id = from.peer.connection().stable_id();
        let is_current = current.as_ref().is_some_and(|connected| connected.peer.connection().stable_id() == id);
        if is_current {
            self.mark_address_failed(&from.address);
            *current = None;
            self.record_disconnection();
            from.peer.close();
        }
    }

    fn mark_address_failed(&self, address: &str) {
        let jitter = u64::from_le_bytes(self.0.env.rng.array());
        lock(&self.0.candidates).record_failure(address, self.0.env.clock.monotonic(), jitter);
    }

    /// Chooses the orchestrator to dial next, and waits if all are in backoff. Fails if no address is known.
    async fn next_address(&self) -> Result<String, Failure> {
        loop {
            let now = self.0.env.clock.monotonic();
            let wait = match lock(&self.0.candidates).next_step(now) {
                FailoverStep::Try(address) => return Ok(address.to_owned()),
                FailoverStep::WaitUntil(when) => when.saturating_sub(now),
                FailoverStep::Nobody => return Err(Failure::invalid("no orchestrator address is known")),
            };
            self.0.env.clock.sleep(wait).await;
        }
    }

    /// Connects and verifies that the callee is an orchestrator. All of its addresses are verified concurrently,
    /// because another node may answer at an old one.
    #[env::boxed]
    pub(super) async fn dial_and_verify(&self, address: &str) -> Result<(PeerConnection, Orchestrator), Failure> {
        first_success(addresses::split_list(address).map(|single| self.dial_and_verify_single(single))).await
    }

    /// Dials a single address, verifies the keyset that the node sends, and checks that this keyset lists the node as
    /// an orchestrator. The keyset and the address are then remembered.
    async fn dial_and_verify_single(&self, address: &str) -> Result<(PeerConnection, Orchestrator), Failure> {
        let mut peer = self.0.endpoint.dial(address, None, self.0.pace, DIAL_TIMEOUT).await?;
        // The dialer's TLS handshake succeeds even if the callee then refuses it, so only a reply proves the
        // connection.
        let welcome = peer.call(Hello { agent: AGENT.into() }, DIAL_TIMEOUT).await?;
        peer.agent = welcome.agent.into();
        let Some(keyset) = welcome.keyset else { return Err(explain_missing_keyset(&peer, address).await) };
        let keyset = self.verify_keyset(keyset)?;
        let orchestrator = keyset.orchestrators.iter().find(|orchestrator| orchestrator.key == *peer.key());
        let orchestrator = orchestrator.cloned().ok_or_else(|| {
            Failure::retry(format!("the node at {address} is not an orchestrator of this cluster and is ignored"))
        })?;
        self.update_addresses(|book| {
            book.set_roster(&keyset.orchestrators);
            book.record_handshake(peer.key(), address);
        });
        Ok((peer, Orchestrator { address: address.to_owned(), ..orchestrator }))
    }

    /// Verifies that an orchestrator is at `address`, and remembers the address.
    #[env::boxed]
    pub async fn find_orchestrator_at(&self, address: &str) -> Result<Orchestrator, Failure> {
        self.0.endpoint.rebind_for_addresses(&[address.to_owned()])?;
        let (peer, orchestrator) =
            self.0.endpoint.redial_if_dns_is_slow(address, || self.dial_and_verify(address)).await?;
        peer.close();
        Ok(orchestrator)
    }
}

/// Closes the connection to an orchestrator of an earlier release, and fails.
fn require_this_release(peer: &PeerConnection) -> Result<(), Failure> {
    overlap::check_orchestrator(&peer.agent, peer.address()).inspect_err(|_| peer.close())
}

async fn explain_missing_keyset(peer: &PeerConnection, address: &str) -> Failure {
    let inspection = peer.call(Inspect {}, DIAL_TIMEOUT).await;
    let unfit = inspection.ok().filter(|inspection| inspection.readiness == Readiness::Unfit);
    // Nothing has authenticated the node, so its own words are not passed on.
    let state = match unfit.map(|unfit| sentences::remedy_of_unfit(&unfit.why)) {
        Some(Some(OrchestratorRemedy::Vouch)) => &format!("is running, but {}", sentences::RESTORED_NODE),
        Some(_) => "is running, but cannot join the cluster with its current data directory: see its log",
        None => "does not belong to a cluster yet",
    };
    Failure::retry(format!("the node at {address} {state}"))
}
