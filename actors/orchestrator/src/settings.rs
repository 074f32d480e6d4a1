//! The settings with which a node starts the orchestrator role.

use actors_net::{Endpoint, metrics::Metrics};
use protocol::{crypto::adoption::AdoptionCode, limits, replicated::cluster_version::ClusterVersions};

/// An orchestrator's startup settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The supported cluster versions. A narrower range emulates an older program.
    pub cluster_versions: ClusterVersions,
    /// The limit on concurrent handshakes of unauthenticated callers.
    pub handshakes: usize,
    /// The configured public address, as `host:port`.
    pub address: Option<String>,
    /// A separate endpoint for administrative commands.
    pub for_people: Option<Endpoint>,
    /// An endpoint for tunnels, which serves the same callers as the main one.
    pub for_tunnels: Option<Endpoint>,
    /// The adoption code. If None, a random one is generated on the first start.
    pub code: Option<AdoptionCode>,
    /// The metrics registry.
    pub metrics: Metrics,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster_versions: ClusterVersions::OWN,
            handshakes: limits::HANDSHAKES_MAX,
            address: None,
            for_people: None,
            for_tunnels: None,
            code: None,
            metrics: Metrics::default(),
        }
    }
}
