//! The JSON form of a client's route to the orchestrators.

use protocol::record::Route;
use schemars::JsonSchema;
use serde::Serialize;

/// The route of the latest connection.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RouteJson {
    /// `udp` or `websocket`.
    transport: &'static str,
    /// Whether it leads to the public address.
    public: bool,
}

impl From<Route> for RouteJson {
    fn from(route: Route) -> Self {
        Self { transport: if route.is_tunnel { "websocket" } else { "udp" }, public: route.is_public }
    }
}
