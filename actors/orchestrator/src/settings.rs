//! The settings with which a node starts the orchestrator role.

use actors_net::{QuicEndpoint, metrics::MetricsRegistry};
use protocol::{crypto::adoption::AdoptionCode, limits, replicated::cluster_version::ClusterVersions};

/// An orchestrator's startup settings.
#[derive(Debug, Clone)]
pub struct OrchestratorSettings {
    /// The supported cluster versions. A narrower range emulates an older program.
    pub cluster_versions: ClusterVersions,
    /// The limit on concurrent handshakes of unauthenticated callers.
    pub handshakes_max: usize,
    /// The configured public address, as `host:port`.
    pub address: Option<String>,
    /// A separate endpoint for administrative commands.
    pub admin_endpoint: Option<QuicEndpoint>,
    /// An endpoint for tunnels, which serves the same callers as the main one.
    pub tunnel_endpoint: Option<QuicEndpoint>,
    /// The adoption code. If None, a random one is generated on the first start.
    pub adoption_code: Option<AdoptionCode>,
    /// The metrics registry.
    pub metrics: MetricsRegistry,
}

impl Default for OrchestratorSettings {
    fn default() -> Self {
        Self {
            cluster_versions: ClusterVersions::OWN,
            handshakes_max: limits::HANDSHAKES_MAX,
            address: None,
            admin_endpoint: None,
            tunnel_endpoint: None,
            adoption_code: None,
            metrics: MetricsRegistry::default(),
        }
    }
}
