//! Checks the cluster version before an operation that older orchestrators would misunderstand.

use std::time::Duration;

use env::Clock;
use protocol::{failure::Failure, wire};

use super::ClusterLink;

/// A cluster that was just created or upgraded reaches its version within a few seconds.
const POLLS_MAX: u32 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl ClusterLink {
    /// Fails unless the cluster is at `version` or later. `what` names the operation in the message.
    #[env::boxed]
    pub async fn require_cluster_version(&self, clock: &dyn Clock, version: u8, what: &str) -> Result<(), Failure> {
        let mut polls = 0..POLLS_MAX;
        loop {
            let wire::SupportedVersions { levels, active, .. } = self.call(wire::GetVersions {}).await?;
            if active >= Some(version) {
                return Ok(());
            }
            if !levels.supports(version) || polls.next().is_none() {
                let found =
                    active.map(|active| format!(", but the cluster is at version {active}")).unwrap_or_default();
                return Err(Failure::invalid(format!(
                    "{what} needs cluster version {version}{found}: upgrade nuthatch on all orchestrators, and make \
                     sure that all of them are running"
                )));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}
