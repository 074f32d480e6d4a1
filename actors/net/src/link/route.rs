//! Remembers a link's route in the `route` file, and returns to a better route when one works again.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use env::Env;
use protocol::{failure::Failure, record::Route, wire::Hello};

use super::{ClusterLink, CurrentConnection, DIAL_TIMEOUT, LastRoute, LinkState, Reachability, lock};
use crate::{AGENT, KeepAlivePace};

/// The interval at which a link on a fallback tries the better routes. An attempt costs a few packets.
const RETURN_INTERVAL: Duration = Duration::from_secs(20);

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
        let mut last_route = LastRoute::load(env);
        last_route.problem = Some(problem);
        last_route.save(env);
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
