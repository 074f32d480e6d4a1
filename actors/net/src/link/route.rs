//! Remembers a link's route in the `route` file, and returns to a better route when one works again.
//!
//! Invariant: the file only affects timing and status output. It is absent while the best route works.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use env::Env;
use protocol::{failure::Failure, record::Route, wire::Hello};
use serde::{Deserialize, Serialize};

use super::{ClusterLink, CurrentConnection, DIAL_TIMEOUT, LinkState, Reachability, lock};
use crate::{
    AGENT, KeepAlivePace,
    state_file::{OnDamage, StateFile, WriterLocking},
};

/// The route that last worked. Every role that has a link keeps this file.
pub static ROUTE: StateFile<LastRoute> =
    StateFile::new("route", WriterLocking::Unlocked, OnDamage::Discard, "the next connection may take longer");
/// The interval at which a link on a fallback tries the better routes. An attempt costs a few packets.
const RETURN_INTERVAL: Duration = Duration::from_secs(20);

/// The route of this machine's latest connection to an orchestrator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRoute {
    is_tunnel: bool,
    is_public: bool,
    /// The reason why the agent could not connect since.
    pub problem: Option<String>,
}

impl LastRoute {
    /// Reads the file. Returns the default route if it is absent.
    pub fn load(env: &Env) -> Self {
        env.net.tunnels().and_then(|_| ROUTE.load(&*env.disk)).unwrap_or_default()
    }

    /// The route.
    pub fn route(&self) -> Route {
        Route { is_tunnel: self.is_tunnel, is_public: self.is_public }
    }

    fn of(Route { is_tunnel, is_public }: Route) -> Self {
        Self { is_tunnel, is_public, problem: None }
    }

    /// Writes the file if the route has changed, or removes it for the best route. Failures are only logged.
    fn save(&self, env: &Env) {
        // An operator makes no backups, which would repair the file. After a failure, the warning is repeated.
        let _ = ROUTE.repair(&*env.disk);
        if *self == Self::load(env) {
            return;
        }
        let is_saved = if *self == Self::default() {
            env.disk.remove(ROUTE.name).is_ok()
        } else {
            ROUTE.write(&*env.disk, self).is_ok()
        };
        tracing::debug!(route = %self.route(), problem = ?self.problem, is_saved, "the route has changed");
    }
}

impl ClusterLink {
    /// Records the route of a new connection, and starts to look for a better one if there is any.
    pub(super) fn record_route(&self, route: Route) {
        LastRoute::of(route).save(&self.0.env);
        self.0.route_search.abort_all();
        if route != Route::default() {
            self.0.route_search.spawn(return_to_best_route(self.0.env.clone(), Arc::downgrade(&self.0)));
        }
    }

    /// Records why an agent cannot connect. Only the first orchestrator counts, so that the text seldom changes.
    pub(super) async fn record_problem(&self, address: &str, failure: &Failure) {
        let env = &self.0.env;
        let is_first = lock(&self.0.trust).addresses.first().is_some_and(|first| first == address);
        if !is_first || self.0.pace != KeepAlivePace::Idle || env.net.tunnels().is_none() {
            return;
        }
        let reachability = Reachability::of(&*env.net, vec![(address.to_owned(), Err(failure.clone()))]).await;
        let problem =
            if reachability.is_offline { reachability.describe_wait(failure) } else { failure.message.clone() };
        LastRoute { problem: Some(problem), ..LastRoute::load(env) }.save(env);
    }

    /// Moves to a better route to the same orchestrator, and returns it. Returns `None` if none works, or if the link
    /// has changed its connection meanwhile. Running calls finish on the old connection.
    async fn improve_route(&self) -> Option<Route> {
        let CurrentConnection { address, peer: old } = self.0.current.lock().await.clone()?;
        let mut endpoint = self.0.endpoint.clone();
        endpoint.fallback.better_than = Some(old.route());
        let peer = endpoint.dial(&address, Some(*old.key()), self.0.pace, DIAL_TIMEOUT).await.ok()?;
        peer.call(Hello { agent: AGENT.into() }, DIAL_TIMEOUT).await.ok()?;
        let mut current = self.0.current.lock().await;
        let connected = current
            .as_mut()
            .filter(|candidate| candidate.peer.connection().stable_id() == old.connection().stable_id())?;
        let mut orchestrator = self.report().connected?;
        orchestrator.address = peer.address().to_owned();
        connected.peer = peer.clone();
        LastRoute::of(peer.route()).save(&self.0.env);
        let mut history = lock(&self.0.history);
        let stats = old.connection().stats();
        history.report.bytes_sent += stats.udp_tx.bytes;
        history.report.bytes_received += stats.udp_rx.bytes;
        history.report.connected = Some(orchestrator);
        history.open_peer = Some(peer.clone());
        Some(peer.route())
    }
}

async fn return_to_best_route(env: Env, link: Weak<LinkState>) {
    loop {
        env.clock.sleep(RETURN_INTERVAL).await;
        let Some(link) = link.upgrade().map(ClusterLink) else { return };
        if link.improve_route().await == Some(Route::default()) {
            return;
        }
    }
}
