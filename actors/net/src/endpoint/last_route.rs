//! The `route` file. It only affects timing and status output, and is absent while the best route works.

use env::Env;
use protocol::record::Route;
use serde::{Deserialize, Serialize};

use crate::state_file::{OnDamage, StateFile, WriterLocking};

/// The route that last worked. Every role that has a link keeps this file.
pub static ROUTE: StateFile<LastRoute> =
    StateFile::new("route", WriterLocking::Unlocked, OnDamage::Discard, "the next connection may take longer");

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

    pub(crate) fn of(Route { is_tunnel, is_public }: Route) -> Self {
        Self { is_tunnel, is_public, problem: None }
    }

    /// Writes the file if the route has changed, or removes it for the best route. Failures are only logged.
    pub(crate) fn save(&self, env: &Env) {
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
